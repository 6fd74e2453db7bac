"""`flux module trace` and `flux overlay trace`: what they ask for, and their lines, which are flux-core's."""

from __future__ import annotations

import errno
from typing import Any

import pytest

from pytest_flux.embedded.commands.event_format import HumanTimes
from pytest_flux.embedded.commands.flux import main
from pytest_flux.protocol.message import Message
from pytest_flux.reactor.usock import Connection
from tests.client.scripted_broker import ScriptedBroker

pytestmark = pytest.mark.usefixtures("utc")

Capture = pytest.CaptureFixture[str]

SENT = {"type": 1, "topic": "kvs.lookup", "payload_size": 47, "payload": {"key": "a"}, "prefix": "rx", "rank": -1}
FAILED = {"type": 2, "topic": "kvs.lookup", "payload_size": 0, "errnum": errno.ENOENT, "errstr": "no", "prefix": "tx"}
ANSWERED = {"type": 2, "topic": "kvs.commit", "payload_size": 2009, "errnum": 0, "prefix": "tx", "rank": 1}


def stream(bed: ScriptedBroker, topic: str, *messages: dict[str, Any]) -> None:
    """Let the broker answer with these messages, and then with an error, so that the command ends."""

    def answer(broker: ScriptedBroker, connection: Connection, request: Message) -> None:
        for number, message in enumerate(messages):
            broker.answer(connection, request, {"timestamp": 1e9 + number / 4, "name": "kvs", **message})
        broker.answer(connection, request, None, errno.EHOSTUNREACH)

    bed.on(topic, answer)


def test_modules(bed: ScriptedBroker, capsys: Capture) -> None:
    stream(bed, "module.trace", SENT, FAILED, ANSWERED)
    assert main(["module", "trace", "-T", "kvs.*", "-t", "request,response", "-f", "kvs", "job-list"]) == 1
    assert bed.received[0].json() == {
        "topic_glob": "kvs.*",
        "names": ["kvs", "job-list"],
        "typemask": 3,
        "full": True,
    }
    output = capsys.readouterr()
    assert output.out == (
        '2001-09-09T01:46:40.000      kvs rx > kvs.lookup [47]\n{\n  "key": "a"\n}\n'
        "2001-09-09T01:46:40.250      kvs tx < kvs.lookup [0] ENOENT\nno\n"
        "2001-09-09T01:46:40.500      kvs tx < kvs.commit [1.9619141K] success\n"
    )
    assert output.err == "flux-module: No route to host\n"


def test_overlay_trace_in_human_readable_format(bed: ScriptedBroker, capsys: Capture) -> None:
    stream(bed, "overlay.trace", {**ANSWERED, "name": None}, {**SENT, "name": None}, {**FAILED, "name": None})
    assert main(["overlay", "trace", "-r1", "--color=always", "-H", "kvs.*"]) == 1
    assert bed.received[0].json() == {"topic_glob": "kvs.*", "nodeid": 1, "typemask": 0, "full": False}
    assert capsys.readouterr().out == (
        "\033[1m\033[32m[Sep09 01:46]\033[0m  \033[36mtx 1 < kvs.commit [1.9619141K] success\033[0m\n"
        '\033[32m[ +40.250000]\033[0m  \033[01;34mrx * > kvs.lookup [47]\n{\n  "key": "a"\n}\033[0m\n'
        "\033[32m[ +40.500000]\033[0m  \033[1m\033[31mtx * < kvs.lookup [0] ENOENT\nno\033[0m\n"
    )


def test_mistakes(bed: ScriptedBroker, capsys: Capture) -> None:
    assert main(["module", "trace", "-d"]) == 1
    assert main(["overlay", "trace", "-t", "bad"]) == 1
    assert main(["overlay", "trace", "a", "b"]) == 1
    assert capsys.readouterr().err.startswith(
        "flux-module: --delta can only be used with --human\n"
        "flux-overlay: valid types: request, response, event, control\n"
        "Usage: flux overlay trace"
    )
    assert bed.requests == []


def test_time_since_the_message_before() -> None:
    times = HumanTimes(delta=True, of_minute=True)
    stamps = [times.format(moment)[0] for moment in (1e9, 1e9 + 0.5, 1e9 + 0.75)]
    assert stamps == ["[Sep09 01:46]", "[  +0.500000]", "[  +0.250000]"]

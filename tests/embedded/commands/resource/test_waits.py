"""The commands that wait for queues and resources, and their requests."""

from __future__ import annotations

import errno
import threading

import pytest

from pytest_flux.embedded.commands.flux import main
from tests.client.scripted_broker import ScriptedBroker

DRAIN = {"timestamp": 1.0, "name": "drain", "context": {"idset": "1", "expiration": 100.1234561}}


@pytest.mark.parametrize("method", ["drain", "idle"])
def test_an_infinite_timeout(method: str, bed: ScriptedBroker) -> None:
    bed.on(f"job-manager.{method}", {"pending": 0})
    assert main(["queue", method, "--timeout=inf"]) == 0


def test_an_empty_message_is_no_reason(bed: ScriptedBroker) -> None:
    bed.on("job-manager.queue-start", {})
    assert main(["queue", "stop", "--all", "--quiet", "-m", ""]) == 0
    assert bed.received[-1].json() == {"start": False, "nocheckpoint": False, "all": True}


def test_a_timeout_of_0_does_not_limit_the_eventlog(bed: ScriptedBroker) -> None:
    is_waiting = threading.Event()

    def answer_later(bed, connection, request) -> None:
        is_waiting.wait(0.05)
        bed.answer(connection, request, {"events": [DRAIN]})

    bed.on("resource.journal", answer_later)
    assert main(["resource", "eventlog", "--timeout=0", "--wait=drain"]) == 0


@pytest.mark.parametrize(("value", "lines"), [("100.123456", 1), ("100.2", 2), ("soon", 2)])
def test_real_numbers_in_a_context_match_approximately(value: str, lines: int, bed: ScriptedBroker, capsys) -> None:
    def answer(bed, connection, request) -> None:
        bed.answer(connection, request, {"events": [DRAIN, DRAIN]})
        bed.answer(connection, request, errnum=errno.ENODATA)

    bed.on("resource.journal", answer)
    assert main(["resource", "eventlog", "--wait=drain", "-m", f"expiration={value}"]) == 0
    assert len(capsys.readouterr().out.splitlines()) == lines

"""What a client or a job may cost: each limit answers or delays the one that exceeds it, and the others go on."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.client import Flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.broker.core.config import ConfigError, load_config
from pytest_flux.embedded.broker.exec.affinity import cpu_map
from pytest_flux.embedded.broker.exec.mustache import render
from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.protocol import limits
from pytest_flux.protocol.constraint import validate_constraint
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import decode_json
from pytest_flux.protocol.message import MAX_MESSAGE, NODEID_ANY, REQUEST, Message, encode_frame, encode_json
from pytest_flux.protocol.pmi_server import PmiServer, Reply
from tests.embedded.broker.robust.probes import PEAK, Client, memory

TIMEOUT = 30.0


@pytest.fixture(scope="module")
def flux() -> Iterator[FluxInstance]:
    with pytest_flux.start(size=1, broker="embedded") as flux:
        yield flux
        assert memory(flux) < PEAK


@pytest.fixture
def client(flux: FluxInstance) -> Iterator[Client]:
    client = Client(flux.uri)
    yield client
    client.close()
    check(flux)


def check(flux: FluxInstance) -> None:
    with Flux(flux.uri) as other:
        assert other.rpc("broker.ping", {"a": 1}).get(TIMEOUT)["a"] == 1


def request(topic: str, payload: dict[str, object], tag: int = 1, **parts: Any) -> bytes:
    parts = {"routes": [], "aux1": NODEID_ANY, "aux2": tag, **parts}
    return encode_frame(Message(REQUEST, topic, encode_json(payload), **parts))


def refusal(client: Client, data: bytes) -> tuple[int, str | None]:
    assert client.send(data)
    (message,) = client.read(1)
    return message.errnum, message.text()


# -- sizes of requests


@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        ("kvs.wait-version", {"namespace": "primary", "rootseq": 1 << 30}),
        ("kvs-watch.lookup", {"namespace": "primary", "key": "nosuch", "flags": 4}),
        ("job-manager.wait", {"id": -1}),
        ("resource.monitor-waitup", {"up": 0}),
        ("groups.get", {"name": "x"}),
    ],
)
def test_a_waiting_request_with_a_large_payload_is_rejected(
    client: Client, topic: str, payload: dict[str, object]
) -> None:
    """Thousands of requests may wait, so none may keep a large payload."""
    data = request(topic, {**payload, "pad": "x" * limits.MAX_WAITING})
    errnum, text = refusal(client, data)
    assert errnum == errno.E2BIG
    assert text is not None
    assert text.endswith(f"exceeds the limit of {limits.MAX_WAITING}")


@pytest.mark.parametrize("member", ["{}", "[]", "0", '{"a":0}'])
def test_json_that_expands(client: Client, member: str) -> None:
    count = limits.MAX_JSON // 40
    assert client.send(
        encode_frame(
            Message(
                REQUEST,
                "broker.ping",
                f'{{"a":[{",".join([member] * count)}]}}'.encode() + b"\0",
                routes=[],
                aux1=NODEID_ANY,
                aux2=1,
            )
        )
    )
    (message,) = client.read(1)
    assert message.errnum == errno.EPROTO
    assert f"exceeds the limit of {limits.MAX_JSON}" in (message.text() or "")


def test_large_strings_do_not_expand() -> None:
    text = "A" * (limits.MAX_JSON // 16)
    assert decode_json(f'{{"data":"{text}"}}', bounded=True) == {"data": text}
    with pytest.raises(ProtocolError, match="bytes of a JSON text once expanded"):
        decode_json("[" + "{}," * (limits.MAX_JSON // 64) + "0]", bounded=True)


_VALUE = {"ver": 1, "type": "val", "data": "eA=="}


@pytest.mark.parametrize(
    "ops",
    [
        [("a" + ".a" * limits.MAX_STEPS, _VALUE)],
        [(f"a{number}", _VALUE) for number in range(limits.MAX_STEPS + 1)],
        [("a", {"ver": 1, "type": "dir", "data": {str(n): _VALUE for n in range(limits.MAX_STEPS)}})],
    ],
    ids=["deep", "many", "inline"],
)
@pytest.mark.slow
def test_transactions_that_take_long(client: Client, ops: list[tuple[str, object]]) -> None:
    operations = [{"key": key, "flags": 0, "dirent": entry} for key, entry in ops]
    data = request("kvs.commit", {"namespace": "primary", "flags": 0, "ops": operations})
    errnum, text = refusal(client, data)
    assert errnum == errno.EPROTO
    assert text is not None
    assert text.startswith("Protocol error: steps of a transaction: ")
    assert text.endswith(f" exceeds the limit of {limits.MAX_STEPS}")


@pytest.mark.slow
def test_a_message_that_outgrows_the_limit_in_transit_fails_with_emsgsize() -> None:
    """It fits on arrival, but not when its route is one hop longer. The link and rank 1 must survive."""
    with pytest_flux.start(size=2, broker="embedded") as flux:
        client = Client(flux.uri.replace("local-0", "local-1"))
        frame = Message(REQUEST, "content.store", bytes(MAX_MESSAGE - 64), routes=[], aux1=NODEID_ANY, aux2=1)
        errnum, text = refusal(client, encode_frame(frame))
        assert (errnum, (text or "").partition(" exceeds")[0]) == (
            errno.EMSGSIZE,
            f"payload of {MAX_MESSAGE - 64} bytes",
        )
        client.close()
        with Flux(flux.uri) as other:
            assert other.rpc("broker.ping", {"a": 1}, nodeid=1).get(TIMEOUT)["a"] == 1


# -- names that a broker remembers


def test_long_topics_and_routes(client: Client) -> None:
    long = "x" * (limits.MAX_NAME + 1)
    text = f"topic or routes over the limit of {limits.MAX_NAME} bytes"
    assert refusal(client, request(f"{long}.y", {})) == (errno.EPROTO, text)
    assert refusal(client, request("broker.ping", {"a": 1}, routes=[long])) == (errno.EPROTO, text)
    assert refusal(client, request("broker.ping", {"a": 1}, routes=["x"] * 65)) == (errno.EPROTO, text)


@pytest.mark.parametrize(
    ("topic", "field"), [("event.subscribe", "topic"), ("service.add", "service"), (None, "service")]
)
@pytest.mark.slow
def test_too_many_names_of_one_client_fail_with_enospc(client: Client, topic: str | None, field: str) -> None:
    """The limit covers subscriptions, registered services, and called services, which are notified on disconnect."""
    size = 900
    count = limits.NAMES_OF_CLIENT // size
    for number in range(count):
        name = f"{number:0{size}}"
        data = request(topic or f"{name}.x", {field: name}, number + 1)
        assert client.send(data)
    answers = client.read(count)
    errors = [message.errnum for message in answers]
    allowed = {0} if topic else {errno.ENOSYS}
    assert set(errors) == {*allowed, errno.ENOSPC}
    assert errors == sorted(errors, key=lambda errnum: errnum == errno.ENOSPC)
    assert answers[-1].text() == f"over the limit of {limits.NAMES_OF_CLIENT} bytes of names"


# -- turns


@pytest.mark.slow
def test_a_client_with_many_requests_does_not_starve_others(flux: FluxInstance, client: Client) -> None:
    """Hundreds of requests arrive in one read. Handling them all in one go would block other clients for seconds."""
    count = 1000
    assert refusal(client, request("event.subscribe", {"topic": "turn"})) == (0, None)
    with Flux(flux.uri) as other:
        ids = [other.jobs.submit(from_command(["true"]), urgency=0) for _ in range(100)]
        # The broker finds the requests of both when it goes on.
        flux.brokers[0].stop()
        client.request("job-list.list", {"max_entries": 1, "attrs": ["state"]}, count)
        published = other.rpc("event.publish", {"topic": "turn", "flags": 0})
        flux.brokers[0].cont()
        published.get(TIMEOUT)
        topics = [message.topic for message in client.read(count + 1)]
        assert topics.index("turn") < count // 2
        for job in ids:
            other.rpc("job-manager.raise", {"id": job, "type": "cancel", "severity": 0}).get(TIMEOUT)


# -- files


def fifo(path: Path) -> str:
    os.mkfifo(path / "fifo")
    return str(path / "fifo")


@pytest.mark.parametrize("place", [fifo, lambda _: "/dev/zero", str], ids=["fifo", "device", "directory"])
@pytest.mark.parametrize(
    ("topic", "payload"),
    [("resource.reload", {"xml": False, "force": True}), ("content.mmap-add", {"chunksize": 1000, "tag": "x"})],
)
def test_files_that_could_block(
    flux: FluxInstance, tmp_path: Path, place: Callable[[Path], str], topic: str, payload: dict[str, object]
) -> None:
    path = place(tmp_path)
    with Flux(flux.uri) as other:
        with pytest.raises(FluxError, match=rf"{path}: (.*: )?not a regular file"):
            other.rpc(topic, {**payload, "path": path}).get(TIMEOUT)
        check(flux)


def test_a_fifo_among_the_files_of_a_configuration(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "b.toml")
    with pytest.raises(ConfigError, match=r"b\.toml: not a regular file"):
        load_config(str(tmp_path))


def test_a_large_file_is_copied_in_turns(flux: FluxInstance, tmp_path: Path) -> None:
    path = tmp_path / "large"
    path.write_bytes(os.urandom(4 << 20))
    with Flux(flux.uri) as slow, Flux(flux.uri) as other:
        # Four million blobs of a byte each: it goes on until the client leaves.
        copy = slow.rpc("content.mmap-add", {"path": str(path), "chunksize": 1, "tag": "x"})
        other.rpc("broker.ping", {"a": 1}).get(TIMEOUT)
        assert not copy.is_ready()
    check(flux)


# -- sets


@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        ("groups.update", {"join": "0-1048575", "name": "x"}),
        ("groups.update", {"leave": "0-1048575", "name": "x"}),
        ("job-exec.critical-ranks", {"id": 1, "ranks": "0-1048575"}),
    ],
)
def test_sets_of_more_ranks_than_there_are(client: Client, topic: str, payload: dict[str, object]) -> None:
    errnum, text = refusal(client, request(topic, payload))
    assert errnum == errno.EPROTO
    assert "ids in a set: 1048576 exceeds the limit of" in (text or "")


@pytest.mark.parametrize("text", ["0x" + "1," * 10_000 + "1", ";".join(["0-65535"] * 100), "0-1048575"])
def test_masks_of_cpus(text: str) -> None:
    with pytest.raises(ShellFailure) as caught:
        cpu_map(text, 4)
    assert "exceeds the limit of" in str(caught.value.messages)


def test_ranks_are_counted_before_they_are_read() -> None:
    text = ",".join(map(str, range(0, 200_000, 2)))
    with pytest.raises(ProtocolError, match="values in a constraint: 99999 exceeds the limit of 8192"):
        validate_constraint({"ranks": [text]})


# -- templates and configurations


def test_each_tag_of_a_template_is_evaluated_once() -> None:
    """Encoding an id as words takes half a millisecond, so 20,000 such tags once blocked rank 0 for 12 seconds."""
    asked: list[str] = []

    def tag(name: str) -> str:
        asked.append(name)
        return "word"

    assert render("{{id.words}}" * 1000 + "{{id}}", tag) == "word" * 1001
    assert asked == ["id.words", "id"]


def test_a_table_that_is_null(flux: FluxInstance) -> None:
    with Flux(flux.uri) as other:
        other.rpc("config.load", {"access": None}).get(TIMEOUT)
        check(flux)
        other.rpc("config.load", {}).get(TIMEOUT)


# -- output


@pytest.mark.slow
def test_a_huge_output_line_arrives_complete_with_bounded_memory() -> None:
    """The line consists of NUL bytes, each of which takes six characters in JSON."""
    size = 12 << 20
    with pytest_flux.start(size=1, broker="embedded") as flux:
        result = flux.run(["sh", "-c", f"flux run head -c {size} /dev/zero | wc -c"])
        assert result.stdout.split() == [str(size)]
        assert memory(flux) < PEAK // 2


# -- PMI

_PUTS = """
import os
fd = int(os.environ["PMI_FD"])
answers = open(fd, "rb", closefd=False)

def ask(line):
    os.write(fd, line + b"\\n")
    return answers.readline()

ask(b"cmd=init pmi_version=1 pmi_subversion=1")
task = os.environ["PMI_RANK"].encode()
count = 0
while b"rc=0" in (answer := ask(b"cmd=put kvsname=x key=%s-%d value=%s" % (task, count, b"\\1" * 900))):
    count += 1
print(answer.decode().strip(), ask(b"cmd=barrier_in").decode().strip())
"""


@pytest.mark.slow
def test_endless_pmi_puts_get_an_error_and_the_brokers_survive() -> None:
    """Without a limit on puts, the barrier message of the second shell would be too large for the broker link."""
    with pytest_flux.start(size=2, broker="embedded") as flux:
        pids = [broker.pid for broker in flux.brokers]
        result = flux.run(["flux", "run", "-N2", "-opmi=simple", sys.executable, "-c", _PUTS])
        assert result.stdout.splitlines() == ["cmd=put_result rc=2 cmd=barrier_out rc=0"] * 2
        assert [broker.pid for broker in flux.brokers] == pids
        assert memory(flux) < PEAK


@pytest.mark.slow
def test_a_value_that_is_put_again_counts_once() -> None:
    server = PmiServer(1)
    line = b"cmd=put kvsname=- key=a value=" + b"x" * 1000 + b"\n"
    server.receive(0, b"cmd=init pmi_version=1 pmi_subversion=1\n")
    for _ in range(2 * limits.MAX_PMI // len(line) // 100):
        events = server.receive(0, line * 100)
        assert {event.line for event in events if isinstance(event, Reply)} == {"cmd=put_result rc=0"}

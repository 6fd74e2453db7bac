"""Links between brokers carry what clients ask for, and clients that do not read cost the others nothing."""

from __future__ import annotations

import contextlib
import errno
import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.client import Flux
from pytest_flux.client.kvs import Kvs
from pytest_flux.protocol import limits
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import (
    FLAG_STREAMING,
    MAX_MESSAGE,
    NODEID_ANY,
    REQUEST,
    ROLE_OWNER,
    Message,
    encode_frame,
    encode_json,
)
from tests.embedded.broker.robust.probes import MEGABYTE, PEAK, Client, check, local, memory
from tests.findings.support import recorded

LOOKUP = {"key": "big", "flags": 0, "namespace": "primary"}


def spooled(flux: FluxInstance) -> int:
    """The bytes that brokers have put into files because nobody reads them."""
    size = 0
    for broker in flux.brokers:
        for entry in os.scandir(f"/proc/{broker.pid}/fd"):
            if os.readlink(entry.path).startswith(f"{flux.rundir}/"):
                size += os.stat(entry.path).st_size
    return size


@pytest.fixture
def clients() -> Iterator[list[Client]]:
    clients: list[Client] = []
    yield clients
    for client in clients:
        client.close()


def put_big(flux: FluxInstance) -> None:
    with Flux(flux.uri) as handle:
        Kvs(handle).put("big", os.urandom(MEGABYTE))


@pytest.mark.slow
@pytest.mark.parametrize("hops", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_many_answers_of_a_megabyte(hops: int) -> None:
    with pytest_flux.start(size=hops + 1, broker="embedded", attrs={"tbon.topo": "kary:1"}) as flux:
        put_big(flux)
        with Flux(local(flux, hops)) as handle:
            rpcs = [handle.rpc("kvs.lookup", dict(LOOKUP)) for _ in range(200)]
            assert all(len(rpc.get(60)["val"]["data"]) > MEGABYTE for rpc in rpcs)
        assert memory(flux) < PEAK
        check(flux)


@pytest.mark.slow
def test_a_client_that_reads_late_gets_all_responses(clients: list[Client]) -> None:
    """The client reads nothing until it has sent all requests, whose responses exceed every buffer."""
    with pytest_flux.start(size=2, broker="embedded") as flux:
        put_big(flux)
        client = Client(local(flux, 1))
        clients.append(client)
        client.request("kvs.lookup", LOOKUP, 300)
        check(flux)
        answers = client.read(300)
        assert [message.matchtag for message in answers] == list(range(1, 301))
        assert not any(message.errnum for message in answers)
        assert memory(flux) < PEAK


@pytest.mark.slow
def test_clients_that_never_read(clients: list[Client]) -> None:
    with pytest_flux.start(size=1, broker="embedded") as flux:
        put_big(flux)
        for _ in range(20):
            client = Client(flux.uri)
            clients.append(client)
            client.request("kvs.lookup", LOOKUP, 60)
        for _ in range(20):
            check(flux)
        assert memory(flux) < PEAK
        for client in clients:
            client.close()
        check(flux)


@pytest.mark.slow
def test_responses_to_a_client_that_does_not_read_are_throttled(clients: list[Client]) -> None:
    """Unthrottled responses would fill the broker link and delay the messages of other clients."""
    with pytest_flux.start(size=2, broker="embedded") as flux:
        put_big(flux)
        client = Client(local(flux, 1))
        clients.append(client)
        client.request("kvs.lookup", LOOKUP, 200)
        for _ in range(50):
            check(flux)
        assert spooled(flux) < 20 * MEGABYTE
        assert len(client.read(200)) >= 200


def test_a_service_can_do_a_kvs_lookup_while_its_own_lookups_are_pending():
    """flux-core's job-info does this when it runs beside an embedded broker."""
    with pytest_flux.start(broker="embedded") as flux, Flux(flux.uri) as service:
        flux.kvs.put("key", "value")
        flux.run("flux module remove job-info", check=True)
        service.service_add("job-info")
        lookups = [service.rpc("job-info.lookup", {}) for _ in range(4)]
        for lookup in lookups:
            request = service.request_recv(20)
            found = service.rpc("kvs.lookup", {"key": "key", "namespace": "primary", "flags": 0}).get(20)
            service.respond(request, found)
            assert lookup.get(20)["val"]["type"] == "val"


@pytest.mark.slow
def test_subscribers_that_never_read_use_bounded_memory(clients: list[Client]) -> None:
    with pytest_flux.start(size=1, broker="embedded") as flux:
        for _ in range(5):
            client = Client(flux.uri)
            clients.append(client)
            client.request("event.subscribe", {"topic": "big"})
            client.read(1)
        with Flux(flux.uri) as handle:
            for number in range(100):
                handle.publish("big", {"n": number, "pad": "x" * MEGABYTE})
            assert handle.rpc("broker.ping", {"a": 1}).get(60)["a"] == 1
        assert memory(flux) < PEAK
        assert [message.topic for message in clients[0].read(100)] == ["big"] * 100


@pytest.mark.slow
def test_clients_with_large_unfinished_messages_are_disconnected_and_others_served(clients: list[Client]) -> None:
    part = b"x" * (MAX_MESSAGE // 4)
    frame = encode_frame(Message(REQUEST, "kvs.commit", b"x", aux1=NODEID_ANY, aux2=1, routes=[]))
    head = frame[:4] + (MAX_MESSAGE - 8).to_bytes(4, "big")
    with pytest_flux.start(size=1, broker="embedded") as flux:
        taken = 0
        for _ in range(8):
            client = Client(flux.uri)
            clients.append(client)
            taken += client.send(head + part + part)
        check(flux)
        assert taken
        alive = [client for client in clients if client.send(b"xxxx")]
        assert len(alive) <= limits.UNFINISHED_OF_CLIENTS // (2 * len(part)) + 1
        assert memory(flux) < PEAK + limits.UNFINISHED_OF_CLIENTS * 2
        with Flux(flux.uri) as handle:
            Kvs(handle).put("a", "b")


@pytest.mark.slow
def test_too_many_open_requests(clients: list[Client]) -> None:
    with pytest_flux.start(size=1, broker="embedded") as flux:
        client = Client(flux.uri)
        clients.append(client)
        extra = 3
        for start in range(0, limits.OPEN_REQUESTS_OF_CLIENT, 1 << 12):
            frames = [
                encode_frame(
                    Message(
                        REQUEST,
                        "kvs.wait-version",
                        encode_json({"rootseq": 1 << 30, "namespace": "primary"}),
                        aux1=NODEID_ANY,
                        aux2=start + number + 1,
                        routes=[],
                    )
                )
                for number in range(1 << 12)
            ]
            assert client.send(b"".join(frames))
        for number in range(extra):
            message = Message(
                REQUEST, "broker.ping", b'{"a":1}\0', aux1=NODEID_ANY, aux2=(1 << 20) + number, routes=[]
            )
            assert client.send(encode_frame(message))
        text = f"over the limit of {limits.OPEN_REQUESTS_OF_CLIENT} open requests"
        assert [(m.errnum, m.text()) for m in client.read(extra)] == [(errno.EAGAIN, text)] * extra
        check(flux)


@pytest.mark.slow
def test_too_many_subscriptions() -> None:
    with pytest_flux.start(size=1, broker="embedded") as flux, Flux(flux.uri) as handle:
        for number in range(limits.SUBSCRIPTIONS_OF_CLIENT):
            handle.rpc("event.subscribe", {"topic": f"t{number}"}).get(20)
        with pytest.raises(FluxError) as caught:
            handle.rpc("event.subscribe", {"topic": "more"}).get(20)
        assert caught.value.errnum == errno.ENOSPC
        assert caught.value.text == f"over the limit of {limits.SUBSCRIPTIONS_OF_CLIENT} subscriptions"
        handle.rpc("event.subscribe", {"topic": "t1"}).get(20)
        check(flux)


def test_another_process_cannot_join_as_a_rank() -> None:
    """A process of the same user that sends overlay.hello as rank 1 gets EPERM; the real rank 1 stays connected."""
    with pytest_flux.start(size=2, broker="embedded") as flux:
        path = f"{os.path.dirname(flux.uri.removeprefix('local://'))}/tbon-0"
        with Flux(flux.uri) as handle:
            version = handle.rpc("attr.get", {"name": "version"}).get(20)["value"]
        stranger = Client(path)
        hello = {"rank": 1, "version": version, "uuid": "u", "status": 1, "hostname": "h"}
        message = Message(
            REQUEST,
            "overlay.hello",
            encode_json(hello),
            aux1=NODEID_ANY,
            aux2=1,
            userid=os.getuid(),
            rolemask=ROLE_OWNER,
            routes=["u"],
        )
        assert stranger.send(encode_frame(message))
        (answer,) = stranger.read(1)
        stranger.close()
        assert answer.errnum == errno.EPERM
        with Flux(flux.uri) as handle:
            assert handle.rpc("broker.ping", {"a": 1}, nodeid=1).get(20)["a"] == 1
            health = handle.rpc("overlay.health", {}).get(20)
            assert [(child["rank"], child["status"]) for child in health["children"]] == [(1, "full")]


@pytest.mark.slow
def test_a_watcher_that_never_reads_is_no_burden(clients: list[Client]) -> None:
    with pytest_flux.start(size=2, broker="embedded") as flux:
        client = Client(local(flux, 1))
        clients.append(client)
        watch = {"key": "big", "flags": 4 | 8, "namespace": "primary"}
        client.request("kvs-watch.lookup", watch, 1, FLAG_STREAMING)
        with Flux(flux.uri) as handle:
            for _ in range(30):
                Kvs(handle).put("big", os.urandom(MEGABYTE))
        check(flux)
        assert memory(flux) < PEAK


def test_nothing_is_left_of_spools(clients: list[Client]) -> None:
    with pytest_flux.start(size=1, broker="embedded") as flux:
        put_big(flux)
        client = Client(flux.uri)
        clients.append(client)
        client.request("kvs.lookup", LOOKUP, 30)
        check(flux)
        rundir = os.path.dirname(flux.uri.removeprefix("local://"))
        assert not [name for name in os.listdir(rundir) if name.startswith(".spool")]


@pytest.mark.slow
def test_broker_keeps_responding_when_its_stderr_pipe_is_full() -> None:
    command = [f"{os.path.dirname(sys.executable)}/flux-start", "--broker=embedded", "-s1"]
    line = b"<3>1 2026-01-01T00:00:00.5Z a b 0 - - " + b"x" * 1000
    script = ["sh", "-c", "echo $FLUX_URI; exec sleep 1000"]
    with subprocess.Popen([*command, *script], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as launcher:
        assert launcher.stdout is not None
        with Flux(launcher.stdout.readline().strip()) as handle:
            for rpc in [handle.rpc("log.append", line) for _ in range(200)]:
                rpc.get(60)
            assert handle.rpc("broker.ping", {"a": 1}).get(60)["a"] == 1
        launcher.terminate()
        assert launcher.wait(60) == 128 + signal.SIGTERM


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="the limit of another process cannot be set")
@pytest.mark.flux(broker="embedded")
def test_clients_leave_descriptors_for_jobs(flux_instance: FluxInstance) -> None:
    resource.prlimit(flux_instance.brokers[0].pid, resource.RLIMIT_NOFILE, (200, 200))
    with recorded() as found, contextlib.ExitStack() as stack:
        answer = b"\0"
        while answer == b"\0":
            client = stack.enter_context(socket.socket(socket.AF_UNIX))
            client.connect(flux_instance.uri.removeprefix("local://"))
            answer = client.recv(1)
        assert answer == bytes((errno.EMFILE,))
        assert flux_instance.client.jobs.run(["echo", "room"], timeout=60).stdout == b"room\n"
    assert [each.code for each in found] == ["system-limit"]

"""Every method of every service under hostile requests: an error each, no broker ends, none is silent or grows."""

from __future__ import annotations

import errno
import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest

from pytest_flux.client import Flux
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.settings import Settings
from tests.capabilities import peak_memory
from tests.fuzz.requests import hostile_requests, methods

COUNTS = [1500, pytest.param(300_000, marks=[pytest.mark.slow, pytest.mark.soak])]
AT_ONCE = 100
TIMEOUT = 60.0
PEAK = 200 << 20


@pytest.fixture
def instance(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FluxInstance]:
    monkeypatch.setenv("PYTEST_FLUX_WATCH", str(tmp_path / "slow-callbacks"))
    with FluxInstance(Settings(size=2, broker="embedded")) as running:
        yield running


def test_methods_are_found() -> None:
    found = {method.topic: dict(method.fields) for method in methods()}
    assert len(found) > 150
    assert found["kvs.getroot"] == {"namespace": "str"}


@pytest.mark.slow
@pytest.mark.parametrize("count", COUNTS)
def test_every_method(instance: FluxInstance, count: int) -> None:
    requests = hostile_requests(count)
    pids = [broker.pid for broker in instance.brokers]
    bugs: list[object] = []
    for number in range(count // AT_ONCE):
        # A client each time: what waits for its answer must end with the client.
        with Flux(instance.uri.replace("local-0", f"local-{number % 2}")) as flux:
            chosen = list(itertools.islice(requests, AT_ONCE))
            rpcs = [(topic, payload, flux.rpc(topic, payload)) for topic, payload in chosen]
            assert flux.rpc("broker.ping", {"a": 1}).get(TIMEOUT)["a"] == 1
            for topic, payload, rpc in rpcs:
                if rpc.is_ready() and (message := rpc.take(0)).errnum == errno.EIO:
                    bugs.append((message.text(), topic, payload[:200]))
    assert not bugs, "\n".join(map(repr, bugs[:8]))
    assert [broker.pid for broker in instance.brokers] == pids
    for rank in range(2):
        with Flux(instance.uri.replace("local-0", f"local-{rank}")) as flux:
            assert flux.rpc("broker.ping", {"a": 1}).get(TIMEOUT)["a"] == 1
    assert max(map(peak_memory, pids)) < PEAK

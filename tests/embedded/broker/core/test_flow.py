"""What nobody reads: endless output, and clients that stop."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pytest_flux import flux_instance
from pytest_flux.client import Flux
from pytest_flux.instance.flux_instance import FluxInstance
from tests.capabilities import peak_memory

DEADLINE = 60.0
MARGIN = 120 << 20
"""Of memory. A link's buffer alone may hold 64 MiB; endless output is more than this in some seconds."""

YES = ["yes", 2000 * "y"]

LINES = 4000
MUCH = ["seq", "-f", "%0100g", str(LINES)]
"""Prints more than a stream may have on its way, and than a pipe and a socket hold."""

instance = flux_instance(size=3, broker="embedded")


def _brokers(instance: FluxInstance) -> list[int]:
    lines = _run(instance, "exec", "-l", "-r", "all", "sh", "-c", "echo $PPID").splitlines()
    return [int(pid) for _, pid in sorted(line.split(": ") for line in lines)]


def _run(instance: FluxInstance, *words: str, check: bool = True) -> str:
    return subprocess.run(["flux", *words], env=instance.env, stdout=subprocess.PIPE, text=True, check=check).stdout


@contextmanager
def _flux(instance: FluxInstance, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    # In a session of its own: the kernel hangs up a stopped process when a group loses its last link to a session.
    process = subprocess.Popen(["flux", *words], env=instance.env, stdout=subprocess.PIPE, start_new_session=True)
    assert process.stdout is not None
    try:
        yield process
    finally:
        process.kill()
        process.stdout.close()
        process.wait(DEADLINE)


def _read(process: subprocess.Popen[bytes], size: int) -> None:
    assert process.stdout is not None
    while size > 0:
        got = len(process.stdout.read1(1 << 20))  # type: ignore[attr-defined]
        assert got
        size -= got


@pytest.mark.skipif(not os.path.exists("/proc/self/status"), reason="there is no /proc")
class TestEndless:
    @pytest.mark.slow
    def test_output_of_jobs(self, instance: FluxInstance) -> None:
        brokers = _brokers(instance)
        with _flux(instance, "run", "-N3", "-n3", *YES) as process:
            _read(process, 20 << 20)
            _run(instance, "kvs", "put", "while=it runs")
            assert _run(instance, "kvs", "get", "while") == "it runs\n"
        _run(instance, "cancel", "--all")
        _run(instance, "queue", "drain")
        assert [size for size in map(peak_memory, brokers) if size > MARGIN] == []
        assert _brokers(instance) == brokers

    @pytest.mark.parametrize(
        "words",
        [["exec", "-r", "all", *YES], pytest.param(["run", "-n1", *YES], marks=pytest.mark.slow)],
        ids=["exec", "run"],
    )
    def test_clients_that_stop(self, instance: FluxInstance, words: list[str]) -> None:
        brokers = _brokers(instance)
        with _flux(instance, *words) as process:
            _read(process, 1 << 20)
            process.send_signal(signal.SIGSTOP)
            # Through the same brokers.
            assert _run(instance, "exec", "-r", "all", *MUCH).count("\n") == 3 * LINES
            process.send_signal(signal.SIGCONT)
            _read(process, 1 << 20)
        _run(instance, "cancel", "--all", check=False)
        _run(instance, "queue", "drain")
        assert [size for size in map(peak_memory, brokers) if size > MARGIN] == []
        assert _brokers(instance) == brokers


@pytest.mark.slow
def test_a_suspended_reader_gets_the_remaining_output(instance: FluxInstance) -> None:
    with _flux(instance, "run", "-N3", "-n3", *MUCH) as process:
        _read(process, 1 << 16)
        process.send_signal(signal.SIGSTOP)
        _run(instance, "queue", "drain")
        process.send_signal(signal.SIGCONT)
        rest, _ = process.communicate(timeout=DEADLINE)
        assert rest.endswith(b"%0100d\n" % LINES)
        assert process.returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("rank", [0, 2])
def test_output_is_the_same_wherever_one_reads_it(instance: FluxInstance, rank: int) -> None:
    environ = {**instance.env, "FLUX_URI": instance.uri.replace("local-0", f"local-{rank}")}
    for words in (["run", "-n1"], ["exec", "-r", "1"]):
        output = subprocess.run(["flux", *words, *MUCH], env=environ, capture_output=True, text=True)
        assert output.stdout.split() == [f"{number:0100}" for number in range(1, LINES + 1)]


@pytest.mark.slow
def test_what_only_python_calls_an_end_of_line(instance: FluxInstance) -> None:
    text = "a\u2028b\x0bc\x85d\x1ce\n"
    assert _run(instance, "run", "printf", text) == text


def test_a_commit_does_not_overtake_lookups(instance: FluxInstance) -> None:
    """Lookups sent before an unlink still find the key, even if flow control delays them at the client's broker."""
    instance.kvs.put("old", "value")
    lookup = {"namespace": "primary", "flags": 0, "key": "old"}
    unlink = {"namespace": "primary", "flags": 0, "ops": [{"key": "old", "flags": 0, "dirent": None}]}
    with Flux(instance.uri.replace("local-0", "local-2")) as flux:
        lookups = [flux.rpc("kvs.lookup", lookup) for _ in range(100)]
        flux.rpc("kvs.commit", unlink).get()
        assert all("val" in each.get() for each in lookups)

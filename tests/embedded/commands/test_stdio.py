"""Output that outlives its reader. What the commands do with it is in data/scripts/pipes.sh."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

_PROGRAM = """
import sys
from pytest_flux.embedded.commands.stdio import outlive_readers
outlive_readers()
sys.stdin.read(1)
for stream in (sys.stdout, sys.stderr):
    print("x" * 100000, file=stream, flush=True)
    stream.buffer.write(b"y" * 100000)
    stream.flush()
sys.exit(3)
"""


_INTERRUPTED = """
import signal
from pytest_flux.embedded.commands.stdio import write
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
write(bytes(30_000_000))
signal.setitimer(signal.ITIMER_REAL, 0)
"""


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_signals_lose_no_output(unbuffered: str) -> None:
    """With PYTHONUNBUFFERED, which containers often set, a signal can cut a large write to a pipe short."""
    environ = {**os.environ, "PYTHONUNBUFFERED": unbuffered}
    done = subprocess.run([sys.executable, "-c", _INTERRUPTED], env=environ, stdout=subprocess.PIPE, check=True)
    assert len(done.stdout) == 30_000_000


_SHARED = """
from pytest_flux.embedded.commands.stdio import await_readers
await_readers()
print("x" * 30_000_000, end="")
"""


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_non_blocking_pipes_lose_no_output(unbuffered: str) -> None:
    """Another process that shares the pipe, such as ssh, can make it non-blocking."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    environ = {**os.environ, "PYTHONUNBUFFERED": unbuffered}
    with subprocess.Popen([sys.executable, "-c", _SHARED], env=environ, stdout=writer) as process:
        os.close(writer)
        with open(reader, "rb") as file:
            assert len(file.read()) == 30_000_000
    assert process.returncode == 0


_TAKEN = """
import os
from pytest_flux.embedded.commands.stdio import Stdin
from pytest_flux.reactor.reactor import Reactor
def take():
    os.read(other, 100)
    reactor.stop()
reactor = Reactor()
stdin = Stdin(reactor, lambda data: None)
other = os.dup(0)
reactor.on_readable(other, take)
stdin.allow(100)
reactor.run()
stdin.close()
"""


def test_reading_stdin_does_not_block_if_another_reader_took_the_input() -> None:
    """Both readers are notified that stdin is readable, but only the first one gets the data."""
    with subprocess.Popen([sys.executable, "-c", _TAKEN], stdin=subprocess.PIPE) as process:
        assert process.stdin is not None
        process.stdin.write(b"x")
        process.stdin.flush()
        assert process.wait(60) == 0


def test_what_nobody_reads_is_dropped() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", _PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        process.stderr.close()
        process.stdin.write(b"\n")
        process.stdin.close()
        assert process.wait(60) == 3

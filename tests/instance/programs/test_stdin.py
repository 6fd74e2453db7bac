"""Reading the input of a stand-in process: limits, timeouts and cleanup."""

from __future__ import annotations

import os
import subprocess

import pytest

from pytest_flux.instance.programs import stdin
from pytest_flux.instance.programs.stdin import Input


@pytest.fixture
def pipe(monkeypatch):
    """The input of this process from a pipe of its own, and the other end."""
    # Our real parent may belong to another user, whose input we cannot see.
    monkeypatch.setattr(stdin, "parent_of", lambda pid: pid)
    reader, writer = os.pipe()
    found = Input("solver", reader, os.getpid(), timeout=0.05)
    with open(writer, "wb", buffering=0) as file:
        yield found, file
    found.abandon()


def test_a_pipe_that_does_not_end_times_out_and_is_closed_when_abandoned(pipe):
    found, writer = pipe
    with pytest.raises(TimeoutError, match="did not end within"):
        found.read()
    assert found.was_read
    found.release(is_recorded=True)
    with pytest.raises(TimeoutError):
        found.read()
    found.abandon()
    with pytest.raises(BrokenPipeError):
        writer.write(b"x")


@pytest.mark.parametrize("size", [10, 11])
def test_the_limit(monkeypatch, tmp_path, size):
    monkeypatch.setattr(stdin, "MAX_KEPT", 10)
    (tmp_path / "in").write_bytes(b"x" * size)
    found = Input("solver", os.open(tmp_path / "in", os.O_RDONLY), os.getpid(), timeout=60)
    found.release(is_recorded=True)
    if size == 10:
        assert found.read() == b"x" * 10
    else:
        with pytest.raises(RuntimeError, match="exceeds the limit"):
            found.read()


def test_an_endless_writer_is_cut_off(monkeypatch):
    monkeypatch.setattr(stdin, "_MAX_DISCARDED", 1 << 20)
    reader, writer = os.pipe()
    with subprocess.Popen(["yes"], stdout=writer) as process:
        os.close(writer)
        found = Input("solver", reader, os.getpid(), timeout=60)
        found.release(is_recorded=False)
        assert process.wait(60) != 0
        found.abandon()


def test_waiting_ends_with_the_process():
    with subprocess.Popen(["true"]) as process:
        pass
    reader, writer = os.pipe()
    found = Input("solver", reader, process.pid, timeout=60)
    found.wait_for_end()
    found.release(is_recorded=True)
    os.close(writer)
    with pytest.raises(RuntimeError, match="did not wait for the end"):
        found.read()


def test_a_descriptor_for_writing_is_an_empty_input(tmp_path):
    found = Input("solver", os.open(tmp_path / "out", os.O_WRONLY | os.O_CREAT), os.getpid(), timeout=60)
    assert found.read() == b""
    found.release(is_recorded=True)


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_shared_pipe_is_recorded_without_consuming_it(monkeypatch, is_recorded):
    monkeypatch.setattr(Input, "_is_own_pipe", lambda _: False)
    reader, writer = os.pipe()
    os.write(writer, b"text")
    os.close(writer)
    found = Input("solver", os.dup(reader), os.getpid(), timeout=60)
    found.release(is_recorded=is_recorded)
    with open(reader, "rb") as file:
        assert file.read() == b"text"
    assert found._pieces == [b"text"] * is_recorded

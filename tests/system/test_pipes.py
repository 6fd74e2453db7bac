"""Writes to a closed pipe or socket cause no SIGPIPE, and leave the handling of that signal as it was."""

import os
import signal
import subprocess
import threading

import pytest

from pytest_flux.system import pipes, sockets
from pytest_flux.system.process_table import has_proc, read_file


@pytest.fixture
def received():
    """The SIGPIPEs that this process gets. With the default action, each of them would have killed it."""
    signals = []
    before = signal.signal(signal.SIGPIPE, lambda signum, _: signals.append(signum))
    yield signals
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPIPE])
    signal.signal(signal.SIGPIPE, before)


@pytest.fixture
def closed_pipe():
    reader, writer = os.pipe()
    os.close(reader)
    yield writer
    os.close(writer)


def is_blocked():
    return signal.SIGPIPE in signal.pthread_sigmask(signal.SIG_BLOCK, [])


@pytest.mark.parametrize("has_timed_waits", [True, False])
def test_only_our_write_is_spared(received, closed_pipe, monkeypatch, has_timed_waits):
    if not has_timed_waits:
        monkeypatch.setattr(pipes, "has_timed_signal_waits", lambda: False)
    with pytest.raises(BrokenPipeError):
        pipes.write(closed_pipe, b"x")
    assert not received
    with pytest.raises(BrokenPipeError):
        os.write(closed_pipe, b"x")
    assert received == [signal.SIGPIPE]


@pytest.mark.parametrize("is_pending", [False, True])
def test_a_blocked_signal_stays_as_it_was(received, closed_pipe, is_pending):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
    if is_pending:
        signal.pthread_kill(threading.get_ident(), signal.SIGPIPE)
    with pytest.raises(BrokenPipeError):
        pipes.write(closed_pipe, b"x")
    assert is_blocked()
    assert (signal.SIGPIPE in signal.sigpending()) == is_pending


@pytest.mark.parametrize(
    "send",
    [sockets.socket.send, sockets.socket.sendall, lambda end, data: sockets.send_descriptors(end, data, [0])],
    ids=["send", "sendall", "descriptors"],
)
def test_closed_socket(received, send):
    ours, theirs = sockets.socketpair()
    theirs.close()
    with pytest.raises(BrokenPipeError):
        send(ours, b"x")
    ours.close()
    assert not received


@pytest.mark.parametrize("options", [{}, {"capture_output": True}, {"timeout": 60}], ids=str)
def test_unread_input(received, options):
    assert pipes.run(["true"], input=bytes(1 << 20), **options).returncode == 0
    assert not received
    assert not is_blocked()


@pytest.mark.skipif(
    not has_proc() or b"SigIgn:" not in read_file("self", "status"), reason="/proc must show that SIGPIPE is ignored"
)
def test_nothing_is_blocked_while_the_signal_is_ignored():
    # A program that the handler starts would inherit the mask.
    seen = []
    before = signal.signal(signal.SIGUSR1, lambda *_: seen.append(is_blocked()))
    try:
        pipes.run(f"cat; kill -USR1 {os.getpid()}", shell=True, input=b"x", capture_output=True)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert seen == [False]


def test_a_program_with_input_can_get_the_signal(received):
    assert pipes.run("kill -PIPE $$", shell=True, input=b"x").returncode == -signal.SIGPIPE


def test_a_program_with_input_is_killed_after_its_timeout(received):
    with pytest.raises(subprocess.TimeoutExpired):
        pipes.run(["sleep", "600"], input=bytes(1 << 20), timeout=0.01)
    assert not is_blocked()


@pytest.mark.parametrize("options", [{"stdin": subprocess.PIPE}, {"stderr": 1, "capture_output": True}], ids=str)
def test_conflicting_options_are_rejected(received, options):
    with pytest.raises(ValueError, match="may not"):
        pipes.run(["true"], input=b"x", **options)

"""Sessions on a terminal: who gets its keys, and how it is left."""

from __future__ import annotations

import os
import shlex
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.launcher.sessions import DEADLINE, PROMPT, brokers_of, wait_for_witness
from tests.launcher.terminals import FLUX_START, Terminal
from tests.leaks import wait_for_end
from tests.shell import PYTHON_SHEBANG

pytestmark = [pytest.mark.forks, pytest.mark.usefixtures("english")]


def only_child(pid: int) -> int:
    (child,) = psutil.Process(pid).children()
    return child.pid


def leader_of(front: int) -> int:
    return next(pid for pid in brokers_of(only_child(front)) if os.getpgid(pid) == os.getpgid(front))


def wait_until_stopped(pid: int) -> None:
    process = psutil.Process(pid)
    deadline = time.monotonic() + DEADLINE
    while process.status() != psutil.STATUS_STOPPED:
        assert time.monotonic() < deadline


class OpenTerminals(list[Terminal]):
    def __call__(self, directory: Path, broker: str, *options: str, shell: bool = False) -> Terminal:
        script = directory / "flux-broker"
        script.write_text(broker)
        script.chmod(0o755)
        command = [*FLUX_START, *options]
        # An interactive shell gives each of its jobs a process group, and the terminal to one of them at a time.
        # With line editing, bash would change the terminal's settings at each prompt.
        self.append(Terminal(directory, ["/bin/sh", "+o", "emacs", "-i"] if shell else command))
        return self[-1]


@pytest.fixture
def on_terminal() -> Iterator[OpenTerminals]:
    terminals = OpenTerminals()
    yield terminals
    for terminal in terminals:
        terminal.close()


@pytest.mark.needs("signals of terminals")
def test_ctrl_c_is_not_forwarded_to_a_broker_that_has_received_it(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    # Not a shell, whose `read` misses a signal that arrives just before it.
    broker = f"""{PYTHON_SHEBANG}
import signal
signals = signal.SIGINT, signal.SIGTERM
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
print("ready", flush=True)
while True:
    number = signal.sigwait(signals)
    print("got", signal.Signals(number).name.removeprefix("SIG"), flush=True)
    if number == signal.SIGTERM:
        raise SystemExit(3)
"""
    terminal = on_terminal(tmp_path, broker, "-s1")
    terminal.expect("ready")
    wait_for_witness(psutil.Process(only_child(terminal.pid)))
    terminal.type("\x03")
    terminal.expect("got INT")
    # Had the launcher passed it on, it would come before the next one. That one ends the broker.
    os.kill(leader_of(terminal.pid), signal.SIGTERM)
    terminal.expect("got TERM")
    assert b"INT" not in terminal.output
    terminal.expect("exited with rc=3")
    terminal.wait()


def test_settings_are_restored(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    broker = "#!/bin/sh\necho ready; read x; stty raw -echo; echo raw; read x; kill -9 $$\n"
    terminal = on_terminal(tmp_path, broker, "-s1")
    terminal.expect("ready")
    before = terminal.settings()
    terminal.type("\n")
    terminal.expect("raw")
    assert terminal.settings() != before
    terminal.type("\n")
    terminal.expect("Killed")
    terminal.wait()
    assert terminal.settings() == before


# What an interactive shell does as initial program: it leads a group of its own, and takes the terminal.
TAKE_TERMINAL = """#!/usr/bin/env python3
import os, signal, sys, termios, tty
pid = os.fork()
if pid == 0:
    os.setpgid(0, 0)
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    os.tcsetpgrp(0, os.getpid())
    tty.setraw(0, termios.TCSANOW)
    os.write(1, b"taken\\n")
    os.read(0, 1)
    os._exit(0)
os.waitpid(pid, 0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["front", "broker", "nobody"])
def test_terminal_is_taken_back(on_terminal: OpenTerminals, tmp_path: Path, victim: str) -> None:
    terminal = on_terminal(tmp_path, TAKE_TERMINAL, shell=True)
    terminal.type("stty -g; echo; echo done $((1+1))\n")
    terminal.expect("done 2")
    before = terminal.settings()
    # The shell waits for its job, so it must not be told by us that the job has ended.
    terminal.type(f"{shlex.join(FLUX_START)} -s1; echo code $?\n")
    terminal.expect("taken")
    assert terminal.settings() != before
    front = only_child(terminal.pid)
    broker = leader_of(front)
    program = psutil.Process(only_child(broker))
    if victim == "nobody":
        terminal.type("x")
    else:
        os.kill(front if victim == "front" else broker, signal.SIGKILL)
    terminal.expect("code [0-9]+")
    # When the front is killed the shell goes on at once, while the program may still read what is typed.
    assert wait_for_end([program], PROMPT) == []
    terminal.type("echo $((6*7))\n")
    terminal.expect("42", PROMPT)
    if victim != "front":
        # A shell restores the settings itself after a job that a signal has ended; these are ours.
        assert terminal.settings() == before
    terminal.type("exit\n")
    terminal.wait()


@pytest.mark.needs("signals of terminals")
def test_session_stops_and_continues_with_its_group(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    broker = "#!/bin/sh\necho ready; read x; echo got $x\n"
    terminal = on_terminal(tmp_path, broker, shell=True)
    terminal.type(f"{shlex.join(FLUX_START)} -s1; echo code $?\n")
    terminal.expect("ready")
    terminal.type("\x1a")
    terminal.expect("Stopped|suspended")
    # The shell has noticed that the front has stopped. The broker, a bit later, may still take what is typed.
    wait_until_stopped(leader_of(only_child(terminal.pid)))
    terminal.type("fg\n")
    terminal.type("keys\n")
    terminal.expect("got keys")
    terminal.type("exit\n")
    terminal.wait()


@pytest.mark.needs("signals of terminals")
def test_all_ranks_stop_and_continue_together(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    # Each rank holds the FIFO open, so that no line is lost.
    os.mkfifo(tmp_path / "fifo")
    broker = "#!/bin/sh\nexec 3<> fifo; echo ready; read x <&3; echo got $x\n"
    terminal = on_terminal(tmp_path, broker, shell=True)
    terminal.type(f"{shlex.join(FLUX_START)} -s2\n")
    terminal.expect("ready\r\nready")
    supervisor = psutil.Process(only_child(only_child(terminal.pid)))
    wait_for_witness(supervisor)
    terminal.type("\x1a")
    terminal.expect("Stopped|suspended")
    for broker_pid in brokers_of(supervisor.pid):
        wait_until_stopped(broker_pid)
    (tmp_path / "fifo").write_text("\n\n")
    terminal.type("fg; echo code $?\n")
    terminal.expect("(?s)got.*got.*code 0")
    terminal.type("exit\n")
    terminal.wait()


@pytest.mark.slow
@pytest.mark.needs("signals of terminals")
@pytest.mark.parametrize("redirection", ["", "</dev/null"], ids=["terminal", "no-input"])
def test_errors_suspend_nobody_with_tostop(
    on_terminal: OpenTerminals, tmp_path: Path, engine: str, redirection: str
) -> None:
    terminal = on_terminal(tmp_path, "", shell=True)
    command = shlex.join([*FLUX_START, f"--broker={engine}", "-s3", "-o,--mistyped", "true"])
    terminal.type(f"unset FLUX_EXEC_PATH_PREPEND; stty tostop; {command} {redirection}; echo code $?\n")
    assert terminal.expect("code ([0-9]+)\r")[1] == b"1"
    terminal.type("exit\n")
    terminal.wait()


@pytest.mark.slow
@pytest.mark.needs("signals of terminals")
def test_every_wrapper_can_read_the_terminal(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    broker = "#!/bin/sh\n[ $PMI_RANK = 0 ] || { read x; echo got $x; }\n"
    terminal = on_terminal(tmp_path, broker, "-s2", "--wrap=env")
    terminal.type("keys\n")
    terminal.expect("got keys")
    assert terminal.wait() == 0


@pytest.mark.needs("signals of terminals")
@pytest.mark.parametrize("key", ["\x1a", ""], ids=["stop-key", "background"])
def test_shell_hears_that_the_initial_program_has_stopped(
    on_terminal: OpenTerminals, tmp_path: Path, key: str
) -> None:
    # It has a process group of its own, which the shell does not know.
    terminal = on_terminal(tmp_path, "", shell=True)
    program = "sh -c 'echo ready; read x; echo got $x; read x; echo got $x'"
    terminal.type(f"{shlex.join(FLUX_START)} -s1 --broker=embedded {program}{'' if key else ' &'}\n")
    terminal.expect("ready\r")
    if key:
        # Once it has read something, it has the terminal.
        terminal.type("first\n")
        terminal.expect("got first")
    terminal.type(key)
    wait_until_stopped(only_child(terminal.pid))
    terminal.type("echo $((6*7))\n")
    terminal.expect("42")
    terminal.type("fg; echo ended $((1+1))\n")
    if not key:
        terminal.type("first\n")
        terminal.expect("got first")
    terminal.type("keys\n")
    terminal.expect("got keys")
    # What is typed before the broker has restored the terminal is lost.
    terminal.expect("ended 2")
    terminal.type("exit\n")
    terminal.wait()


@pytest.mark.slow
@pytest.mark.parametrize("reads", [False, True], ids=["broker", "program"])
def test_stop_key_does_nothing_without_a_shell(on_terminal: OpenTerminals, tmp_path: Path, reads: bool) -> None:
    # As in `ssh -t` or `docker run -it`: nobody could continue what has stopped.
    terminal = on_terminal(
        tmp_path, "", "-s2", "--broker=embedded", "sh", "-c", "echo ready; read x; echo $x; read x"
    )
    terminal.expect("ready\r")
    if reads:
        # It has taken the terminal.
        terminal.type("one\n")
        terminal.expect("one\r\none")
    terminal.type("\x1atwo\n")
    terminal.expect("two\r")
    terminal.type("\n")
    assert terminal.wait() == 0


def test_terminal_of_somebody_else_is_left_alone(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    broker = "#!/bin/sh\nmkfifo fifo; echo ready; read x < fifo\n"
    terminal = on_terminal(tmp_path, broker, shell=True)
    terminal.type(f"{shlex.join(FLUX_START)} -s1 &\n")
    terminal.expect("ready")
    terminal.type("stty -echo; echo now $((1+1))\n")
    terminal.expect("now 2")
    changed = terminal.settings()
    terminal.type("echo > fifo; wait; echo ended $((1+1))\n")
    terminal.expect("ended 2")
    assert terminal.settings() == changed
    terminal.type("exit\n")
    terminal.wait()


@pytest.mark.needs("signals of terminals")
def test_terminal_is_left_to_the_shell_after_ctrl_z_and_bg(on_terminal: OpenTerminals, tmp_path: Path) -> None:
    # Unlike with `&`, the session has started in the foreground.
    os.mkfifo(tmp_path / "fifo")
    terminal = on_terminal(tmp_path, "#!/bin/sh\nexec 3<> fifo; echo ready; read x <&3\n", shell=True)
    terminal.type(f"{shlex.join(FLUX_START)} -s1\n")
    terminal.expect("ready")
    front = psutil.Process(only_child(terminal.pid))
    wait_for_witness(psutil.Process(only_child(front.pid)))
    terminal.type("\x1a")
    terminal.expect("Stopped|suspended")
    terminal.type("bg; stty -echo; echo now $((1+1))\n")
    terminal.expect("now 2")
    changed = terminal.settings()
    (tmp_path / "fifo").write_text("\n")
    assert wait_for_end([front], DEADLINE) == []
    assert terminal.settings() == changed
    terminal.type("echo $((6*7)); exit\n")
    terminal.expect("42")
    terminal.wait()

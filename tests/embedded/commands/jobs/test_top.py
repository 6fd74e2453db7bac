"""`flux top` on a pseudo-terminal."""

from __future__ import annotations

import os
import pty
import sys
from pathlib import Path

import pytest

from tests.capabilities import read_terminal
from tests.embedded.commands.jobs.commands import WAIT, Commands
from tests.embedded.commands.jobs.conftest import flux, instance  # noqa: F401, fixtures

pytestmark = pytest.mark.forks


def _run_on_terminal(flux: Commands, words: list[str], shown: bytes, *keys: bytes) -> int:  # noqa: F811
    """Run a command on a terminal; each time that it shows some text, press the next keys. Return the exit code."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.chdir(flux.directory)
        os.execvpe(sys.executable, [*flux.program, *words], {**flux.environ, "TERM": "xterm", "LC_ALL": "C.UTF-8"})
    output, waiting = b"", list(keys)
    ended = os.WEXITED | os.WNOHANG | os.WNOWAIT
    for piece in read_terminal(terminal, lambda: os.waitid(os.P_PID, pid, ended), WAIT):
        output += piece
        if waiting and output.count(shown) > len(keys) - len(waiting):
            os.write(terminal, waiting.pop(0))
    os.close(terminal)
    assert output.count(shown) >= max(len(keys), 1)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@pytest.mark.slow
def test_top(flux: Commands, tmp_path: Path) -> None:  # noqa: F811
    job = flux.id("submit", "-n1", "--job-name=visible", "sleep", "inf")
    flux("job", "wait-event", job, "start")
    assert _run_on_terminal(flux, ["top"], b"visible", b"jkdhlq") == 0
    # Text that is on the terminal already is written again at ^L only.
    assert _run_on_terminal(flux, ["top"], b"visible", b"\x0c", b"q") == 0
    dump = tmp_path / "dump"
    assert _run_on_terminal(flux, ["top", f"--test-exit-dump={dump}"], b"visible") == 0
    lines = dump.read_text().splitlines()
    assert lines[0] == "0 pending"
    assert "1 running" in lines
    assert lines[-1].startswith(f"{job} ")
    assert lines[-1].endswith(" visible")
    flux("cancel", job)
    flux("job", "wait-event", job, "clean")


def test_refusals(flux: Commands) -> None:  # noqa: F811
    assert flux("top").shown == (1, "", "flux-top: stdin is not a terminal\n")
    assert _run_on_terminal(flux, ["top", "-q", "nosuch"], b"flux-top: queue nosuch not configured") == 1

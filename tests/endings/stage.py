"""Play one row: start the launcher, wait for the moment, and cause the ending."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil

from pytest_flux.environment import scratch
from pytest_flux.environment.temporary_rundir import MAX_RUNDIR
from pytest_flux.launcher.signal_pipe import COPY_INTERVAL, STOP_SIGNALS
from tests.conftest import LEFT_OUT
from tests.endings import actor
from tests.endings.rows import KILLS, SIGNALS, Row
from tests.launcher.rundirs import content, fill

DEADLINE = 120.0
MARK = "PYTEST_FLUX_ENDING"
START_TIME = {"embedded": 0.4, "system": 3.0}
"""Roughly how long a start takes, in seconds. Any other value would only move the moment."""

RUNDIRS = {"missing": "run", "existing": "run", "relative": "run", "long": "long" * 30}


class Stage:
    """A launcher in the directory ``work``, with its own TMPDIR and session."""

    def __init__(self, row: Row, engine: str, directory: Path) -> None:
        self.row = row
        self.engine = engine
        self.work = directory / "w"
        self.tmpdir = directory / "t"
        self.work.mkdir()
        self.tmpdir.mkdir()
        self.rundir = self.work / RUNDIRS[row.directory] if row.directory in RUNDIRS else None
        if row.directory == "existing":
            # Just short enough for sockets, so a nested instance has to go elsewhere.
            self.rundir = Path(str(self.rundir).ljust(MAX_RUNDIR, "r"))
        self.users_files = None
        if row.directory in ("existing", "relative", "long"):
            self.rundir.mkdir()
            # In an empty one, the instance takes names that are otherwise the user's, such as ``bin``.
            if row.directory != "relative":
                fill(self.rundir)
            self.users_files = content(self.rundir)
        if engine == "system" and row.moment == "nested" and row.ending not in ("KILL-process", "KILL-supervisor"):
            # flux-core kills a batch job that is slow to stop, and its directories stay
            # (docs/architecture/launcher.rst). So unless we kill it ourselves, the job gets a TMPDIR that we do
            # not check.
            (self.work / "nested").mkdir()
        self.nested_rundirs: list[Path] = []
        self._seen: list[psutil.Process] = []
        self._terminal, device = os.openpty()
        with open(self.work / "output", "wb") as output:
            self.process = subprocess.Popen(
                self._command(),
                cwd=self.work,
                env={**os.environ, "TMPDIR": str(self.tmpdir), MARK: str(directory)},
                stdin=device,
                stdout=output,
                stderr=output,
                start_new_session=True,
                preexec_fn=_log_in,  # noqa: PLW1509 - it takes no lock
            )
        os.close(device)

    def _command(self) -> list[str]:
        row, dump = self.row, str(self.work / "dump.tar")
        rundir = self.rundir and (self.rundir.name if row.directory == "relative" else str(self.rundir))
        # Where the timer is a last resort, it must not expire merely because the machine is busy.
        # But a real rank 0 would give up a job that has lost a node in less than that.
        timeout = 1 if row.ending in KILLS else 20 if row.ending == "TERM-all-but-jobs" else 40
        if row.launcher == "flux-start":
            options = [f"--broker={self.engine}", "-s2", "--test-cores=2", f"--test-exit-timeout={timeout}"]
            options += [f"-Scontent.dump={dump}", *([f"--rundir={rundir}"] if rundir else [])]
            return [sys.executable, "-m", "pytest_flux", *options, sys.executable, "-IS", actor.__file__, row.moment]
        settings = {"broker": self.engine, "size": 2, "exit_timeout": timeout, "rundir": rundir, "timeout": DEADLINE}
        settings |= {"attrs": {"content.dump": dump}, "moment": row.moment}
        # Both of these put a file into the run directory.
        settings |= {"personality": "job"} if row.moment == "starting" else {"cores": 2}
        (self.work / "settings").write_text(json.dumps(settings))
        (self.work / "pytest.ini").write_text("[pytest]\n")
        shutil.copy(actor.__file__, self.work / "test_it.py")
        plugins = [f"-pno:{name}" for name in ("cacheprovider", "xdist", *LEFT_OUT)]
        return [sys.executable, "-m", "pytest", "-q", "--basetemp=base", *plugins, "test_it.py"]

    def play(self) -> int:
        """Return the exit code of the launcher."""
        self._reach_moment()
        self._seen = self._family()
        if self.row.moment == "nested":
            # Once its link is gone, a nested broker's directory looks like any other.
            self.nested_rundirs = [path for path in self.tmpdir.iterdir() if os.path.islink(path / scratch.MARK)]
        self._end()
        if self.row.moment == "stopping" and self.row.ending != "exit-timeout":
            if self.row.ending in SIGNALS:
                # Leave time for a signal that is wrongly passed on. There is no event for its absence.
                time.sleep(4 * COPY_INTERVAL)
            self._tell("released")
        return self.process.wait(DEADLINE)

    def _reach_moment(self) -> None:
        if self.row.moment == "starting":
            self._wait_for(self._supervisor)
            time.sleep(self.row.lateness * START_TIME[self.engine])
            return
        self._wait_for(lambda: self.has("ready"))
        if self.row.moment == "stopping":
            self._tell("exit")
            self._wait_for(lambda: self.has("stopping"))

    def _end(self) -> None:
        ending = self.row.ending
        if ending == "exit":
            self._tell("exit")
        elif ending == "shutdown":
            self._shut_down()
        elif ending == "ctrl-c":
            os.write(self._terminal, b"\x03")
        elif ending == "terminal-closes":
            self._close_terminal()
        elif ending == "INT-and-TERM" and self.row.launcher == "flux-start":
            # Suspend the front, so that it gets both together however busy the machine is. pytest would just die of
            # SIGTERM, so it gets only SIGINT.
            self.process.send_signal(signal.SIGSTOP)
            self._signal(*SIGNALS[ending])
            self.process.terminate()
            self.process.send_signal(signal.SIGCONT)
        elif ending in SIGNALS:
            self._signal(*SIGNALS[ending])
            if ending == "HUP-twice":
                time.sleep(2 * COPY_INTERVAL)
                self.process.send_signal(signal.SIGHUP)
        elif ending == "KILL-process":
            self.process.kill()
        else:
            self._kill()

    def _shut_down(self) -> None:
        self._wait_for(lambda: self.has("ready"))
        environ = json.loads((self.work / "ready").read_text())
        argv = ["flux", "shutdown", "--background", "-y"]
        # The command fails if the instance is already stopping.
        subprocess.run(argv, env=environ, capture_output=True, timeout=DEADLINE, check=self.row.moment != "stopping")
        if self.row.launcher == "pytest":
            self._tell("exit")

    def _signal(self, name: str, target: str) -> None:
        signum = signal.Signals[f"SIG{name}"]
        if target == "group":
            os.killpg(self.process.pid, signum)
            return
        victims = self._seen if target == "all" else self._seen[:1]
        if self.row.ending == "TERM-all-but-jobs":
            victims = [*self._seen[:1], *self._supervisor().children()]
        for process in victims:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(signum)

    def _kill(self) -> None:
        ending = self.row.ending
        supervisor = self._supervisor()
        rank = 0 if ending == "KILL-rank0" else 1
        victim = supervisor if ending == "KILL-supervisor" else self._wait_for(lambda: _broker(supervisor, rank))
        victim.kill()
        # Without rank 1, the instance runs until its command exits or the exit timer expires. A test always goes on.
        if ending != "KILL-rank1":
            self._wait_for(lambda: not _is_alive(supervisor))
        self._tell("exit")

    def _family(self) -> list[psutil.Process]:
        """The launcher and its descendants, parents first."""
        launcher = psutil.Process(self.process.pid)
        return [launcher, *launcher.children(recursive=True)]

    def _supervisor(self) -> psutil.Process | None:
        for process in self._family():
            with suppress(psutil.Error):
                if process.name() == "flux-supervisor":
                    return process
        return None

    def _wait_for[Found](self, find: Callable[[], Found]) -> Found:
        deadline = time.monotonic() + DEADLINE
        while True:
            has_ended = self.process.poll() is not None
            if found := find():
                return found
            assert not has_ended, f"the launcher has exited too early:\n{self.output}"
            assert time.monotonic() < deadline, f"timed out:\n{self.output}"
            time.sleep(0.01)

    def _tell(self, name: str) -> None:
        (self.work / name).touch()

    def has(self, name: str) -> bool:
        """Whether the instance has created this file."""
        return (self.work / name).exists()

    @property
    def output(self) -> str:
        return (self.work / "output").read_text(errors="replace")

    def processes(self) -> list[psutil.Process]:
        """The processes that still run. Those without our environment were seen before the ending."""
        marked = []
        for process in psutil.process_iter():
            with suppress(psutil.Error, OSError):
                if process.environ().get(MARK) == str(self.work.parent):
                    marked.append(process)
        return list(filter(_is_alive, {*self._seen, *marked}))

    def close(self) -> None:
        """Kill whatever a failed row has left."""
        for process in self.processes():
            with suppress(psutil.Error):
                process.kill()
        self.process.wait(DEADLINE)
        self._close_terminal()

    def _close_terminal(self) -> None:
        if self._terminal >= 0:
            os.close(self._terminal)
            self._terminal = -1


def _log_in() -> None:
    """Take the terminal on standard input, and forget the signals that our own caller may ignore."""
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    for signum in STOP_SIGNALS:
        signal.signal(signum, signal.SIG_DFL)


def _broker(supervisor: psutil.Process, rank: int) -> psutil.Process | None:
    for child in supervisor.children():
        with suppress(psutil.Error):
            # A real broker gets its name late, and a forked one has the environment of the supervisor.
            if child.name() == f"flux-broker-{rank}" or child.environ().get("PMI_RANK") == str(rank):
                return child
    return None


def _is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False

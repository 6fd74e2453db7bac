"""A session in the background of a program, such as pytest.

The program holds one end of a pipe, the session's lifeline. When that end is closed, for whatever reason, the whole
session is killed. The session is a child of the fork server (see :mod:`pytest_flux.launcher.forkserver`).
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress

from pytest_flux.launcher import forkserver
from pytest_flux.launcher.directories.rundir import link_target
from pytest_flux.launcher.signal_pipe import OWNER_HAS_DEADLINE
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.system import pipes
from pytest_flux.system.current_process import is_readable
from pytest_flux.system.directories import is_full
from pytest_flux.system.unpatched import _thread, os, signal, time

_KILLED = 128 + signal.SIGKILL
# The time, in seconds, within which a killed session must end. The supervisor gives its brokers less time.
_KILL_LIMIT = 10.0

_ours: weakref.WeakSet[DetachedSession] = weakref.WeakSet()


class DetachedSession:
    """A session in the background. Creating the object starts it.

    Brokers and launcher write to the descriptor ``output``. ``environ`` is the environment of the brokers. The
    session is killed when its lifeline ends: by default a pipe that this process holds, else the descriptor
    ``lifeline``. If that is negative, there is no lifeline, and the session runs until it is stopped. ``rundir`` and
    ``exit_codes``, by rank, are set when the session reports them.
    """

    def __init__(
        self, spec: LaunchSpec, environ: Mapping[str, str], output: int, *, lifeline: int | None = None
    ) -> None:
        self._tmpdir = environ.get("TMPDIR") or "/tmp"
        self.rundir: str | None = None
        # The link to a long rundir is removed with the session, but the user's directory may stay.
        self.link_target: str | None = None
        self.exit_codes: dict[int, int] = {}
        self.exit_code: int | None = None
        self._booted: set[int] = set()
        self._reported_code = _KILLED
        self._problem = ""
        self._unread = b""
        # The handles of brokers poll from any thread.
        self._poll_lock = _thread.RLock()
        self._lifeline = -1
        theirs = lifeline
        if theirs is None:
            theirs, self._lifeline = os.pipe()
        self._status, report = os.pipe()
        try:
            self.pid = forkserver.start(spec, environ, output, report, theirs)
        except BaseException:
            self.release()
            raise
        finally:
            os.close(report)
            if lifeline is None:
                os.close(theirs)
        _ours.add(self)

    def fileno(self) -> int:
        """A descriptor that is readable when :meth:`poll` has a report to read; -1 after the end."""
        return self._status

    def poll(self) -> int | None:
        """Read the reports that have arrived. Return the exit code, or None while the session runs.

        The exit code is 128 + n if signal n stopped the session.
        """
        # A forked child, which has the exit code, must not touch the lock: its holder may be missing there.
        if self.exit_code is None:
            with self._poll_lock:
                while self._status >= 0 and self._read_status(0):
                    pass
        return self.exit_code

    def wait_booted(self, rank: int, timeout: float) -> None:
        """Wait until a rank accepts clients. Raises TimeoutError, or LaunchError if the session ends first."""
        if not self._wait_until(lambda: rank in self._booted, timeout):
            self.check()

    def wait_rundir(self, timeout: float) -> str:
        """Wait until the run directory is known, and return it. Raises the same errors as :meth:`wait_booted`."""
        if not self._wait_until(lambda: self.rundir is not None, timeout):
            self.check()
        assert self.rundir is not None
        return self.rundir

    def wait_ended(self, rank: int, timeout: float) -> None:
        """Wait until a rank, or the session, has ended. Raises TimeoutError."""
        self._wait_until(lambda: rank in self.exit_codes, timeout)

    def _wait_until(self, condition: Callable[[], bool], timeout: float) -> bool:
        """Read reports until the condition holds or the session ends. Return whether the condition holds."""
        deadline = time.monotonic() + timeout
        while self.poll() is None and not condition():
            if not self._read_status(deadline - time.monotonic()) and self._status >= 0:
                raise TimeoutError
        return condition()

    def check(self) -> None:
        """Raise LaunchError if the session has ended before it was running."""
        if self.poll() is not None:
            problem = self._problem or f"the instance exited with code {self.exit_code} during startup"
            if is_full(self._tmpdir):
                # The log may be unable to say so, because it is on the same disk.
                problem += f"; no space is left in {self._tmpdir}: free some, or set TMPDIR to another file system"
            raise LaunchError(problem)

    def terminate(self, *, has_deadline: bool = False) -> None:
        """Begin an orderly shutdown without waiting for it.

        If the caller ``has_deadline``, after which it calls :meth:`kill`, the exit timeout does not apply.
        """
        if has_deadline and self._lifeline >= 0 and self.poll() is None:
            with suppress(BrokenPipeError):
                pipes.write(self._lifeline, OWNER_HAS_DEADLINE)
        self._signal(signal.SIGTERM)

    def _signal(self, signum: int) -> None:
        if self.poll() is None:
            try:
                os.kill(self.pid, signum)
            except ProcessLookupError:
                return

    def wait(self, timeout: float) -> int:
        """Wait until the session has ended, and return the exit code. Raises TimeoutError."""
        self._wait_until(lambda: self.exit_code is not None, timeout)
        assert self.exit_code is not None
        return self.exit_code

    def kill(self) -> int:
        """Kill the whole session immediately, and return the exit code."""
        if self._lifeline < 0:
            self._signal(signal.SIGKILL)
        self._cut_lifeline()
        try:
            return self.wait(_KILL_LIMIT)
        except TimeoutError:
            # We close the pipe, so no report can arrive any more.
            self.exit_code = _KILLED
            return _KILLED
        finally:
            self.release()

    def _cut_lifeline(self) -> None:
        if self._lifeline >= 0:
            os.close(self._lifeline)
            self._lifeline = -1

    def _read_status(self, timeout: float) -> bool:
        """Read the session's reports. Return False if none arrives in time, and after the last one."""
        if not is_readable(self._status, timeout):
            return False
        data = os.read(self._status, 4096)
        *lines, self._unread = (self._unread + data).split(b"\n")
        for line in lines:
            self._take(*os.fsdecode(line).split(" ", 1))
        if not data:
            # The front's last report is the exit code. If it is missing, the front was killed.
            self.exit_code = self._reported_code
            self.release()
        return bool(data)

    def _take(self, what: str, value: str) -> None:
        if what == "rundir":
            self.rundir, self.link_target = value, link_target(value)
            forkserver.remember(value)
        elif what == "booted":
            self._booted.add(int(value))
        elif what == "started":
            # The broker was restarted: forget its old exit code.
            self.exit_codes.pop(int(value), None)
        elif what == "ended":
            rank, code = map(int, value.split())
            self.exit_codes[rank] = code
        elif what == "problem":
            self._problem = value
        elif what == "exit":
            self._reported_code = int(value)

    def release(self) -> None:
        """Close our descriptors, but let the session run.

        Call this in a forked child, because the session belongs to its parent. Also call this in a program that
        starts an instance for other programs.
        """
        self._cut_lifeline()
        if self._status >= 0:
            os.close(self._status)
            self._status = -1


def _close_lifelines() -> None:
    """Close the lifelines in a forked child. Otherwise the child would keep its parent's sessions alive."""
    for session in _ours:
        session.release()
        if session.exit_code is None:
            # Mark the session as ended: a forked child must neither stop it nor wait for it.
            session.exit_code = 0
    _ours.clear()


os.register_at_fork(after_in_child=_close_lifelines)

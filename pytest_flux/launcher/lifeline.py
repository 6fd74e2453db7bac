"""If both front and supervisor are killed, embedded brokers notice it, and clean up.

Only front and supervisor hold the writing end of a pipe, so the pipe ends when both are dead, for whatever reason.
Each broker has the reading end. When the pipe ends, the broker kills its own descendants, removes the run directory
and exits. After the last broker, nothing is left.

If only one of the two is dead, the other one cleans up. It may be suspended (SIGSTOP), so the death of one must
resume the other. If the front dies, the kernel sends SIGCONT to the supervisor, its child (PR_SET_PDEATHSIG). If the
supervisor dies, the kernel sends SIGCONT to the brokers. They have become children of the front, which is a
subreaper, and send SIGCONT to it. PR_SET_PDEATHSIG actually reports the death of the thread that forked. That does no
harm, because SIGCONT has no effect on a process that is running.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn

from pytest_flux.launcher.descendants import kill_descendants, kill_marked
from pytest_flux.launcher.directories.rundir import Rundir, remove_leftovers
from pytest_flux.system.current_process import is_readable
from pytest_flux.system.optional_features import become_subreaper, wake_with_parent
from pytest_flux.system.unpatched import os, signal


class Lifeline:
    """The lifeline of forked brokers: the reading end of the pipe, and the rundir of the session."""

    def __init__(self, descriptor: int, rundir: Rundir) -> None:
        self.descriptor = descriptor
        self.rundir = rundir
        self._front = os.getppid()

    def attach(self) -> None:
        """Prepare a new broker: get SIGCONT if the supervisor dies, and adopt orphaned descendants."""
        wake_with_parent()
        become_subreaper()

    def wake_parent(self, signum: int) -> None:
        """Handle SIGCONT: if the supervisor is dead, resume the front, which may be suspended."""
        parent = os.getppid()
        if parent == self._front:
            os.kill(parent, signum)

    def has_ended(self) -> bool:
        """Whether both front and supervisor are dead."""
        return is_readable(self.descriptor)

    def kill_instance(self, clean_up: Callable[[], None]) -> NoReturn:
        """Kill the rest of the instance, call ``clean_up``, remove the rundir and exit."""
        try:
            kill_descendants()
            kill_marked(self.rundir.path)
            clean_up()
        finally:
            remove_leftovers([self.rundir])
            os._exit(128 + signal.SIGKILL)

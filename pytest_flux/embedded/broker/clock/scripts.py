"""Shell scripts that sleep on the clock, but that no watched process leads to, such as a detached watchdog.

When its ``sleep`` ends, such a script must get to act before time jumps again. It may be a daemon that never waits on
the clock again, so it holds the clock only until it is next blocked, and for a limited time.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from pytest_flux.simtime.activity import WORKING, ProcessWatch
from pytest_flux.system.process_table import name_of, parent_of, read_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_PATIENCE = 5.0
"""Real seconds that the clock waits for scripts."""

_SHELLS = {"sh", "ash", "bash", "csh", "dash", "ksh", "tcsh", "zsh"}


class WokenScripts:
    """``is_watched`` tells whether the clock waits for a process anyway."""

    def __init__(self, reactor: Reactor, is_watched: Callable[[int], bool]) -> None:
        self._reactor = reactor
        self._is_watched = is_watched
        self._pids: set[int] = set()
        self._watch = ProcessWatch()
        self._patience: Timer | None = None

    def __bool__(self) -> bool:
        return bool(self._pids)

    def note_waking(self, sleeper: int) -> None:
        """Called just before the sleep of a process ends."""
        if not self._is_watched(sleeper) and _is_script(parent := parent_of(sleeper)):
            self._pids.add(parent)
            self._patience = self._patience or self._reactor.call_later(_PATIENCE, self._forget)

    def are_working(self, clients: Collection[int]) -> bool:
        """Look at the scripts and their commands. ``clients`` have unanswered requests."""
        if self._pids:
            activity = self._watch.look(self._pids, clients, ())
            if activity.state != WORKING and not activity.is_starting:
                self._forget()
        return bool(self._pids)

    def _forget(self) -> None:
        if self._patience is not None:
            self._patience.cancel()
        self._pids, self._patience = set(), None
        self._reactor.stir()


def _is_script(pid: int) -> bool:
    # On Linux, the process of an executable script has the name of its file.
    program = read_file(pid, "cmdline").partition(b"\0")[0].rpartition(b"/")[2]
    return program.decode(errors="replace") in _SHELLS or name_of(pid) in _SHELLS

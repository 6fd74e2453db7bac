"""Find the temporary statedir of an installed Flux's rank 0, to remove it even if rank 0 is killed.

It is outside of the run directory, and only rank 0 knows its name. We must not change the command line or the
environment of a real broker. So we ask the broker as soon as it accepts clients, about ten milliseconds after it has
created the directory. If rank 0 is killed within these milliseconds, we look for a directory that appeared at that
time, and remove it only if no other process can have created it.

Embedded brokers keep a temporary statedir in the run directory.
"""

from __future__ import annotations

import re
import stat
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.launcher.directories.rundir import Rundir
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.directories import is_local
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    import psutil

    from pytest_flux.launcher.query import BrokerQuery

#: The requests to rank 0. :func:`temporary_statedir` reads the answers.
QUESTIONS: tuple[tuple[str, dict[str, Any]], ...] = (
    ("attr.get", {"name": "statedir"}),
    ("attr.get", {"name": "statedir-cleanup"}),
)

#: The pattern of the names that flux-core generates for directories.
GENERATED_NAME = "flux-[0-9A-Za-z]{6}"

_INTERVAL = 0.01
# The time, in seconds, to wait for the answer of a broker that is about to be killed.
_ANSWER_TIMEOUT = 0.5
# The longest time, in seconds, between the start of a broker and the creation of its temporary directory.
_MAX_CREATION_DELAY = 5.0


class StatedirWatch:
    """Finds the temporary statedir of rank 0, which accepts clients at ``path``.

    Rank 0 may be started several times. ``found`` is called with each of its statedirs.
    """

    def __init__(self, reactor: Reactor, path: str, found: Callable[[Rundir], None]) -> None:
        self._reactor = reactor
        self._path = path
        self._found = found
        self._query: BrokerQuery | None = None
        self._start = 0.0
        self._then: Callable[[], None] | None = None
        self.unknown = False

    def begin(self) -> None:
        """Begin to watch. Call this before rank 0 is started."""
        self._start = time.time()
        self.unknown = True
        self._reactor.call_soon(self._ask)

    def end(self, code: int) -> None:
        """Handle the end of rank 0. ``code`` is its exit code, or a negative signal number."""
        if self.unknown and code < 0:
            remove_untold_statedir(self._start)
        self._mark_known()

    def when_safe_to_kill(self, then: Callable[[], None]) -> None:
        """Call ``then`` as soon as it is safe to kill rank 0: when its statedir is known, or after a short wait.

        There is a wait only in the first moments after the start of rank 0. The reactor must run during the wait.
        """
        if not self.unknown:
            then()
            return
        self._then = then
        self._reactor.call_later(_ANSWER_TIMEOUT, self._continue)

    def close(self) -> None:
        """Cancel the requests."""
        if self._query is not None:
            self._query.cancel()
            self._query = None

    def _ask(self) -> None:
        from pytest_flux.launcher.query import BrokerQuery

        if self.unknown:
            self._query = BrokerQuery(self._reactor, self._path, QUESTIONS, self._take, interval=_INTERVAL)

    def _take(self, answers: list[dict[str, Any]]) -> None:
        statedir = temporary_statedir(answers)
        if statedir is not None:
            self._found(statedir)
        self._mark_known()

    def _mark_known(self) -> None:
        self.unknown = False
        self.close()
        self._continue()

    def _continue(self) -> None:
        then, self._then = self._then, None
        if then is not None:
            then()


def ask_for_statedir(path: str) -> list[Rundir]:
    """Ask rank 0 for its temporary statedir before we kill this broker. ``path`` is the broker's socket."""
    found: list[Rundir] = []
    reactor = Reactor()
    watch = StatedirWatch(reactor, path, found.append)
    watch.begin()
    watch.when_safe_to_kill(reactor.stop)
    reactor.run()
    watch.close()
    reactor.close()
    return found


def temporary_statedir(answers: list[dict[str, Any]]) -> Rundir | None:
    """The directory that a broker will remove at its end, according to its answers to QUESTIONS; or None."""
    if len(answers) != len(QUESTIONS) or answers[1].get("value") != "1":
        return None
    path = str(answers[0].get("value"))
    try:
        status = os.lstat(path)
    except OSError:
        return None
    return Rundir(path, True, os.path.realpath(path), (status.st_dev, status.st_ino))


def remove_untold_statedir(since: float) -> None:
    """Remove the statedir of a rank 0 that was killed before it could tell us the name.

    ``since`` is the time at which rank 0 was started, in seconds since 1970. The statedir is an empty directory of
    our user with the right place, name, mode and age. It is removed only if no running process can have created it.
    Such a process would belong to our user, have the same age, and have "flux" in its command line.
    """
    place = os.environ.get("TMPDIR", "/var/tmp")
    candidates = _candidates(place, since)
    # Our broker has made at most one directory, and we cannot see the processes of other hosts.
    if len(candidates) == 1 and is_local(place) and not _others(since - _MAX_CREATION_DELAY):
        try:
            os.rmdir(candidates[0])
        except OSError:
            return


def _candidates(place: str, since: float) -> list[str]:
    found = []
    try:
        for name in filter(re.compile(GENERATED_NAME).fullmatch, os.listdir(place)):
            path = f"{place}/{name}"
            status = os.lstat(path)
            made_by_us = status.st_uid == os.getuid() and status.st_mode == stat.S_IFDIR | 0o700
            if made_by_us and status.st_ctime >= since and not os.listdir(path):
                found.append(path)
    except OSError:
        return []
    return found


def _others(since: float) -> list[psutil.Process]:
    """Processes of our user that were started after ``since``, and belong to Flux but not to this session."""
    import psutil

    from pytest_flux.system.process_table import ancestors_of, descendants, start_time

    related = {os.getpid(), *descendants(), *ancestors_of(os.getpid())}
    found = []
    for process in psutil.process_iter():
        try:
            is_old = (start_time(process.pid) or 0.0) < since
            if process.pid in related or is_old or process.uids().real != os.getuid():
                continue
            if any("flux" in word for word in (process.name(), *process.cmdline())):
                found.append(process)
        except psutil.Error:
            continue
    return found

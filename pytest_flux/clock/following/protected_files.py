"""The files that virtual time must not make a program delete: those that predate the test, outside its directories.

All files age with the clock, because an input must stay older than its outputs (``file_times.py``). But after a jump
of a week, a script that removes old files would then remove the user's newest ones. So ``find`` judges their ages by
real time (``clock/commands/find.py``), and Python cannot remove them after it has seen such an age
(``removal_guard.py``).

The test's process records when the test started, and which directories are its own. Without that record, as under
``flux-start``, the start of the instance counts.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress

from pytest_flux import sandbox
from pytest_flux.environment import following
from pytest_flux.sandbox.policy import is_within_any
from pytest_flux.system.unpatched import open, os


def record_test(directory: str, start: int, own: Iterable[str], private: Iterable[str]) -> None:
    """Record that a test has started at ``start``, on the clock whose processes join at ``directory``.

    The directories in ``private`` belong to the test only inside its sandbox, where they replace the real ones.
    """
    record = {
        "start": start,
        "own": [os.path.realpath(each) for each in own],
        "private": [os.path.realpath(each) for each in private],
    }
    # Tests that break the instance or fill its disk must still be able to run.
    with suppress(OSError), open(following.record_of_test(directory), "w") as file:
        file.write(json.dumps(record))


class ProtectedFiles:
    """Reads that record. ``instance_start`` is a real time in nanoseconds, as is ``start``."""

    def __init__(self, directory: str, instance_start: int) -> None:
        try:
            with open(following.record_of_test(directory)) as file:
                record = json.loads(file.read())
        except (OSError, ValueError):
            record = {"start": instance_start, "own": [], "private": []}
        self.start: int = record["start"]
        self._own: list[str] = record["own"]
        if sandbox.is_inside():
            self._own += record["private"]

    def is_own(self, path: str) -> bool:
        """Whether ``path`` lies in a directory of the test, without following a link at its end."""
        if os.path.islink(path):
            path = os.path.dirname(path)
        real = os.path.realpath(path)
        return is_within_any(real, self._own)

"""Find out which methods and properties of an instance the user's code has used."""

from __future__ import annotations

import math
import re
import sys
from collections import Counter
from traceback import walk_stack
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_LISTS_JOBS = re.compile(r"\bflux +(jobs|job +(last|list|stats)|pgrep|pstree)\b")
_IGNORES_JOBS = re.compile(
    r"flux +(getattr|lsattr|setattr|config|module|overlay|queue|resource|uptime)( [^;&|`$\n]*)?"
)


def used_member() -> str:
    """In a function that the library has called, the method or property that the test has used.

    The result is empty if the plugin is the user, because it uses all instances for reports.
    """
    member = ""
    for frame, _ in walk_stack(sys._getframe(2)):
        module = str(frame.f_globals.get("__name__"))
        if module.startswith("pytest_flux.plugin."):
            return ""
        if not module.startswith("pytest_flux."):
            break
        member = frame.f_code.co_name
    return member


class _Recorder:
    """Counts the uses of one instance, for any number of :class:`MemberUses`."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def __call__(self, command: object = None) -> None:
        if member := used_member():
            self.counts[member] += 1
            if command is not None:
                self._count_command(command)

    def _count_command(self, command: object) -> None:
        text = " ".join(map(str, command if isinstance(command, (list, tuple)) else [command]))
        if _LISTS_JOBS.search(text):
            self.counts["jobs"] += 1
        elif not _IGNORES_JOBS.fullmatch(text):
            self.counts["env"] += 1


class MemberUses:
    """The uses of an instance from now on.

    ``run("flux jobs")`` also counts as a use of ``jobs``. A command that may touch jobs counts as one of ``env``.
    """

    def __init__(self, instance: FluxInstance) -> None:
        if not isinstance(instance._on_use, _Recorder):
            instance._on_use = _Recorder()
        self._counts = instance._on_use.counts
        self._earlier = self._counts.copy()

    def members(self) -> set[str]:
        """The names of the members that have been used. A call that starts another instance is no use."""
        return set(self._counts.copy() - self._earlier) - {"__call__"}


def highest_jobid(instance: FluxInstance) -> float:
    """Infinite if it is unknown."""
    lifecycle = instance.lifecycle
    return lifecycle.run.highest_jobid() if lifecycle.is_running and lifecycle.may_respond else math.inf

"""Find the scripts that use bash's timers, such as ``$SECONDS``, where these do not follow a virtual clock.

``embedded/libexec/seconds.bash`` replaces the timers if it can. Any other script measures a step of hours as no time.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.clock.following.file_times import FileTimes
from pytest_flux.environment import following
from pytest_flux.instance.history.scripts.outline import Command, Outline
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails
    from pytest_flux.instance.history.scripts.records import Timers

_REPLACED = ("SECONDS", "EPOCHSECONDS")
_FRACTIONAL = "EPOCHREALTIME"
_SECOND = 10**9

_QUOTED = re.compile(r"""(\\.|"(?:\\.|[^"\\])*")|'[^']*'""", re.DOTALL)
_ARITHMETIC = re.compile(r"\(\(.*\)\)|^let .*|^\[\[ .*")
_ASSIGNMENT = re.compile(r"(?:^|[ (])(\w+)(?:\+?=| [-+]?= )(?!=)")
_COMPARISON = re.compile(
    r"^(?:\[\[?|test) .* (?:-(?:eq|ne|[gl][et])|[<>]|[=!]?=) |\(\([^)]*(?:[<>]|[=!]=)|^\(\(.*[<>]"
)


class RealTimer(NamedTuple):
    """A ``variable`` of a ``script`` that shows real time for a ``reason``, and any ``comparison`` with it."""

    script: str
    variable: str
    reason: str
    comparison: str


def find_real_timers(record: Timers) -> Iterator[RealTimer]:
    """Yield the timers that a script uses, and that were not replaced."""
    reasons = {_FRACTIONAL: "only whole seconds can be replaced"}
    if record.obstacle:
        reasons |= dict.fromkeys(_REPLACED, record.obstacle)
    text = f"{record.text}\n{record.libraries}"
    for variable, reason in reasons.items():
        commands = Outline(text).commands if variable in text else []
        if any(_reads(each, {variable}) for each in commands) and not _is_own_variable(variable, commands):
            yield RealTimer(record.path, variable, reason, _find_comparison(variable, commands))


class Jumps:
    """The jumps of the virtual clock, if any, of the instance in ``rundir``."""

    def __init__(self, rundir: str) -> None:
        self._times = FileTimes(following.directory_of(f"{rundir}/clock"))
        self._times.refresh()

    def has_skipped_part_of(self, job: JobDetails) -> bool:
        """Whether the clock has skipped a second or more while a job was running."""
        current = job._current()
        if current.t_run is None:
            return False
        # Event logs round their timestamps.
        start, end = current.t_run - 0.001, current.t_cleanup or job._now()
        return self._times.skipped(round(start * _SECOND), round(end * _SECOND), time.time_ns()) >= _SECOND


def _reads(command: Command, variables: set[str]) -> bool:
    text = _QUOTED.sub(lambda match: match[1] or "", command.text)
    names = re.findall(r"(?<!\\)\$\{?(\w+)", text) + re.findall(r"\w+", " ".join(_ARITHMETIC.findall(text)))
    return not variables.isdisjoint(names)


def _is_own_variable(variable: str, commands: list[Command]) -> bool:
    """Whether the script computes the value itself, as for hours, minutes and seconds. A timer is reset to 0."""
    return any(re.match(rf"{variable}=(?!0$)", word) for each in commands for word in each.words)


def _find_comparison(variable: str, commands: list[Command]) -> str:
    """The first command that compares the variable, or a value that is computed from it; empty if there is none."""
    derived, size = {variable}, 0
    while size < len(derived):
        size = len(derived)
        for each in commands:
            if each.name not in ("echo", "printf") and _reads(each, derived):
                derived.update(_ASSIGNMENT.findall(each.text))
    return next((each.text for each in commands if _COMPARISON.search(each.text) and _reads(each, derived)), "")

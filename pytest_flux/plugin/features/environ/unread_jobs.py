"""Fail a test whose plain commands submit jobs to a new instance, while it reads the jobs of the one it has left.

Such a test has taken ``flux_instance(size=4)`` for a setting, and an assertion on an empty list of jobs or
rejections would pass.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.instance.settings import describe
from pytest_flux.plugin.instances.member_kinds import CONNECTING, LISTING, WITH_JOBS
from pytest_flux.plugin.instances.member_uses import MemberUses, highest_jobid
from pytest_flux.plugin.session.current import current_item
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.verdict.phase import Phase

_REMEDY = (
    "read them from the result of the call that starts the instance; to configure the fixture itself, use "
    "@pytest.mark.flux(...); to stay in the earlier instance, start the new one inside its environ()"
)


def _count_rejections(instance: FluxInstance) -> int:
    """Zero if they are not recorded."""
    with suppress(OSError):
        return len(instance.lifecycle.history.rejections() or ())
    return 0


class _Move:
    """A test has gone from the running instances ``left`` to ``instance``."""

    def __init__(self, instance: FluxInstance, left: list[FluxInstance]) -> None:
        self.instance = instance
        self.run = instance.lifecycle.run
        self._uses = MemberUses(instance)
        self._uses_of_left = [MemberUses(each) for each in left]
        self._highest = highest_jobid(instance)
        self._rejections = _count_rejections(instance)
        self.revealed_by: set[str] = set()
        """The members of ``instance`` that would show what plain commands have submitted."""

    def _is_read(self) -> bool:
        return not self._uses.members().isdisjoint(WITH_JOBS | CONNECTING)

    def look_for_jobs(self) -> None:
        """Ask the instance while it still runs."""
        if self.revealed_by == LISTING or self._is_read():
            return
        if self._highest < highest_jobid(self.instance) < math.inf:
            self.revealed_by |= LISTING
        elif self._rejections < _count_rejections(self.instance):
            self.revealed_by.add("rejections")

    def is_mistake(self) -> bool:
        """Whether the test has read only the jobs or rejections of an instance that it had left."""
        return not self._is_read() and any(uses.members() & self.revealed_by for uses in self._uses_of_left)

    def is_continued_by(self, other: FluxInstance) -> bool:
        """Whether another instance has the jobs too, because it starts from their state directory."""
        saved, theirs = self.instance.settings.statedir, (other.settings.statedir, other.settings.recovery)
        paths = [os.path.realpath(path) for path in theirs if isinstance(path, (str, os.PathLike))]
        return saved is not None and other is not self.instance and os.path.realpath(saved) in paths


_MOVES = pytest.StashKey[list[_Move]]()


def note_move(config: pytest.Config, instance: FluxInstance, entered: Iterable[FluxInstance]) -> None:
    """Record that the test has entered an instance that it has started. It was in ``entered`` before."""
    item = current_item(config)
    assert item is not None
    moves = item.stash.setdefault(_MOVES, [])
    moves[:] = [move for move in moves if not move.is_continued_by(instance)]
    left = [each for each in dict.fromkeys(entered) if each is not instance and each.is_running]
    # A `with` block enters an instance that the test has just started.
    if left and not (moves and moves[-1].instance is instance and moves[-1].run is instance.lifecycle.run):
        moves.append(_Move(instance, left))


def pytest_flux_before_orderly_stop(config: pytest.Config, instance: FluxInstance) -> None:
    """The test may read the wrong jobs after the end of a ``with`` block."""
    if (item := current_item(config)) is not None and (moves := item.stash.get(_MOVES, None)):
        for move in moves:
            if move.instance is instance:
                move.look_for_jobs()
        moves[:] = [move for move in moves if move.revealed_by or move.instance is not instance]


def pytest_flux_before_kill(item: pytest.Item, instance: FluxInstance) -> None:
    """Or after a crash."""
    pytest_flux_before_orderly_stop(item.config, instance)


def pytest_flux_add_facts(phase: Phase) -> None:
    """Judge the test after its call, and again after its teardown, in which a fixture may check the jobs."""
    moves = phase.item.stash.get(_MOVES, [])
    if not moves or not (phase.is_test_call or phase.failed or phase.when == "teardown"):
        return
    for move in moves[:]:
        if phase.when != "teardown":
            move.look_for_jobs()
        if move.is_mistake():
            moves.remove(move)
            subject = "jobs" if "jobs" in move.revealed_by else "rejections"
            fact = (
                f"plain commands have submitted jobs to the instance that was started last "
                f"({describe(move.instance.settings)}), but the test reads only the {subject} of an earlier one"
            )
            findings.report(findings.Finding("unread-jobs", fact, _REMEDY))
    if phase.when == "teardown":
        moves.clear()

"""Decide which finding may give advice. A test may have planned any failure, so an event alone earns none."""

from __future__ import annotations

from pytest_flux.findings import Finding
from pytest_flux.findings.text import arrange, is_notice

_EXPLAINED = ("missing-program", "shell-error", "step-failed")
"""These keep the text of ``check()``, which says why a command could not run, not why the test failed."""


def advise(found: list[Finding], job: int | None, *, is_waiting: bool) -> list[Finding]:
    """Keep every fact, and blame at most one. ``job`` is the job that the exception or the wait is about, if any.

    A wait points to the first obstacle that still lasts, unless that belongs to another job than the awaited one.
    """
    causes = [each for each in arrange(found) if not (each.is_guess or is_notice(each))]
    if is_waiting:
        suspects = [each for each in causes if not each.when and (job is None or each.job in (None, job))]
    else:
        suspects = [each for each in causes if job is not None and each.job == job]
    found = [each._replace(is_blamed=True) if each in suspects[:1] else each for each in found]
    return [
        each if each.is_blamed or is_notice(each) or each.code in _EXPLAINED else each._replace(remedy="")
        for each in found
    ]

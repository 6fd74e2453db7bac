"""pytest's side of ``cluster=``: skip tests whose tasks real brokers cannot run."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from pytest_flux.plugin.reports.engines import USE_EMBEDDED, skip_message

if TYPE_CHECKING:
    import pytest

    from pytest_flux.instance.settings import Settings

_NO_BROKER = re.compile(r"job-exception: id=\S+ node failure on \S+ \(rank (\d+)\)")
"""What flux-core logs when a job needs a shell on a rank that has no broker. Embedded brokers never log it."""


def has_lost_tasks(log: str, size: int) -> bool:
    """Whether the ``log`` of ``size`` real brokers shows a job with real tasks on fake nodes."""
    return any(int(rank) >= size for rank in _NO_BROKER.findall(log))


def skip_if_tasks_could_not_run(item: pytest.Item, report: pytest.TestReport, log: str, settings: Settings) -> None:
    """Turn the report into a skip if the test has asked for real brokers, and they could not run its tasks.

    A test that passed is skipped as well: it may have expected the job to fail, but not for this reason. With
    ``broker="auto"``, ``fallback/`` replaces the run. Where it cannot, a failure stays a failure.
    """
    may_skip = report.passed or (report.failed and settings.broker != "auto")
    if may_skip and has_lost_tasks(log, settings.size):
        reason = "real brokers run only mock jobs on the fake nodes of a cluster; real tasks need broker='embedded'"
        report.outcome = "skipped"
        report.longrepr = (str(item.path), (item.location[1] or 0) + 1, skip_message(reason, USE_EMBEDDED))

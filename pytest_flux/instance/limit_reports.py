"""Find the jobs that a limit of the embedded broker has ended (``embedded/broker/exec/limit_report.py``)."""

from __future__ import annotations

import re

from pytest_flux.protocol.limits import JOB_ENDED_BY_LIMIT


def describe_limits(log: str) -> str:
    """Describe the jobs that a limit has ended, according to an instance's ``log``; empty if there are none."""
    first, *others = re.findall(f"{re.escape(JOB_ENDED_BY_LIMIT)}.*", log) or [""]
    return f"{first} (and {len(others)} more like it)" if others else str(first)

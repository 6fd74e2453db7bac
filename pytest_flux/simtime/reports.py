"""Tell the user about a jump that may have changed the result of a test.

Rank 0 writes its reports to the log of the instance, where the plugin finds them. They name no process ids, so that
a hundred jobs with the same problem give one line.
"""

from __future__ import annotations

import re
import sys

from pytest_flux import findings
from pytest_flux.simtime.holds import Hold

SECTION = "missed_waits"
"""The section of pytest's summary."""

JUMPED = "pytest-flux: the clock jumped "
"""Starts a report for the summary."""

EXPIRED = "pytest-flux: virtual time ended "
"""Starts a report that only matters if the test fails."""


def find_reports(log: str, start: str = JUMPED) -> list[str]:
    """The different reports of one kind in the log of an instance."""
    found = (line[line.index(start) :] for line in log.splitlines() if start in line)
    return list(dict.fromkeys(each.removeprefix("pytest-flux: ") for each in found))


def report_jump(hold: Hold) -> None:
    """Report a jump over a hold that has its description."""
    report(f"{JUMPED}while " + re.sub(r"^process \d+", "a process", str(hold)))


def report(text: str) -> None:
    """List a report with the current test. Outside pytest, as in a broker, write it to stderr."""
    if not findings.report(findings.Finding("clock-jumped", text.removeprefix("pytest-flux: "))):
        print(text, file=sys.stderr, flush=True)

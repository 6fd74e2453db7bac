"""Tell the user about a jump that may have changed the result of a test."""

from __future__ import annotations

import re
import sys

from pytest_flux import findings
from pytest_flux.clock.holds import Hold

STRETCH_HIDES = "can hide that a tool gives up after a number of polls or retries"

STRETCHED = findings.Finding(
    "waits-stretched",
    "follow(stretch=...) has lengthened waits, so loops polled less often than they would on a cluster",
    f"that {STRETCH_HIDES}, so test such limits without stretch",
)


def report_jump(hold: Hold) -> None:
    """Report a jump over a hold that has its description."""
    # Without the process id, a hundred jobs with the same problem give one finding.
    owner = re.sub(r"^process \d+", "a process", hold.owner)
    report(findings.Finding("clock-jumped", f"the clock jumped while {owner} {hold.reason}", hold.remedy))


def report(finding: findings.Finding) -> None:
    """Report a finding. Outside pytest, as in a broker, also write it to stderr."""
    if not findings.report(finding):
        print(f"pytest-flux: {finding}", file=sys.stderr, flush=True)

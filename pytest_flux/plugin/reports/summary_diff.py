"""Explain a failed comparison between the summary of some jobs and a snapshot."""

from __future__ import annotations

import sys


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    """Return the lines of a diff, or None if the comparison involves no summary."""
    # If the module has not been imported, no summary exists.
    module = sys.modules.get("pytest_flux.instance.history.summary")
    if op == "==" and module is not None:
        for actual, expected in ((left, right), (right, left)):
            if isinstance(actual, module.Summary) and isinstance(expected, str):
                return ["the jobs match the snapshot (- snapshot, + actual)", *actual.difference(expected)]
    return None

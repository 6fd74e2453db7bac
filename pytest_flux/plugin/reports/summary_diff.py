"""Explain a failed comparison between the summary of some jobs and a snapshot."""

from __future__ import annotations

from pytest_flux.instance.history.summary import Summary


def explain(operator: str, left: object, right: object) -> list[str] | None:
    """Return the lines for ``pytest_assertrepr_compare``, or None if the comparison involves no summary."""
    if operator == "==":
        for actual, expected in ((left, right), (right, left)):
            if isinstance(actual, Summary) and isinstance(expected, str):
                return ["the jobs match the snapshot (- snapshot, + actual)", *actual.difference(expected)]
    return None

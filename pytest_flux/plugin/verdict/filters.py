"""Apply ``--flux-findings`` and the marker's ``findings=``, which ignore a code or make it an error."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import pytest

from pytest_flux.findings.codes import CAUSE, CODES, COVERED_BY_BARE_ERROR, ERROR, NOTICE
from pytest_flux.plugin.settings import markers, options

IGNORE = "ignore"


def kinds_of(config: pytest.Config, item: pytest.Item | None = None) -> dict[str, str]:
    """The kind of each code, or IGNORE, in this run or for one test. Raises UsageError for an invalid option."""
    filters = options.value_of(config, "findings")
    if item is not None:
        # An invalid marker fails the test's setup, and the report of that failure needs the filters too.
        with suppress(pytest.UsageError):
            filters = markers.value_for(item, "findings")
    kinds = {name: code.kind for name, code in CODES.items()}
    for text in filters:
        action, _, name = text.partition(":")
        codes = [name] if name else _covered_by(action)
        for each in codes:
            kinds[each] = CODES[each].kind if action == "default" else action
    return kinds


def _covered_by(action: str) -> Iterable[str]:
    """The codes to which a filter without a code applies."""
    notices = CODES.keys() & COVERED_BY_BARE_ERROR if action == ERROR else CODES
    return [name for name in notices if CODES[name].kind == NOTICE]


def forbids_a_cause(config: pytest.Config, item: pytest.Item | None = None) -> bool:
    """Whether a filter makes a cause an error, so that passing tests must be searched too."""
    return any(kind == ERROR and CODES[name].kind == CAUSE for name, kind in kinds_of(config, item).items())

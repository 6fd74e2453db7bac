"""Apply ``--flux-findings`` and the marker's ``findings=``, which ignore a code or make it an error."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import zip_longest

import pytest

from pytest_flux.findings.codes import CAUSE, CODES, COVERED_BY_BARE_ERROR, ERROR, NOTICE, OF_CALLS, RETIRED
from pytest_flux.plugin.settings import markers, options
from pytest_flux.settings.table import OPTIONS

IGNORE = "ignore"
_OF_ANY_TEST = pytest.StashKey[frozenset[str]]()


def kinds_of(config: pytest.Config, item: pytest.Item | None = None) -> dict[str, str]:
    """The kind of each code, or IGNORE, in this run or for one test. Raises UsageError for an invalid option."""
    kinds = {name: code.kind for name, code in CODES.items()}
    for text in _filters(config, item):
        action = text.partition(":")[0]
        for each in _covered_by(text):
            kinds[each] = CODES[each].kind if action == "default" else action
    return kinds


def source_of(code: str, item: pytest.Item) -> str:
    """Name the place of the filter that decides a code for a test."""
    config, setting = item.config, OPTIONS["findings"]
    preset = f"flux_preset = {options.value_of(config, 'preset')}"
    names = {"preset": preset, "ini": setting.key, "command line": setting.option}
    sources = [names[source] for line, source in options.entries(config, setting) for _ in setting.kind.parse(line)]
    # The filters of markers follow those of the run.
    pairs = zip_longest(_filters(config, item), sources, fillvalue="findings= in the flux marker")
    return [source for text, source in pairs if code in _covered_by(text)][-1]


def _filters(config: pytest.Config, item: pytest.Item | None) -> tuple[str, ...]:
    filters: tuple[str, ...] = options.value_of(config, "findings")
    if item is not None:
        # An invalid marker fails the test's setup, and the report of that failure needs the filters too.
        with suppress(pytest.UsageError):
            filters = markers.value_for(item, "findings")
    return filters


def _covered_by(text: str) -> Iterable[str]:
    """The codes to which a filter applies."""
    action, _, code = text.partition(":")
    if code in RETIRED:
        return []
    if code:
        return [code]
    notices = CODES.keys() & COVERED_BY_BARE_ERROR if action == ERROR else CODES
    return [name for name in notices if CODES[name].kind == NOTICE]


def errors_of(item: pytest.Item) -> frozenset[str]:
    """The codes that fail a test."""
    return frozenset(code for code, kind in kinds_of(item.config, item).items() if kind == ERROR)


def has_a_cause(codes: Iterable[str]) -> bool:
    """Whether one of the codes is a cause that needs a search. If it is an error, passing tests are searched too."""
    return any(CODES[code].kind == CAUSE and code not in OF_CALLS for code in codes)


def set_by_markers(item: pytest.Item) -> frozenset[str]:
    """The codes to which a filter in one of the test's markers applies."""
    of_run = _filters(item.config, None)
    return frozenset(code for text in _filters(item.config, item)[len(of_run) :] for code in _covered_by(text))


def _has_marker(item: pytest.Item) -> bool:
    """Whether a marker gives a test filters of its own."""
    return any("findings" in marker.kwargs for marker in item.iter_markers("flux"))


def errors_of_any_test(session: pytest.Session) -> frozenset[str]:
    """The codes that fail at least one test of the run. Without them, no evidence is needed for later tests."""
    if _OF_ANY_TEST not in session.stash:
        codes = {code for code, kind in kinds_of(session.config).items() if kind == ERROR}
        for item in session.items:
            if _has_marker(item):
                codes |= errors_of(item)
        session.stash[_OF_ANY_TEST] = frozenset(codes)
    return session.stash[_OF_ANY_TEST]

"""Apply ``--flux-findings`` and the marker's ``findings=``, which ignore a code or make it an error."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import zip_longest

import pytest

from pytest_flux.findings import Finding
from pytest_flux.findings.codes import CAUSE, CODES, ERROR, MISTAKE, NOTICE, OF_CALLS
from pytest_flux.instance.setting_table.table import OPTIONS
from pytest_flux.plugin.settings import markers, options

IGNORE = "ignore"
_OF_ANY_TEST = pytest.StashKey[frozenset[str]]()


def kinds_of(config: pytest.Config, item: pytest.Item | None = None, *, of_guesses: bool = False) -> dict[str, str]:
    """The kind of each code, or IGNORE, in this run or for one test. Raises UsageError for an invalid option."""
    defaults = _defaults(of_guesses=of_guesses)
    kinds = dict(defaults)
    for text in _filters(config, item):
        action = text.partition(":")[0]
        for each in _covered_by(text, defaults):
            kinds[each] = defaults[each] if action == "default" else action
    return kinds


def judge(config: pytest.Config, item: pytest.Item | None) -> Callable[[Finding], str]:
    """Return a function that gives the kind of a finding, or IGNORE."""
    of_facts, of_guesses = kinds_of(config, item), kinds_of(config, item, of_guesses=True)
    return lambda finding: (of_guesses if finding.is_guess else of_facts)[finding.code]


def _defaults(*, of_guesses: bool = False) -> dict[str, str]:
    """The kind of each code without any filter."""
    return {name: NOTICE if of_guesses and code.kind == MISTAKE else code.kind for name, code in CODES.items()}


def source_of(finding: Finding, item: pytest.Item) -> str:
    """Name the place of the filter that has made a finding an error; empty if it needs no filter."""
    defaults = _defaults(of_guesses=finding.is_guess)
    if defaults[finding.code] in (ERROR, MISTAKE):
        return ""
    setting = OPTIONS["findings"]
    names = {
        "preset": f"flux_preset = {options.value_of(item.config, 'preset')}",
        "ini": setting.key,
        "command line": setting.option,
        "marker": "findings= in the flux marker",
    }
    return names[_last_source(finding.code, item, defaults)]


def _last_source(code: str, item: pytest.Item, defaults: dict[str, str]) -> str:
    """The source of the last filter that applies to a code."""
    config, setting = item.config, OPTIONS["findings"]
    sources = [source for line, source in options.entries(config, setting) for _ in setting.kind.parse(line)]
    # The filters of markers follow those of the run.
    pairs = zip_longest(_filters(config, item), sources, fillvalue="marker")
    return [source for text, source in pairs if code in _covered_by(text, defaults)][-1]


def _filters(config: pytest.Config, item: pytest.Item | None) -> tuple[str, ...]:
    filters: tuple[str, ...] = options.value_of(config, "findings")
    if item is not None:
        # An invalid marker fails the test's setup, and the report of that failure needs the filters too.
        with suppress(pytest.UsageError):
            filters = markers.value_for(item, "findings")
    return filters


def _covered_by(text: str, defaults: dict[str, str]) -> Iterable[str]:
    """The codes to which a filter applies."""
    code = text.partition(":")[2]
    if code:
        return [code]
    return [name for name, kind in defaults.items() if kind == NOTICE]


def errors_of(item: pytest.Item) -> frozenset[str]:
    """The errors for which the user has asked us to check a test. Missing evidence for one fails the test too."""
    codes = {code for code, kind in kinds_of(item.config, item).items() if kind == ERROR}
    # We look for mistakes in any case. The preset names some, but a test may still kill or restart its instance.
    mistakes = [code for code in codes if CODES[code].kind == MISTAKE]
    return frozenset(codes - {code for code in mistakes if _last_source(code, item, _defaults()) == "preset"})


def has_a_cause(codes: Iterable[str]) -> bool:
    """Whether one of the codes is a cause that needs a search. If it is an error, passing tests are searched too."""
    return any(CODES[code].kind == CAUSE and code not in OF_CALLS for code in codes)


def set_by_markers(item: pytest.Item) -> frozenset[str]:
    """The codes to which a filter in one of the test's markers applies."""
    of_run = _filters(item.config, None)
    of_markers = _filters(item.config, item)[len(of_run) :]
    return frozenset(code for text in of_markers for code in _covered_by(text, _defaults()))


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

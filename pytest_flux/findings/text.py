"""Order findings, and turn them into text for each place that shows them."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby

from pytest_flux.findings import Finding
from pytest_flux.findings.codes import CODES, ERROR, LIKELY_REMEDY, NOTICE

_MOST_OF_A_CODE = 5
_MOST_IN_A_SECTION = 20
_MOST_TESTS = 5
"""Without ``-v``, the summary lists a finding for this many tests. One environment variable may affect thousands."""


def is_notice(finding: Finding) -> bool:
    """Whether a finding makes no claim to explain a failure."""
    return CODES[finding.code].kind == NOTICE


def arrange(findings: Iterable[Finding]) -> list[Finding]:
    """Put the observed causes first, in the order in which they happened, then notices.

    Guessed causes are left out if a cause is known. Our own limits precede the failures that they have caused.
    """
    codes = list(CODES)

    def order(each: Finding) -> tuple[bool, bool, float, int]:
        # Conditions that still last have no time, and follow the table.
        return (
            is_notice(each),
            CODES[each.code].kind != ERROR,
            each.when or math.inf,
            0 if each.when else codes.index(each.code),
        )

    found = sorted({(each.code, each.fact): each for each in findings}.values(), key=order)
    is_known = any(not (each.is_guess or is_notice(each)) for each in found)
    return [each for each in found if is_notice(each) or not (is_known and each.is_guess)]


def line(finding: Finding) -> str:
    """A finding with its code, for a list that has no title for each code."""
    return f"[{_label(finding)}] {finding}"


def lines(findings: list[Finding]) -> list[str]:
    """The :func:`line` of the first few findings of each code."""
    counts: Counter[str] = Counter()
    shown = []
    for each in findings:
        counts[each.code] += 1
        if counts[each.code] <= _MOST_OF_A_CODE:
            shown.append(line(each))
    more = {code: count - _MOST_OF_A_CODE for code, count in counts.items() if count > _MOST_OF_A_CODE}
    return shown + [f"[{code}] and {count} more" for code, count in more.items()]


def report_sections(findings: list[Finding]) -> Iterator[tuple[str, str]]:
    """The titles and texts of the sections for the report of a failed test."""
    by_title: dict[str, list[Finding]] = {}
    for each in findings:
        title = CODES[each.code].title
        title += f" ({each.instance})" if each.instance and title != LIKELY_REMEDY else ""
        by_title.setdefault(title, []).append(each)
    for title, group in by_title.items():
        more = [f"and {len(group) - _MOST_IN_A_SECTION} more"] if group[_MOST_IN_A_SECTION:] else []
        texts = (
            lines(group) if title == LIKELY_REMEDY else [*map(str, group[:_MOST_IN_A_SECTION]), *more, _codes(group)]
        )
        yield f"flux: {title}", "\n".join(texts)


def summary_sections(findings: list[Finding], *, is_verbose: bool) -> Iterator[tuple[str, list[str]]]:
    """The titles and lines of the sections of the terminal summary, given the findings of all tests."""
    notices = [each for each in findings if is_notice(each)]
    for title in dict.fromkeys(code.title for code in CODES.values()):
        if group := [each for each in notices if CODES[each.code].title == title]:
            yield f"flux: {title}", [*_by_text(group, None if is_verbose else _MOST_TESTS), _codes(group)]
    causes = groupby((each for each in findings if not is_notice(each)), lambda each: each.test)
    if texts := [f"{test}: {text}" for test, of_test in causes for text in lines(list(of_test))]:
        yield "flux: findings of failed or stuck tests", texts


def _by_text(findings: list[Finding], most: int | None) -> Iterator[str]:
    """Group equal findings, and name at most ``most`` tests for each."""
    tests: dict[tuple[str, str], dict[str, None]] = {}
    for each in findings:
        tests.setdefault((each.code, str(each)), {})[each.test] = None
    for (code, text), nodeids in tests.items():
        names = list(nodeids)
        if code == "site-setting" and len(names) > 1:
            # It concerns the site's files, not the tests.
            names = [f"{len(names)} tests"]
        elif most is not None and len(names) > most:
            names[most:] = [f"{len(names) - most} more (-v lists them)"]
        yield from (f"{name}: {text}" for name in names)


def _label(finding: Finding) -> str:
    return finding.code + ", a guess" * finding.is_guess


def _codes(findings: list[Finding]) -> str:
    return " ".join(f"[{label}]" for label in dict.fromkeys(map(_label, findings)))

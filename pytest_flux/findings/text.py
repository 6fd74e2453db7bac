"""Order findings, and turn them into text for each place that shows them."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator

from pytest_flux.findings import Finding
from pytest_flux.findings.codes import CODES, ERROR, MISTAKE, NOTICE, OBSERVED, OF_CALLS

_FIRST_OF_A_CODE = 2
_LATEST_CALLS = 4
_MOST_LINES_OF_A_FACT = 7
_MOST_LINES_OF_A_NOTICE = 12
_MOST_TESTS = 5
"""Without ``-v``, the summary lists a finding for this many tests. One environment variable may affect thousands."""


def is_notice(finding: Finding) -> bool:
    """Whether a finding makes no claim to explain a failure."""
    return CODES[finding.code].kind in (NOTICE, MISTAKE)


def arrange(findings: Iterable[Finding]) -> list[Finding]:
    """Return each fact once: events in the order in which they happened, then lasting conditions, then notices.

    Our own limits precede the failures that they have caused.
    """
    codes = list(CODES)

    def order(each: Finding) -> tuple[bool, bool, float, bool, bool, int]:
        # Conditions that still last have no time, and follow the table.
        return (
            is_notice(each),
            CODES[each.code].kind != ERROR,
            each.when or math.inf,
            each.is_guess,
            # A stopped clock that nothing waits for is only the background of the other facts.
            each.is_guess and each.code == "clock-stopped",
            0 if each.when else codes.index(each.code),
        )

    arranged: list[Finding] = []
    for first, *others in _group(sorted(findings, key=order), lambda each: each.fact).values():
        by_instance = {first.instance: first}
        # Jobs of different instances may have the same id. A finding without an instance may repeat any other.
        for each in others:
            if first.instance and each.instance:
                by_instance.setdefault(each.instance, each)
        arranged += by_instance.values()
    return arranged


def shorten(text: str, most: int = 30, *, is_verbose: bool) -> str:
    """Leave out the middle of a text that has more than ``most`` lines. Errors tend to be near the end."""
    parts = text.split("\n")
    if not is_verbose and len(parts) > most:
        first = most // 3
        last = most - first - 1
        parts[first:-last] = [f"[... {len(parts) - first - last} lines; -v shows them]"]
    return "\n".join(parts)


def line(finding: Finding, *, is_verbose: bool = True) -> str:
    """A finding with its code, for a list that has no title for each code. Further lines are indented."""
    text = shorten(finding.fact, _MOST_LINES_OF_A_FACT, is_verbose=is_verbose)
    if finding.instance:
        text = f"{finding.instance}: {text}"
    if finding.remedy:
        text += f"\nlikely remedy: {finding.remedy}" if finding.is_blamed else f"; {finding.remedy}"
    return f"[{_label(finding)}] {text}".replace("\n", "\n    ")


def lines(findings: list[Finding], *, is_verbose: bool = True) -> list[str]:
    """The :func:`line` of each finding. Unless ``is_verbose``, a code gets only a few, and a count of the rest."""
    totals = Counter(each.code for each in findings)
    counts: Counter[str] = Counter()
    omitted: Counter[str] = Counter()
    shown = []
    for each in findings:
        counts[each.code] += 1
        if is_verbose or each.is_blamed or _is_in_short_list(each.code, counts[each.code], totals[each.code]):
            shown.append(line(each, is_verbose=is_verbose))
        else:
            omitted[each.code] += 1
        if counts[each.code] == totals[each.code] and omitted[each.code]:
            shown.append(f"[{each.code}] and {omitted[each.code]} more (-v lists them)")
    return shown


def _is_in_short_list(code: str, number: int, total: int) -> bool:
    if code in OF_CALLS:
        # The first error often causes the others, but a tool may also start with harmless probes.
        return number == 1 or number > total - _LATEST_CALLS
    # In a chain of jobs, the first failures may be planned, and the last one has ended it.
    return number <= _FIRST_OF_A_CODE or number == total


def report_sections(
    findings: list[Finding], *, is_verbose: bool, to_try: Container[str] = ()
) -> Iterator[tuple[str, list[str]]]:
    """The titles and lines of the sections about a failed or stuck test. Titles suggest the options ``to_try``."""
    for title, group in _group(findings, lambda each: CODES[each.code].title).items():
        yield _with_option(title, group, to_try), lines(group, is_verbose=is_verbose)


def summary_sections(
    findings: list[Finding], *, is_verbose: bool, has_reports: bool, to_try: Container[str] = ()
) -> Iterator[tuple[str, list[str]]]:
    """The titles and lines of the terminal summary. If the output ``has_reports``, those have shown the causes."""
    by_code = _group(findings, lambda each: each.code)
    for group in (by_code[code] for code in CODES if code in by_code):
        if group[0].code == "waits-stretched":
            yield CODES[group[0].code].title, [*_once(group, is_verbose=is_verbose), _codes(group)]
        elif group[0].code == "rejections-not-recorded":
            yield CODES[group[0].code].title, [f"{group[0].test}: {group[0]}", _codes(group)]
        elif is_notice(group[0]):
            text = "\n".join(_by_text(group, None if is_verbose else _MOST_TESTS))
            text = shorten(text, _MOST_LINES_OF_A_NOTICE, is_verbose=is_verbose)
            yield _with_option(CODES[group[0].code].title, findings, to_try), [text, _codes(group)]
        else:
            texts = [f"{each.test}: {line(each)}" for each in group] if is_verbose else [_count(group, has_reports)]
            yield f"{OBSERVED} in failed or stuck tests", texts


def _with_option(title: str, findings: list[Finding], to_try: Container[str]) -> str:
    """Add an option to a title, if it is worth trying for one of the findings under that title."""
    for each in findings:
        code = CODES[each.code]
        if code.title == title and code.option in to_try:
            return f"{title} (try {code.option})"
    return title


def _count(group: list[Finding], has_reports: bool) -> str:
    """One entry for all findings of a code."""
    first, count = group[0], len({each.test for each in group})
    tests = first.test if count == 1 else f"{count} tests (-v lists them), such as {first.test}"
    return f"[{first.code}] {tests}" if has_reports else f"{tests}: {line(first, is_verbose=False)}"


def _once(group: list[Finding], *, is_verbose: bool) -> list[str]:
    """The lines for a notice that has the same text in every test, and may concern a whole suite."""
    tests = list(dict.fromkeys(each.test for each in group))
    if len(tests) == 1:
        return [f"1 test ({tests[0]}): {group[0]}"]
    if is_verbose:
        return [f"{len(tests)} tests: {group[0]}", *(f"  {test}" for test in tests)]
    return [f"{len(tests)} tests (-v lists them): {group[0]}"]


def _group(findings: list[Finding], key: Callable[[Finding], str]) -> dict[str, list[Finding]]:
    groups: dict[str, list[Finding]] = {}
    for each in findings:
        groups.setdefault(key(each), []).append(each)
    return groups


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
    return f"{finding.code}, uncertain" if finding.is_guess and is_notice(finding) else finding.code


def _codes(findings: list[Finding]) -> str:
    return " ".join(f"[{label}]" for label in dict.fromkeys(map(_label, findings)))

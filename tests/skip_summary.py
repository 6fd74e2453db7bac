"""A pytest plugin that summarizes the skipped tests in a few lines. With ``-rs``, pytest prints hundreds."""

from collections import Counter

SHOWN = 6


def pytest_terminal_summary(terminalreporter):
    skipped = terminalreporter.stats.get("skipped")
    if not skipped or terminalreporter.hasopt("s"):
        return
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ").partition("\n")[0] for report in skipped)
    terminalreporter.section("skipped tests (-rs lists them)")
    for reason, count in reasons.most_common(SHOWN):
        terminalreporter.line(f"{count:5} {reason}")
    if others := sum(count for _, count in reasons.most_common()[SHOWN:]):
        terminalreporter.line(f"{others:5} for other reasons")

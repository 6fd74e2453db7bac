"""Count what the Flux tests of a run ran on, so that a run that tested nothing does not look like a success."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, NoReturn

import pytest

from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings import options

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

USE_EMBEDDED = "use --flux-broker=embedded, or broker='embedded' in the marker"

_remedies: dict[str, str] = {}
"""The remedy for each of our skips. A report keeps only the message, and pytest repeats those of wide fixtures."""

_OF_START = pytest.StashKey[set[str]]()
"""The kinds of brokers that ``pytest_flux.start()`` has started since the last report."""


def skip(reason: str, remedy: str) -> NoReturn:
    """Skip the current test, and count it in the summary."""
    __tracebackhide__ = True
    skip_message(reason, remedy)
    pytest.skip(reason)


def skip_message(reason: str, remedy: str) -> str:
    """Return the message for the report of a skipped test that the summary counts."""
    _remedies[f"Skipped: {reason}"] = remedy
    return f"Skipped: {reason}"


def watch_starts(config: pytest.Config) -> None:
    """Let the instances of ``pytest_flux.start()`` count for ``--flux-require``, too."""
    from pytest_flux.instance import lifecycle, standalone

    def note(started: lifecycle.Lifecycle) -> None:
        if isinstance(started, standalone.StandaloneLifecycle):
            config.stash.setdefault(_OF_START, set()).add(str(started.engine()))

    # A conftest may have started one when it was imported.
    for started in standalone.list_running():
        note(started)
    lifecycle.observers.append(note)
    config.add_cleanup(lambda: lifecycle.observers.remove(note))


def record(item: pytest.Item, report: pytest.TestReport, instances: list[FluxInstance]) -> None:
    """Note in the report of a Flux test which brokers it ran on, or how to get it to run."""
    skipped = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
    remedy = _remedies.get(skipped)
    if started := item.config.stash.get(_OF_START, None):
        vars(report).update(flux_engines=sorted(started), flux_has_start=True, has_flux_entries=True)
        started.clear()
    if instances or remedy or _is_flux_test(item):
        kinds = [_kind(instance) for instance in instances] if report.when == "call" and not skipped else []
        vars(report).setdefault("flux_engines", []).extend(kinds)
        vars(report).update(flux_remedy=remedy, has_flux_entries=True)


def _is_flux_test(item: pytest.Item) -> bool:
    modules = (str(getattr(each.func, "__module__", "")) for each in pytest_private.fixture_definitions(item))
    return item.get_closest_marker("flux") is not None or any(name.startswith("pytest_flux.") for name in modules)


def _kind(instance: FluxInstance) -> str:
    from pytest_flux.pedantic.reporter import ask

    # The engine of an attached instance is unknown, but only embedded brokers answer this request.
    return instance.lifecycle.engine() or ("system" if ask(instance.uri, "") is None else "embedded")


class Tally:
    """A plugin that prints the counts, and enforces ``--flux-require``. Reports may come from other processes."""

    def __init__(self) -> None:
        self._kinds: dict[str, set[str]] = {}
        self._remedies: dict[str, str] = {}
        self._is_unmet = self._has_start = False

    def collect(self, report: pytest.TestReport) -> None:
        """Count a report."""
        if hasattr(report, "flux_engines"):
            self._kinds.setdefault(report.nodeid, set()).update(report.flux_engines)
        self._has_start |= hasattr(report, "flux_has_start")
        if remedy := getattr(report, "flux_remedy", None):
            self._remedies[report.nodeid] = remedy

    def _count(self, kind: str) -> int:
        return sum(kind in kinds for kinds in self._kinds.values())

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fail a run that requires a real Flux and has not used it."""
        config = session.config
        if hasattr(config, "workerinput") or config.getoption("setuponly", False) or session.exitstatus:
            return
        if config.option.flux_verify is not None:
            # plugin/features/verify.py enforces a stricter rule.
            return
        if options.value_of(config, "require") and self._kinds and not self._count("system"):
            self._is_unmet = True
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any, config: pytest.Config) -> None:  # noqa: ANN401
        """Print the counts, unless all tests ran on the broker that the header names."""
        from pytest_flux.plugin.reports.header import is_system_default

        real, embedded = self._count("system"), self._count("embedded")
        if embedded and (real or is_system_default(config)):
            terminalreporter.line(f"flux: {_tests(embedded)} ran on the embedded broker, {real} on flux-core")
        if self._remedies:
            ways = (f"to run {count}, {remedy}" for remedy, count in Counter(self._remedies.values()).most_common())
            text = f"flux: {_tests(len(self._remedies))} skipped (-rs shows why): {'; '.join(ways)}"
            terminalreporter.line(text, yellow=True)
        if self._is_unmet:
            text = f"flux: --flux-require=system failed: 0 of {_tests(len(self._kinds))} reached a real Flux"
            terminalreporter.line(f"{text}; --flux-verify checks the tests that need the embedded broker", red=True)
            if self._has_start:
                text = "pytest_flux.start() ignores pytest's options: pass it broker=, or use --flux-environ=session"
                terminalreporter.line(f"flux: {text}", red=True)


def _tests(count: int) -> str:
    return f"{count} test{'s' * (count != 1)}"

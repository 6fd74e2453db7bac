"""Count what the Flux tests of a run ran on, so that a run that tested nothing does not look like a success."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.reports import header, summary
from pytest_flux.plugin.session import definitions, pytest_private, skips
from pytest_flux.plugin.settings import options

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.verdict.evidence import Evidence
    from pytest_flux.plugin.verdict.phase import Phase

_OF_START = pytest.StashKey[set[str]]()
"""The kinds of brokers that ``pytest_flux.start()`` has started since the last report."""
_IS_UNMET = pytest.StashKey[bool]()


def pytest_flux_configure(config: pytest.Config) -> None:
    """Let the instances of ``pytest_flux.start()`` count for ``--flux-require``, too."""
    if not options.value_of(config, "require"):
        return
    from pytest_flux.instance import standalone

    config.stash.setdefault(_OF_START, set())
    # A conftest may have started one when it was imported.
    for lifecycle in standalone.list_running():
        pytest_flux_history_started(config, lifecycle)


def pytest_flux_history_started(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """Note the broker of an instance of ``pytest_flux.start()``, if those count."""
    if _OF_START in config.stash:
        from pytest_flux.instance.standalone import StandaloneLifecycle

        if isinstance(lifecycle, StandaloneLifecycle):
            config.stash[_OF_START].add(str(lifecycle.engine()))


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """Note in the report of a Flux test which brokers it ran on, or how to get it to run."""
    item = phase.item
    if started := item.config.stash.get(_OF_START, None):
        evidence.attach("flux_engines", sorted(started))
        evidence.attach("flux_has_start", True)
        started.clear()
    skipped = str(phase.error) if isinstance(phase.error, pytest.skip.Exception) else phase.obstacle or None
    if remedy := skips.remedies.get(skipped or ""):
        evidence.attach("flux_remedy", remedy)
    # A test with instances of its own has not run on the one that encloses the session.
    used = used_instances.held_by(item, with_enclosing=False) or used_instances.held_by(item)
    if used or remedy or _is_flux_test(item):
        has_run = phase.when == "call" and skipped is None
        evidence.attach("flux_engines", [_kind(pooled.instance) for pooled in used] if has_run else [])


def _is_flux_test(item: pytest.Item) -> bool:
    return item.get_closest_marker("flux") is not None or definitions.has_flux_fixture(item)


def _kind(instance: FluxInstance) -> str:
    from pytest_flux.embedded.pedantic.reporter import ask

    # The engine of an attached instance is unknown, but only embedded brokers answer this request.
    return instance.lifecycle.engine() or ("system" if ask(instance.uri, "") is None else "embedded")


def _count(config: pytest.Config, kind: str | None = None) -> int:
    """The number of Flux tests, or of those that ran on one kind of broker."""
    return len(
        {nodeid for nodeid, kinds in summary.attached(config, "flux_engines") if kind is None or kind in kinds}
    )


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fail a run that requires a real Flux and has not used it. ``--flux-verify`` has a stricter rule."""
    config = session.config
    if hasattr(config, "workerinput") or config.getoption("setuponly", False) or pytest_private.exit_status(session):
        return
    is_required = options.value_of(config, "require") and config.option.flux_verify is None
    if is_required and _count(config) and not _count(config, "system"):
        config.stash[_IS_UNMET] = True
        pytest_private.set_exit_status(session, pytest.ExitCode.TESTS_FAILED)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print the counts, unless all tests ran on the broker that the header names."""
    real, embedded = _count(config, "system"), _count(config, "embedded")
    if embedded and (real or header.is_system_default(config)):
        terminalreporter.line(f"flux: {_tests(embedded)} ran on the embedded broker, {real} on flux-core")
    if remedies := dict(summary.attached(config, "flux_remedy")):
        ways = (f"to run {count}, {remedy}" for remedy, count in Counter(remedies.values()).most_common())
        terminalreporter.line(
            f"flux: {_tests(len(remedies))} skipped (-rs shows why): {'; '.join(ways)}", yellow=True
        )
    if _IS_UNMET in config.stash:
        text = f"flux: --flux-require=system failed: 0 of {_tests(_count(config))} reached a real Flux"
        terminalreporter.line(f"{text}; --flux-verify checks the tests that need the embedded broker", red=True)
        if summary.attached(config, "flux_has_start"):
            text = "pytest_flux.start() ignores pytest's options: pass it broker="
            if options.value_of(config, "environ") != "session":
                text += ", or use --flux-environ=session"
            terminalreporter.line(f"flux: {text}", red=True)


def _tests(count: int) -> str:
    return "1 test" if count == 1 else f"{count} tests"

"""Read the option, collect the submissions of each test, and print the summary."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Generator
from contextlib import ExitStack
from functools import partial
from itertools import pairwise

import pytest

from pytest_flux.client import Flux, waiting
from pytest_flux.clock.following.collector import paused_collector
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.verify.judge import Judge
from pytest_flux.plugin.features.verify.plugins import find_submission_plugins
from pytest_flux.plugin.features.verify.service import Result, Service
from pytest_flux.plugin.features.verify.site import Site, ask_site, find_drift
from pytest_flux.plugin.features.verify.submissions import Recorder
from pytest_flux.plugin.features.verify.verifier import Verifier
from pytest_flux.plugin.instances.broker_choice import preferring_embedded
from pytest_flux.plugin.reports import summary
from pytest_flux.plugin.session import pytest_private, users_flux
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.timeout_pause import paused_timeout
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.plugin.verdict.evidence import Evidence
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.protocol.job_request import counted

_OPTION = "--flux-verify"
_INSTALLED = "system"
"""The value of the option without a URI."""
_LEAST_TIMEOUT = 60.0
"""A suite may have a short ``--flux-timeout`` that only embedded brokers can meet."""


@pytest.hookimpl(wrapper=True)
def pytest_flux_before_conftests(config: pytest.Config, args: list[str]) -> Generator[None, object, object]:
    """Apply the option to an instance that starts before the conftests."""
    _keep_paths(config, args)
    # Only embedded brokers record their submissions.
    with preferring_embedded(config):
        return (yield)


def pytest_flux_admits_guests(config: pytest.Config) -> bool:
    """The user is a guest at the site that a URI names."""
    # pytest fills in config.option only after it has imported the conftests.
    parsed = (config.option, pytest_private.early_options(config))
    return any("://" in (getattr(each, "flux_verify", None) or "") for each in parsed)


def _keep_paths(early_config: pytest.Config, args: list[str]) -> None:
    """Keep argparse from taking the path in ``--flux-verify tests/`` for the URI."""
    for index, (word, following) in enumerate(pairwise(args)):
        if word == _OPTION and not following.startswith(("-", "local://", "ssh://")):
            args[index] = f"{_OPTION}={_INSTALLED}"
            pytest_private.add_early_path(early_config, following)


def pytest_flux_sessionstart(config: pytest.Config) -> None:
    """Register the plugins for a run with the option. Raises UsageError."""
    if config.option.flux_verify is None:
        return
    if options.value_of(config, "uri") or options.value_of(config, "attach"):
        raise pytest.UsageError(f"{_OPTION} cannot be combined with --flux-uri or --flux-attach")
    settings = resolve_settings.of_run(config)
    if settings.broker == "auto":
        # The header names this broker.
        config.option.flux_broker = "embedded"
    uri = None if config.option.flux_verify == _INSTALLED else config.option.flux_verify
    preference = ExitStack()
    preference.enter_context(preferring_embedded(config))
    config.add_cleanup(preference.close)
    timeout = max(settings.timeout, _LEAST_TIMEOUT)
    make_verifier = partial(_make_verifier, config, uri, outside_blocks(), timeout)
    service = activation.register(config, Service(config, make_verifier))
    activation.register(config, Collection(service, wants_models=uri is not None))
    if service.verifier is not None:
        activation.register(config, Totals(config, service.verifier))


def _make_verifier(config: pytest.Config, uri: str | None, environ: dict[str, str], timeout: float) -> Verifier:
    actual = None
    # Do not leave this to the client, which would take an empty URI for the default instance.
    if uri is not None and not uri.startswith(("local://", "ssh://")):
        raise pytest.UsageError(f"{_OPTION}={uri}: expected no value, or a URI such as local:///run/flux/local")
    broker, name = find_real_flux(environ)
    if uri is not None:
        try:
            with Flux(users_flux.route_to(config, uri), timeout=timeout) as flux:
                actual = ask_site(flux)
        except (OSError, ValueError) as error:
            raise pytest.UsageError(f"{_OPTION}={uri}: cannot read the site: {error}") from None
        name += f" configured as {uri}"
    plugins = find_submission_plugins(broker, environ)
    return Verifier(Judge("embedded", environ, timeout), Judge(broker, environ, timeout), name, actual, plugins)


def find_real_flux(environ: dict[str, str]) -> tuple[str, str]:
    """The broker of the installed Flux, and its name for messages. Raises UsageError."""
    try:
        engine = find_engine("system", environ)
    except LaunchError as error:
        raise pytest.UsageError(f"{_OPTION} needs an installed flux-core; put its `flux` on PATH. {error}") from None
    return engine.broker, f"flux-core {'.'.join(map(str, engine.release(environ)))}"


class Collection:
    """Records the submissions and has them verified, in the process that runs the tests."""

    def __init__(self, service: Service, *, wants_models: bool) -> None:
        self._service = service
        self._result: Result | None = None
        self._wants_models = wants_models
        self._recorder = Recorder()
        self._models: dict[str, str] = {}
        self._has_unrecorded = False

    def pytest_flux_history_started(self, lifecycle: Lifecycle) -> None:
        """Record the submissions to an instance."""
        if lifecycle.engine() != "embedded":
            self._has_unrecorded = True
            return
        self._recorder.watch(lifecycle)
        cluster = lifecycle.settings.cluster
        if self._wants_models and cluster is not None:
            name = ", ".join(map(str, cluster)) if isinstance(cluster, tuple) else str(cluster)
            if lifecycle.settings.conf:
                name += " with conf="
            self._models[name] = json.dumps(ask_site(lifecycle.client))

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Verify what was recorded. The submissions of fixtures wait for the next phase, so that the test runs."""
        self._result = None
        recording = {} if phase.when == "setup" else self._recorder.take()
        if recording and not state_of(phase.item.config).is_hidden:
            # A fixture of the test may still be following a virtual clock, which stands still meanwhile. So no
            # finalizer may run, because it could wait for a thread that sleeps.
            with paused_timeout(phase.item.config), paused_collector, waiting.real_time:
                self._result = self._service.verify(phase.item.nodeid, recording)
            if self._result.failure:
                phase.failures.append(("flux: verification", self._result.failure))

    def pytest_flux_add_evidence(self, evidence: Evidence) -> None:
        """Attach the data for the summary."""
        if self._result is not None:
            evidence.attach("flux_verified", list(self._result))
        if self._has_unrecorded:
            evidence.attach("flux_unrecorded", True)
        evidence.attach("flux_models", *self._models.items())
        self._models, self._has_unrecorded = {}, False

    def pytest_unconfigure(self, config: pytest.Config) -> None:
        """Stop recording."""
        activation.unregister(config, Collection)
        self._recorder.close()


class Totals:
    """Adds up the results in the reports of all processes."""

    def __init__(self, config: pytest.Config, verifier: Verifier) -> None:
        self._config, self._verifier = config, verifier
        self._agreeing: Counter[str] = Counter()
        self._disagreeing = 0
        self._has_compared = self._is_unmet = False
        # For each reason, the test of each request.
        self._unchecked: dict[str, list[str]] = {}

    def pytest_flux_logreport(self, report: pytest.TestReport) -> None:
        """Count the verdicts of a report."""
        for fields in getattr(report, "flux_verified", ()):
            result = Result(*fields)
            if result.agreeing:
                self._agreeing[report.nodeid] += result.agreeing
            self._disagreeing += result.disagreeing
            self._has_compared |= result.has_compared
            for reason in result.unchecked:
                self._unchecked.setdefault(reason, []).append(report.nodeid)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """With ``--flux-require``, fail a run that has verified nothing, even if it has no Flux tests."""
        is_required = options.value_of(session.config, "require") and not session.config.option.collectonly
        if is_required and not self._has_compared and not pytest_private.exit_status(session):
            self._is_unmet = True
            pytest_private.set_exit_status(session, pytest.ExitCode.TESTS_FAILED)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print the counts, the reasons for what was not checked, and the drift."""
        write, count, actual = terminalreporter.line, self._agreeing.total(), self._verifier.actual
        terminalreporter.section("flux: verification")
        requests = f"{counted(count, 'request')} of {counted(len(self._agreeing), 'test')}"
        parts = [f"{requests} {'agrees' if count == 1 else 'agree'} with {self._verifier.name}"]
        if self._disagreeing:
            parts.append(f"{self._disagreeing} {'disagrees' if self._disagreeing == 1 else 'disagree'}")
        write("; ".join([*parts, f"{sum(map(len, self._unchecked.values()))} not checked"]))
        for reason, tests in self._unchecked.items():
            example = tests[0]
            if len(set(tests)) > 1:
                example += ", ..."
            write(f"  {len(tests)} not checked: {reason} ({example})")
        if unrecorded := dict(summary.attached(self._config, "flux_unrecorded")):
            write(f"  not counted: the requests of {counted(len(unrecorded), 'test')} that ran on real brokers")
        if self._is_unmet:
            write("--flux-require=system failed: no request reached the real Flux", red=True)
        for files, model in dict.fromkeys(tuple(each) for _, each in summary.attached(self._config, "flux_models")):
            assert actual is not None
            drift = list(find_drift(Site(*json.loads(model)), actual))
            write(
                "\n  ".join([f"{files} has drifted from the site:", *drift]) if drift else f"{files} matches the site"
            )

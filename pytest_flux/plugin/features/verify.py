"""``--flux-verify``: collect the submissions of each test, and fail the test if a real Flux disagrees.

Submissions travel with the test's reports, and are judged where the reports arrive. With pytest-xdist that is the
controller, so all workers share one real Flux and its verdicts.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Generator, Iterable
from itertools import pairwise
from typing import Any

import pytest

from pytest_flux.client import Flux
from pytest_flux.instance import lifecycle, preparation
from pytest_flux.instance.errors import InstanceError
from pytest_flux.launcher import forkserver
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.plugin.features.timeout_pause import TimeoutPause
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.protocol.job_request import counted
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import os, time
from pytest_flux.verify.judge import Judge
from pytest_flux.verify.plugins import find_submission_plugins
from pytest_flux.verify.site import Site, ask_site, find_drift
from pytest_flux.verify.submissions import Recorder, Recording
from pytest_flux.verify.verdict import Verdict
from pytest_flux.verify.verifier import Verifier

_OPTION = "--flux-verify"
_INSTALLED = "system"
"""The value of the option without a URI."""
_MOST_SHOWN = 10
_PROGRESS_INTERVAL = 5.0
_LEAST_TIMEOUT = 60.0
"""A suite may have a short ``--flux-timeout`` that only embedded brokers can meet."""


def keep_paths(early_config: pytest.Config, args: list[str]) -> None:
    """Keep argparse from taking the path in ``--flux-verify tests/`` for the URI."""
    for index, (word, following) in enumerate(pairwise(args)):
        if word == _OPTION and not following.startswith(("-", "local://", "ssh://")):
            args[index] = f"{_OPTION}={_INSTALLED}"
            # pytest looks for the first conftests in these paths.
            early_config.known_args_namespace.file_or_dir.append(following)


def register(config: pytest.Config) -> None:
    """Register the plugins for a run with the option. Raises UsageError."""
    if options.value_of(config, "uri") or options.value_of(config, "attach"):
        raise pytest.UsageError(f"{_OPTION} cannot be combined with --flux-uri or --flux-attach")
    settings = resolve_settings.of_run(config)
    if settings.broker == "auto":
        # The header names this broker.
        config.option.flux_broker = "embedded"
    uri = None if config.option.flux_verify == _INSTALLED else config.option.flux_verify
    config.pluginmanager.register(Collection(wants_models=uri is not None), "flux-verify-collection")
    if not hasattr(config, "workerinput"):
        verifier = _make_verifier(uri, max(settings.timeout, _LEAST_TIMEOUT))
        config.pluginmanager.register(pause := TimeoutPause(), "flux-verify-timeout")
        config.pluginmanager.register(Verification(config, verifier, pause), "flux-verify")


def _make_verifier(uri: str | None, timeout: float) -> Verifier:
    environ, actual = dict(os.environ), None
    # Do not leave this to the client, which would take an empty URI for the default instance.
    if uri is not None and not uri.startswith(("local://", "ssh://")):
        raise pytest.UsageError(f"{_OPTION}={uri}: expected no value, or a URI such as local:///run/flux/local")
    broker, name = find_real_flux(environ)
    if uri is not None:
        try:
            with Flux(uri, timeout=timeout) as flux:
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
    """Attaches the submissions to the reports, in the process that runs the tests."""

    def __init__(self, *, wants_models: bool) -> None:
        self._wants_models = wants_models
        self._recorder = Recorder()
        self._models: dict[str, str] = {}
        self._has_unrecorded = False
        lifecycle.observers.append(self._watch)
        preparation.prefers_embedded, preparation.site_has_guests = True, wants_models

    def _watch(self, instance: lifecycle.Lifecycle) -> None:
        if instance.engine() != "embedded":
            self._has_unrecorded = True
            return
        self._recorder.watch(instance)
        cluster = instance.settings.cluster
        if self._wants_models and cluster is not None:
            files = ", ".join(map(str, cluster)) if isinstance(cluster, tuple) else str(cluster)
            self._models[files + " with conf=" * bool(instance.settings.conf)] = json.dumps(ask_site(instance.client))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Attach what was recorded. The submissions of fixtures wait for the next report, so that the test runs."""
        report = yield
        if report.when != "setup":
            vars(report)["flux_recording"] = self._recorder.take(), self._models, self._has_unrecorded
            self._models, self._has_unrecorded = {}, False
        return report

    def pytest_unconfigure(self) -> None:
        """Stop recording."""
        lifecycle.observers.remove(self._watch)
        preparation.prefers_embedded = preparation.site_has_guests = False
        self._recorder.close()


class Verification:
    """Judges the submissions in the reports, and prints the summary."""

    def __init__(self, config: pytest.Config, verifier: Verifier, timeout: TimeoutPause) -> None:
        self._config, self._verifier, self._timeout = config, verifier, timeout
        self._agreeing: Counter[str] = Counter()
        self._disagreeing = 0
        self._has_compared = self._is_unmet = False
        # For each reason, the test of each request.
        self._unchecked: dict[str, list[str]] = {}
        self._unrecorded: set[str] = set()
        self._models: dict[tuple[str, str], None] = {}

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> Generator[None, None, None]:
        """Turn a disagreement into a failure before any other plugin sees the report."""
        # Remove the submissions, whose environments must not reach a file of reports.
        recording, models, has_unrecorded = vars(report).pop("flux_recording", ({}, {}, False))
        self._models |= dict.fromkeys(models.items())
        if has_unrecorded:
            self._unrecorded.add(report.nodeid)
        failure = self._verify(report, recording) if recording else ""
        if failure and report.failed:
            report.sections.append(("flux: verification", failure))
        elif failure:
            report.outcome, report.longrepr = "failed", failure
            vars(report).pop("wasxfail", None)
        return (yield)

    def _verify(self, report: pytest.TestReport, recording: Recording) -> str:
        """Count the verdicts, and return the text of the failure, if any."""
        name, total = self._verifier.name, sum(map(len, recording.values()))
        forkserver.keep()
        try:
            # A fixture of the test may still be following a virtual clock.
            with self._timeout.paused(), waiting.real_time:
                verdicts = self._collect(report.nodeid, self._verifier.verify(recording), total)
        except (InstanceError, OSError) as error:
            self._verifier.close()
            self._unchecked.setdefault("the verification failed", []).extend([report.nodeid] * total)
            return f"flux: cannot verify the requests with {name}: {error}"
        self._has_compared |= any(verdict.is_compared for _, verdict in verdicts)
        found: dict[str, list[str]] = {}
        for job, verdict in verdicts:
            if verdict.disagreement:
                found.setdefault(verdict.disagreement, []).append(job)
            elif verdict.unchecked:
                self._unchecked.setdefault(verdict.unchecked, []).append(report.nodeid)
            else:
                self._agreeing[report.nodeid] += 1
        count = sum(map(len, found.values()))
        self._disagreeing += count
        texts = [job + f" and {len(more)} more" * bool(more) + f":\n{text}" for text, (job, *more) in found.items()]
        title = f"flux: {name} disagrees about {counted(count, 'request')}"
        return "\n\n".join([title, *texts[:_MOST_SHOWN]]) if found else ""

    def _collect(self, test: str, verdicts: Iterable[tuple[str, Verdict]], total: int) -> list[tuple[str, Verdict]]:
        """Wait for the verdicts, and show the progress if that takes long."""
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        collected, shown = [], time.monotonic()
        for verdict in verdicts:
            collected.append(verdict)
            if terminal is not None and len(collected) < total and time.monotonic() - shown >= _PROGRESS_INTERVAL:
                terminal.write_line(f"flux: verifying {test}: {len(collected)} of {total} requests")
                terminal.flush()
                shown = time.monotonic()
        return collected

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """With ``--flux-require``, fail a run that has verified nothing, even if it has no Flux tests."""
        is_required = options.value_of(session.config, "require") and not session.config.option.collectonly
        if is_required and not self._has_compared and not session.exitstatus:
            self._is_unmet, session.exitstatus = True, pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:  # noqa: ANN401 - private to pytest before 8
        """Print the counts, the reasons for what was not checked, and the drift."""
        write, count, actual = terminalreporter.line, self._agreeing.total(), self._verifier.actual
        terminalreporter.section("flux: verification")
        requests = f"{counted(count, 'request')} of {counted(len(self._agreeing), 'test')}"
        parts = [f"{requests} {'agrees' if count == 1 else 'agree'} with {self._verifier.name}"]
        if self._disagreeing:
            parts.append(f"{self._disagreeing} {'disagrees' if self._disagreeing == 1 else 'disagree'}")
        write("; ".join([*parts, f"{sum(map(len, self._unchecked.values()))} not checked"]))
        for reason, tests in self._unchecked.items():
            write(f"  {len(tests)} not checked: {reason} ({tests[0]}{', ...' * (len(set(tests)) > 1)})")
        if self._unrecorded:
            write(f"  not counted: the requests of {counted(len(self._unrecorded), 'test')} that ran on real brokers")
        if self._is_unmet:
            write("--flux-require=system failed: no request reached the real Flux", red=True)
        for files, model in self._models:
            assert actual is not None
            drift = list(find_drift(Site(*json.loads(model)), actual))
            write(
                "\n  ".join([f"{files} has drifted from the site:", *drift]) if drift else f"{files} matches the site"
            )

    @pytest.hookimpl(tryfirst=True)
    def pytest_unconfigure(self) -> None:
        """Kill the instances, before their fork server is stopped."""
        self._verifier.close()

"""Report that a test or a teardown runs without what a wide fixture has prepared.

When the pool replaces an instance, it sets up the dependent fixtures again. Their teardown then runs
on the new instance, where a correct clean-up may fail. Other fixtures are not set up again, because that might be
expensive or impossible, so their tests lack the prepared state.

An example is a ``setUpClass`` that submits jobs through FLUX_URI, followed by a test that asks for ``size=4``.

If a command or request fails in a teardown on the new instance, its error is suppressed, and the rest of that
teardown is skipped. A failed ``assert`` or ``Job.check()`` always counts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from traceback import walk_tb

import pytest

from pytest_flux import findings
from pytest_flux.client.job_follow import JobFailed
from pytest_flux.environment import dead_uri
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.job import Job, JobTimeout
from pytest_flux.plugin.features.wide_fixtures import ended_blocks, notices
from pytest_flux.plugin.features.wide_fixtures.commands import Commands
from pytest_flux.plugin.features.wide_fixtures.work import by_fixture
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.system.unpatched import subprocess

__tracebackhide__ = True
_RUNDIRS = pytest.StashKey[list[str]]()
"""The temporary run directories of this run."""


# -- tests


def pytest_flux_add_facts(phase: Phase) -> None:
    """Give the notice to each test that uses such a fixture."""
    if phase.outcome == "skipped" or not (phase.is_test_call or (phase.when == "setup" and phase.failed)):
        return
    for request in by_fixture(phase.item.config):
        if request.fixturename in pytest_private.requested_fixtures(phase.item):
            _report_loss(request)


def _report_loss(request: pytest.FixtureRequest) -> None:
    if reason := next(_lost_instances(request), "") or next(_lost_jobs(request), ""):
        fact = f"the test ran without the state that {notices.describe(request)} has prepared: {reason}"
        findings.report(findings.Finding("fixture-state-lost", fact, "prepare this state for each test"))
    if _has_lost_faults(request):
        fact = f"the faults and conditions of {notices.describe(request)} have ended with an earlier test"
        findings.report(findings.Finding("fixture-faults-ended", fact, "add them for each test"))


def _lost_instances(request: pytest.FixtureRequest) -> Iterator[str]:
    """Yield a reason for each instance that the fixture has prepared, and that tests no longer get."""
    for pooled, work in by_fixture(request.config).get(request, {}).items():
        if not (work.jobs or work.has_changes):
            continue
        if len(pooled.replaced_after) > work.generation:
            yield f"its instance was replaced after {pooled.replaced_after[work.generation]}"
        elif pooled.request is not request and pooled not in run.pool_of(request.config).held:
            yield f"{pooled.fixture!r} no longer provides the same instance"


def _lost_jobs(request: pytest.FixtureRequest) -> Iterator[str]:
    for pooled, work in by_fixture(request.config)[request].items():
        for jobid in sorted(work.jobs & pooled.lost_jobs.keys()):
            yield f"job {pooled.instance.lifecycle.history.f58(jobid)} was {pooled.lost_jobs[jobid]}"


def _has_lost_faults(request: pytest.FixtureRequest) -> bool:
    return any(
        work.plan is not None and work.plan is not pooled.instance.lifecycle.injected.plan
        for pooled, work in by_fixture(request.config)[request].items()
    )


# -- teardowns


def pytest_flux_before_wide_fixture(request: pytest.FixtureRequest) -> None:
    """Guard each finalizer separately, so that the error of one does not decide about those of the others."""
    pytest_private.wrap_finalizers(request, partial(_finalize, request))


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Also guard the fixtures whose setup had started before this plugin was registered."""
    if instance.settings.rundir is None and instance.lifecycle.pid is not None:
        config.stash.setdefault(_RUNDIRS, []).append(instance.rundir)
    for request in state_of(config).requests:
        if request.scope != "function":
            pytest_flux_before_wide_fixture(request)


def _finalize(request: pytest.FixtureRequest, finalizer: Callable[[], object]) -> None:
    is_outside = ended_blocks.is_outside(request)
    commands = Commands(_other_uris(request.config), request.config.stash.get(_RUNDIRS, []), is_outside=is_outside)
    try:
        with ExitStack() as stack:
            if is_outside:
                stack.enter_context(ended_blocks.hiding_users_flux(request))
            if _reason_to_fail(request):
                stack.enter_context(commands.recording())
            finalizer()
    except Exception as error:
        reason = _reason_to_fail(request)
        if not reason or not _is_of_cleanup(error, commands):
            raise
        text = f"{type(error).__name__}: {error}".partition("\n")[0]
        fact = f"an error in the teardown of {notices.describe(request)} was suppressed, because {reason}: {text}"
        findings.report(findings.Finding("fixture-state-lost", fact, "if this error must fail the run, use assert"))


def _reason_to_fail(request: pytest.FixtureRequest) -> str:
    """Why a correct teardown of this fixture may fail; '' if it still has its instances."""
    pool = run.pool_if_any(request.config)
    if pool is not None and pool.replaced is not None:
        return f"its instance was replaced after {pool.replaced.replaced_after[-1]}"
    return next(_lost_instances(request), "")


def _other_uris(config: pytest.Config) -> list[str]:
    """The addresses that any command may inherit, and whose instances are never replaced."""
    pool = run.pool_if_any(config)
    session = [pool.enclosing.instance] if pool is not None and pool.enclosing is not None else []
    state = state_of(config)
    inherited = [state.inherited_uri, state.inherited_system_uri, dead_uri.ISOLATED]
    return [*inherited, *(each.uri for each in session if each.is_running)]


def _is_of_cleanup(error: BaseException, commands: Commands) -> bool:
    """Whether a request or a command that had the instance has failed, and its error hides no failed check."""
    if any(map(_is_of_check, chain_of(error))):
        return False
    if isinstance(error, BaseExceptionGroup):
        return all(_is_of_cleanup(each, commands) for each in error.exceptions)
    # Flux's bindings raise plain built-in errors, so only their origin tells them from those of files.
    modules = [str(frame.f_globals.get("__name__")) for frame, _ in walk_tb(error.__traceback__)]
    is_of_client = any(
        name.partition(".")[0] in ("flux", "pytest_flux") and name != __name__ for name in modules[-1:]
    )
    is_of_request = is_of_client and isinstance(error, (OSError, LookupError))
    is_of_command = isinstance(error, subprocess.SubprocessError) and not commands.had_no_instance(error)
    return is_of_request or is_of_command or commands.lacked_flux(error)


def _is_of_check(error: BaseException) -> bool:
    is_of_job = any(frame.f_code is Job.check.__code__ for frame, _ in walk_tb(error.__traceback__))
    return is_of_job or isinstance(error, (AssertionError, JobFailed, JobTimeout, pytest.fail.Exception))

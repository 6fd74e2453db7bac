"""The evidence that instances give about a failed test: faults, jobs, and logs since the start of the test."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import suppress
from traceback import format_exception_only
from typing import Any

import pytest

from pytest_flux.client.story import ClockDetail, tell
from pytest_flux.clock.errors import was_moving_clock
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.findings.text import shorten
from pytest_flux.instance.attached import AttachedLifecycle
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.job_overview import list_submitted
from pytest_flux.instance.log import LAUNCHER, NORMAL_BOOT, by_writer, without_boots
from pytest_flux.instance.settings import Settings
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.plugin.instances import broker_choice, used_instances
from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.timeout_pause import paused_timeout
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict.collection import is_verbose
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.protocol.escaping import escape
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import ACTIVE, RUNNING
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

__tracebackhide__ = is_plain
_LAST_JOBS = pytest.StashKey["dict[PooledInstance, list[tuple[str, str]]]"]()
_FAILED_BROKER = pytest.StashKey[str]()
_USE_SYSTEM = (
    'chosen because the instance has fake nodes; if the test needs the installed Flux, use broker="system" or '
    "flux_embed_sites = false"
)
_MOST_JOBS, _MOST_JOBS_IF_VERBOSE = 3, 100
_JOB_TIMEOUT = 2.0
_MOST_LOG = 100_000
"""The longest part of a log, in characters, that a report shows."""

# Lines with this text are the launcher's trace of the conversation between brokers and PMI server.
_PMI = "cmd="


def pytest_flux_before_release(item: pytest.Item, pooled: PooledInstance, failed: bool) -> None:
    """Describe the jobs of an instance while it still has them, if the teardown has failed or may still fail."""
    is_asked = failed or pooled.scope != "function" or _is_cleaned_up(item, pooled.name)
    item.stash.setdefault(_LAST_JOBS, {})[pooled] = (
        list(_jobs_if_any(item, pooled, failed=failed)) if is_asked else []
    )


def pytest_flux_before_orderly_stop(
    config: pytest.Config, instance: FluxInstance, error: BaseException | None
) -> None:
    """Describe the jobs of an instance that an exception stops on its way out of a ``with`` block."""
    item = current.current_item(config)
    if item is None or not current.could_fail_test(error) or current.is_teardown(config):
        return
    for pooled in used_instances.held_by(item):
        if pooled.instance is instance:
            with paused_timeout(config):
                sections = list(_jobs_if_any(item, pooled, Phase(item, "call", False, error), failed=True))
            item.stash.setdefault(_LAST_JOBS, {})[pooled] = sections


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """After a restart, a report is about the new run of the instance."""
    if (item := current.current_item(config)) is not None and not current.is_teardown(config):
        last_jobs = item.stash.get(_LAST_JOBS, {})
        for pooled in [pooled for pooled in last_jobs if pooled.instance is instance]:
            del last_jobs[pooled]


def pytest_flux_instance_failed(config: pytest.Config, settings: Settings) -> None:
    """Remember the broker of an instance that has not started, because no test will hold that instance."""
    if (item := current.current_item(config)) is not None:
        item.stash[_FAILED_BROKER] = _describe_broker(settings.broker) + _explain_choice(settings, item)


def _explain_choice(settings: Settings, item: pytest.Item) -> str:
    """The embedded broker's errors cannot say how to get flux-core, because it does not know why it was chosen."""
    return f", {_USE_SYSTEM}" if broker_choice.has_passed_over_flux(settings, item.config, item) else ""


def _is_cleaned_up(item: pytest.Item, name: str) -> bool:
    """Whether a test has fixtures that use the fixture ``name`` and have a teardown."""
    return any(
        name in pytest_private.arguments_of(each)
        and (
            inspect.isgeneratorfunction(pytest_private.function_of(each))
            or "request" in pytest_private.arguments_of(each)
        )
        for each in pytest_private.fixture_definitions(item)
    )


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """Describe each instance in a property of the test, and in the report of a failure."""
    item, verbose = phase.item, is_verbose(phase.item.config)
    if phase.failed and isinstance(phase.error, InstanceError) and _FAILED_BROKER in item.stash:
        evidence.add_section(Position.LOGS, "flux: broker that failed to start", item.stash[_FAILED_BROKER])
    for pooled in used_instances.held_for_report(phase):
        last_jobs = item.stash.get(_LAST_JOBS, {}).pop(pooled, None)
        if phase.is_test_call:
            # JUnit files use the properties of the test's last report, which pytest copies from the test.
            item.user_properties.append((f"flux: {pooled.name}", facts(pooled.instance, failed=phase.failed)))
        if phase.failed:
            jobs = _jobs_if_any(item, pooled, phase, failed=True) if last_jobs is None else last_jobs
            for title, text in (*_faults(pooled), *jobs):
                evidence.add_section(Position.JOBS, title, shorten(text, is_verbose=verbose))
            if not pooled.is_log_shown:
                for title, text in _logs(pooled, item):
                    evidence.add_section(Position.LOGS, title, shorten(text, is_verbose=verbose))


_VERSIONS: dict[str, str] = {}
"""Cached versions of engines, by path: the reports of all tests name them."""


def facts(instance: FluxInstance, *, failed: bool = True) -> str:
    """Describe an instance in one line. If ``failed``, also say whether it is suspended."""
    if not instance.is_running:
        return repr(instance)
    engine = _engine(instance)
    if (failed or engine not in _VERSIONS) and instance.is_suspended:
        return f"{instance!r}, rank 0 is suspended"
    version = _VERSIONS.get(engine) or _ask_version(instance)
    if version is not None:
        _VERSIONS[engine] = version
    return f"{engine} {version or '?'}, size {instance.size}, {instance.uri}"


def _ask_version(instance: FluxInstance) -> str | None:
    asked, lifecycle = {"name": "version"}, instance.lifecycle
    version: str | None = _quietly(lambda: lifecycle.client.rpc("attr.get", asked).get(_JOB_TIMEOUT)["value"], None)
    return version


def _engine(instance: FluxInstance, *, is_brief: bool = False) -> str:
    """The engine that ``auto`` has selected, and the path of its broker. Both are unknown for attached instances."""
    if isinstance(instance.lifecycle, AttachedLifecycle) and not instance.lifecycle.is_ours:
        return "attached"
    broker = instance.settings.broker
    # The test may have changed PATH since the start.
    with suppress(LaunchError):
        broker = instance.lifecycle.engine() or broker if broker == "auto" else broker
    return _describe_broker(broker, is_brief=is_brief)


def _describe_broker(broker: str, *, is_brief: bool = False) -> str:
    """The kind and path of a broker. If it ``is_brief``, the text lacks the path of the only embedded one."""
    try:
        engine = find_engine(broker, outside_blocks(), dry_run=True)
    except LaunchError:
        return broker
    if is_brief and engine.kind == "embedded":
        return engine.kind
    return f"{engine.kind} ({engine.broker})"


def _start_of(item: pytest.Item, pooled: PooledInstance) -> float:
    """The time at which a test began, by the clock of the instance."""
    return state_of(item.config).started if pooled.since is None else pooled.since


def _faults(pooled: PooledInstance) -> Iterator[tuple[str, str]]:
    """Yield a section with the faults that were caused on purpose in an instance, if there were any."""
    if pooled.instance.lifecycle.injected.fault_history:
        from pytest_flux.instance.fault_injection.injector import tell

        yield f"flux: faults ({pooled.name})", tell(pooled.instance.lifecycle.injected.fault_history)


def _jobs_if_any(
    item: pytest.Item, pooled: PooledInstance, phase: Phase | None = None, *, failed: bool
) -> Iterator[tuple[str, str]]:
    """As _jobs, but empty if the instance is not responding.

    With ``failed``, also detect whether another program has suspended rank 0. That takes time.
    """
    instance = pooled.instance
    is_suspended = instance.is_suspended if failed else bool(instance.lifecycle.run.ends.suspended)
    if instance.is_running and not instance.lifecycle.run.dead_brokers() and not is_suspended:
        yield from _quietly(lambda: list(_jobs(item, pooled, phase)), [])


def _logs(pooled: PooledInstance, item: pytest.Item) -> Iterator[tuple[str, str]]:
    """The engine, and the output of brokers and launcher since the test began."""
    instance, name, since, config = pooled.instance, pooled.name, _start_of(item, pooled), item.config
    is_brief = instance.lifecycle.run.has_started and not is_verbose(config)
    reason = "" if "broker" in (pooled.keywords or {}) else _explain_choice(instance.settings, item)
    yield f"flux: broker ({name})", _engine(instance, is_brief=is_brief) + reason
    writers = by_writer(_quietly(lambda: instance.lifecycle.run.log_since(pooled.mark, since), ""))
    trace = [line for line in writers.get(LAUNCHER, []) if _PMI in line]
    for writer, lines in without_boots(writers).items():
        if writer == LAUNCHER:
            lines = [line for line in lines if _PMI not in line]
        if lines not in ([], [NORMAL_BOOT]):
            title = f"log of {writer}" if writer != LAUNCHER else f"output of {writer}"
            yield f"flux: {title} ({name})", _end_of(lines, config)
    if trace:
        yield f"flux: PMI ({name})", _end_of(trace, config)


def _end_of(lines: list[str], config: pytest.Config) -> str:
    """The last lines of a log. A complete log could be so long that it hides the rest of the report."""
    text = "\n".join(lines)
    if len(text) <= _MOST_LOG:
        return text
    last = text[-_MOST_LOG:].partition("\n")[2] or text[-_MOST_LOG:]
    note = f"{len(lines) - last.count(chr(10)) - 1} lines"
    if options.value_of(config, "keep") == "no":
        note += "; --flux-keep=failed keeps them"
    return f"[... {note}]\n{last}"


def _jobs(item: pytest.Item, pooled: PooledInstance, phase: Phase | None) -> Iterator[tuple[str, str]]:
    """A list of the test's jobs, and descriptions of those that have failed or have not ended."""
    instance, name, since = pooled.instance, pooled.name, _start_of(item, pooled)
    most = _MOST_JOBS_IF_VERBOSE if is_verbose(item.config) else _MOST_JOBS
    everybody = instance.lifecycle.history.listed(_JOB_TIMEOUT)
    # Before a teardown, this is called for passing tests too, which should stay fast.
    if (
        phase is not None
        and not phase.interruption
        and (lines := list_submitted(instance, is_verbose=is_verbose(item.config)))
    ):
        yield f"flux: submitted ({name})", "\n".join(lines)
    listed = [job for job in everybody if job.get("userid") not in SIMULATED_USERIDS]
    failed = [job for job in listed if job.get("success") is False and job.get("t_submit", 0.0) >= since]
    active = [job for job in listed if job["state"] & ACTIVE]
    for word, jobs in (("job", failed), ("active job", active)):
        for job in jobs[:most]:
            if story := _untold_story(instance, job, phase):
                yield f"flux: {word} {f58(job['id'])} ({name})", story
        if len(jobs) > most:
            yield f"flux: more ({name})", f"{len(jobs) - most} more {word}s (-v shows up to {_MOST_JOBS_IF_VERBOSE})"
    others = [job["state"] for job in everybody if job.get("userid") in SIMULATED_USERIDS and job["state"] & ACTIVE]
    if others:
        running = sum(bool(state & RUNNING) for state in others)
        yield f"flux: jobs of other users ({name})", f"{running} running, {len(others) - running} waiting"


def _untold_story(instance: FluxInstance, job: dict[str, Any], phase: Phase | None) -> str:
    """The description of a job; empty if the text of the failure contains it."""
    clock: ClockDetail = "all"
    told = ""
    if phase is not None and phase.interruption:
        clock, told = "none", escape(phase.interruption)
    elif phase is not None and phase.error is not None:
        clock = "holds" if was_moving_clock(phase.error) else "all"
        told = "".join(format_exception_only(phase.error))
    story, name = escape(tell(instance.lifecycle.client, job["id"], job, clock=clock)), f"job {f58(job['id'])}"
    is_told = f"{name}: {story.splitlines()[0]}" in told or (name in told and story in told)
    return "" if is_told else story


def _quietly(ask: Any, otherwise: Any) -> Any:  # noqa: ANN401
    """Call ``ask``. If it fails, return ``otherwise``: a report must not fail because an instance does not answer."""
    try:
        return ask()
    except Exception:  # noqa: BLE001 - the instance may fail in any way
        return otherwise

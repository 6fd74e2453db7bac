"""Add information about instances to reports: logs since the start of the test, failed jobs, leaks, late errors."""

from __future__ import annotations

import inspect
from collections import Counter
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux import findings
from pytest_flux.plugin.reports import engines, summary
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.current import is_subtest, is_teardown
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.settings.cluster import skip_if_tasks_could_not_run
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pytest_flux.client.story import ClockDetail
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.pool import Held, Late, Pool

__tracebackhide__ = is_plain
STARTED = pytest.StashKey[float]()
"""When a test began, in seconds since the epoch."""
WAS_MOVING_CLOCK = pytest.StashKey[bool]()
"""Whether the test was moving a virtual clock when it failed."""

_LEAKS = pytest.StashKey[list[str]]()
_ENDED = pytest.StashKey["dict[Held, list[tuple[str, str]]]"]()
_KEPT = pytest.StashKey[set[str]]()
"""Directories of ``--flux-keep=all`` that have already been reported with a passing test."""
_MAX_JOBS = 10
_JOB_PATIENCE = 2.0
_MOST_LOG = 100_000
"""The longest part of a log, in characters, that a report shows."""

# Lines with this text are the launcher's trace of the conversation between brokers and PMI server.
_PMI = "cmd="


def begin_run(item: pytest.Item) -> None:
    """Record that a run of a test begins. Plugins may run a test several times."""
    item.stash[STARTED] = time.time()
    item.stash[_LEAKS] = []
    item.stash[_ENDED] = {}


def add_leaks(item: pytest.Item | None, leaks: list[str], *, strict: bool) -> None:
    """Record what a test has left behind. If ``strict``, fail the test."""
    if item is None or not leaks:
        return
    item.stash[_LEAKS] += leaks
    if strict:
        # Use a single line, because pytest's summary shows only the first one.
        pytest.fail(f"flux: leaked state: {'; '.join(leaks)}", pytrace=False)


def note_end(item: pytest.Item | None, held: Held, *, failed: bool = False) -> None:
    """During teardown, record an instance that ends or is restored, together with the present state of its jobs.

    If the teardown fails, its report shows these data. Set ``failed`` if you already know that the teardown has
    failed: pytest itself reports this only after all fixtures are torn down.
    """
    if item is not None and is_teardown(item.config) and held not in item.stash[_ENDED]:
        is_asked = failed or held.scope != "function" or _is_cleaned_up(item, held.name)
        item.stash[_ENDED][held] = list(_jobs_if_any(item, held, failed=failed)) if is_asked else []


def _is_cleaned_up(item: pytest.Item, name: str) -> bool:
    """Whether a test has fixtures that use the fixture ``name`` and have a teardown."""
    return any(
        name in each.argnames and (inspect.isgeneratorfunction(each.func) or "request" in each.argnames)
        for each in pytest_private.fixture_definitions(item)
    )


def complete(pool: Pool, item: pytest.Item, report: pytest.TestReport) -> None:
    """Add sections to a test's report: faults and jobs before the captured output, everything else after it."""
    stories: list[tuple[str, str]] = []
    logs: list[tuple[str, str]] = []
    if report.when == "teardown" and item.stash.get(_LEAKS, None):
        leaks = item.stash[_LEAKS]
        report.sections.append(("flux: left behind", "\n".join(leaks)))
        for leak, count in Counter(leaks).items():
            findings.report(findings.Finding("leaked-state", leak if count == 1 else f"{leak} ({count} times)"))
    ended = item.stash.get(_ENDED, {}) if report.when == "teardown" and report.failed else {}
    for held in pool.used_by(item):
        if report.when == "call" and held.instance.settings.cluster is not None:
            log = held.instance.lifecycle.log_since(held.mark, _start_of(item, held))
            skip_if_tasks_could_not_run(item, report, log, held.instance.settings)
        if report.when == "call" and not is_subtest(item.config):
            # Add properties to the test, not to this report: JUnit files use the properties of the test's last
            # report, which pytest copies from the test.
            item.user_properties.append((f"flux: {held.name}", facts(held.instance, failed=report.failed)))
        if report.failed:
            held.failed = True
            stories += _faults(held)
            if held not in ended:
                stories += _jobs_if_any(item, held, failed=True)
                logs += _logs(held, _start_of(item, held))
    for held, jobs in ended.items():
        stories += jobs
        logs += _logs(held, _start_of(item, held))
    # A test with instances of its own has not run on the one that encloses the session.
    engines.record(item, report, [held.instance for held in list(pool.of_fixtures(item)) or pool.used_by(item)])
    if stories:
        # For the HTML page, which shows the logs separately.
        vars(report)["flux_stories"] = [title for title, _ in stories]
    report.sections = [*stories, *report.sections, *logs]
    if report.when == "call" and not report.failed and options.value_of(item.config, "keep") == "all":
        # List the kept directories in the summary, because pytest does not show the sections of a passing test.
        summary.add(report, "kept", _newly_kept(pool, item))
    if options.value_of(item.config, "dump") != "no":
        from pytest_flux.plugin.reports import dumping

        dumping.complete(item, report, [(held.name, held.instance) for held in pool.used_by(item)])


def _newly_kept(pool: Pool, item: pytest.Item) -> Iterator[str]:
    """The instances of a test whose directories are kept. An instance of several tests is listed only once."""
    told = item.config.stash.setdefault(_KEPT, set())
    for held in pool.used_by(item):
        directory = held.instance.directory if held.instance.keep else None
        if directory and directory not in told:
            told.add(directory)
            yield f"{held.name}: {directory}"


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
    version: str | None = _quietly(lambda: lifecycle.client.rpc("attr.get", asked).get(_JOB_PATIENCE)["value"], None)
    return version


def _engine(instance: FluxInstance) -> str:
    """The engine that ``auto`` has selected, and the path of its broker. Both are unknown for attached instances."""
    from pytest_flux.instance.attached import AttachedLifecycle
    from pytest_flux.launcher.engine import find_engine
    from pytest_flux.launcher.spec import LaunchError

    if isinstance(instance.lifecycle, AttachedLifecycle) and not instance.lifecycle.is_ours:
        return "attached"
    try:
        # The test may have changed PATH since the start.
        broker = instance.settings.broker
        broker = instance.lifecycle.engine() or broker if broker == "auto" else broker
        engine = find_engine(broker, os.environ, dry_run=True)
    except LaunchError:
        return broker
    return f"{engine.kind} ({engine.broker})"


def _start_of(item: pytest.Item, held: Held) -> float:
    """The time at which a test began, by the clock of the instance."""
    return item.stash.get(STARTED, 0.0) if held.since is None else held.since


def _faults(held: Held) -> Iterator[tuple[str, str]]:
    """Yield a section with the faults that were caused on purpose in an instance, if there were any."""
    if held.instance.lifecycle.fault_history:
        from pytest_flux.fault_injection.injector import tell

        yield f"flux: faults ({held.name})", tell(held.instance.lifecycle.fault_history)


def _jobs_if_any(item: pytest.Item, held: Held, *, failed: bool) -> Iterator[tuple[str, str]]:
    """As _jobs, but empty if the instance is not responding.

    With ``failed``, also detect whether another program has suspended rank 0. That takes time.
    """
    instance = held.instance
    is_suspended = instance.is_suspended if failed else bool(instance.lifecycle.suspended)
    if instance.is_running and not instance.lifecycle.dead_brokers() and not is_suspended:
        clock: ClockDetail = "holds" if item.stash.get(WAS_MOVING_CLOCK, False) else "all"
        yield from _quietly(lambda: list(_jobs(instance, held.name, _start_of(item, held), clock)), [])


def _logs(held: Held, since: float) -> Iterator[tuple[str, str]]:
    """The engine, the output of brokers and launcher since the test began, and the directory in which it is kept."""
    from pytest_flux.instance.log import LAUNCHER, by_writer, without_boots

    instance, name = held.instance, held.name
    yield f"flux: broker ({name})", _engine(instance)
    writers = by_writer(_quietly(lambda: instance.lifecycle.log_since(held.mark, since), ""))
    trace = [line for line in writers.get(LAUNCHER, []) if _PMI in line]
    for writer, lines in without_boots(writers).items():
        lines = [line for line in lines if _PMI not in line] if writer == LAUNCHER else lines
        if lines:
            title = f"log of {writer}" if writer != LAUNCHER else f"output of {writer}"
            yield f"flux: {title} ({name})", _end_of(lines)
    if trace:
        yield f"flux: PMI ({name})", _end_of(trace)
    if instance.keep and instance.directory:
        yield f"flux: kept ({name})", instance.directory


def _end_of(lines: list[str]) -> str:
    """The last lines of a log. A complete log could be so long that it hides the rest of the report."""
    text = "\n".join(lines)
    if len(text) <= _MOST_LOG:
        return text
    last = text[-_MOST_LOG:].partition("\n")[2] or text[-_MOST_LOG:]
    return f"[... {len(lines) - last.count(chr(10)) - 1} lines; --flux-keep=failed keeps them]\n{last}"


def _jobs(instance: FluxInstance, name: str, since: float, clock: ClockDetail) -> Iterator[tuple[str, str]]:
    """Descriptions of the jobs that have failed since the test began, and of those that have not ended."""
    from pytest_flux.client.story import tell
    from pytest_flux.protocol.fluid import f58
    from pytest_flux.protocol.job_state import ACTIVE, RUNNING
    from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

    everybody = instance.lifecycle.history.listed(_JOB_PATIENCE)
    listed = [job for job in everybody if job.get("userid") not in SIMULATED_USERIDS]
    failed = [job for job in listed if job.get("success") is False and job.get("t_submit", 0.0) >= since]
    active = [job for job in listed if job["state"] & ACTIVE]
    for word, jobs in (("job", failed), ("active job", active)):
        for job in jobs[:_MAX_JOBS]:
            story = tell(instance.lifecycle.client, job["id"], job, clock=clock)
            yield f"flux: {word} {f58(job['id'])} ({name})", story
        if len(jobs) > _MAX_JOBS:
            yield f"flux: more ({name})", f"{len(jobs) - _MAX_JOBS} more {word}s"
    others = [job["state"] for job in everybody if job.get("userid") in SIMULATED_USERIDS and job["state"] & ACTIVE]
    if others:
        running = sum(bool(state & RUNNING) for state in others)
        yield f"flux: jobs of other users ({name})", f"{running} running, {len(others) - running} waiting"


def _quietly(ask: Any, otherwise: Any) -> Any:  # noqa: ANN401
    """Call ``ask``. If it fails, return ``otherwise``: a report must not fail because an instance does not answer."""
    try:
        return ask()
    except Exception:  # noqa: BLE001 - the instance may fail in any way
        return otherwise


def send_late(config: pytest.Config, late: Late) -> None:
    """Report an error that was found after its test had ended, as an error of the test's teardown."""
    location = late.item.location if late.item is not None else (late.nodeid, None, late.nodeid)
    nodeid = late.item.nodeid if late.item is not None else late.nodeid
    text = pytest_private.failure_text(nodeid.partition("::")[0], location[1] or 0, late.text)
    report = pytest.TestReport(nodeid, location, {}, "failed", text, "teardown", [], 0.0)
    with_index = _worker_of(config)
    if with_index is None or late.item is None:
        config.hook.pytest_runtest_logreport(report=report)
        return
    # pytest-xdist identifies tests by their index, and only accepts reports about the running test. So set the index
    # to that of the earlier test while this report is sent.
    before = with_index.item_index
    try:
        with_index.item_index = late.item.session.items.index(late.item)
        config.hook.pytest_runtest_logreport(report=report)
    finally:
        with_index.item_index = before


def _worker_of(config: pytest.Config) -> Any:  # noqa: ANN401 - of pytest-xdist
    if not hasattr(config, "workerinput"):
        return None
    plugins = config.pluginmanager.get_plugins()
    return next((plugin for plugin in plugins if hasattr(plugin, "item_index")), None)

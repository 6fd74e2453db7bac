"""Combine the findings about a test's instances, processes and objects."""

from __future__ import annotations

import errno
import math
from collections.abc import Collection, Iterator, Sequence
from logging import LogRecord
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client.job_follow import JobFailed
from pytest_flux.client.own_requests import own_requests
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.findings import Finding
from pytest_flux.findings.text import is_notice
from pytest_flux.instance.job import Job
from pytest_flux.plugin.features.causes import (
    clock,
    errors,
    failed_calls,
    idle,
    jobs,
    objects,
    processes,
    remedies,
    stand_ins,
    threads,
    unknown,
)
from pytest_flux.plugin.features.causes.unknown import Unknown
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_Search = tuple[frozenset[str], Iterator[Finding | Unknown]]
"""The codes that a search can find, and its results."""

_TIMEOUT = 2.0
_VERDICT_TIMEOUT = 10.0
"""If a filter can fail the test, a busy broker gets longer. Otherwise the machine's load would decide."""
_EARLIEST = 1e-9
_JOB_MODULE = "pytest_flux.instance.job"
_ONLY_OF_WAITS = ("clock-crawls", "clock-held", "no-job-services", "no-jobs", "thread-finished")
"""These describe the normal state of a test that is not waiting for anything."""


class Scene(NamedTuple):
    """A test at the moment at which it is stuck or has failed."""

    instances: dict[FluxInstance, str]
    """Its running instances, with their names."""
    started: float
    """The real time at which it began."""
    frames: Sequence[FrameType] = ()
    """Its calls, from the outermost one of the user's."""
    programs: Sequence[int] = ()
    """The processes that it has started outside its instances."""
    moving: Collection[FluxInstance] = ()
    """The instances whose clock it has moved, or has tried to move."""
    error: BaseException | None = None
    stderr: str = ""
    records: Sequence[LogRecord] = ()
    """The stderr and the log that pytest has captured."""
    is_waiting: bool = True
    """Whether it is in a wait, or has given up on one."""
    has_passed: bool = False
    """If so, the findings decide its outcome, and no job may be left out to save time."""
    errors: frozenset[str] = frozenset()
    """If it has passed, the codes that would fail it. It gets a notice if their evidence is unknown."""

    def is_in(self, *modules: str) -> bool:
        """Whether it is in a call of one of these modules."""
        return any(frame.f_globals.get("__name__") in modules for frame in self.frames)

    def job(self) -> int | None:
        """The job whose failure it has raised, or for which it waits in a method of ``Job``."""
        if isinstance(self.error, JobFailed):
            return self.error.result.id
        owners = (each.f_locals.get("self") for each in self.frames if each.f_globals.get("__name__") == _JOB_MODULE)
        return next((each.id for each in owners if isinstance(each, Job)), None)


@own_requests()
def find_causes(scene: Scene, reported: list[Finding]) -> list[Finding]:
    """Return the ``reported`` findings and those that the scene shows, for the report of a stall or failure."""
    found = [each._replace(is_blamed=True) for each in _guarded(errors.find(scene.error, scene.stderr))]
    found += find_all(scene)
    found = list(errors.fit_to_environ(found, scene.error, scene.instances))
    inapplicable = set() if scene.is_waiting else set(_ONLY_OF_WAITS)
    if sum(each.code == "no-jobs" for each in found) < len(scene.instances):
        inapplicable.add("no-jobs")
    if not any(instance.settings.role == "guest" for instance in scene.instances):
        inapplicable.add("blocked-bindings")
    found = [jobs.mark_retry(each) for each in found if each.code not in inapplicable]
    found = [_weigh_stopped_clock(each, scene) if each.code == "clock-stopped" else each for each in found]
    if scene.error is not None:
        found = [each for each in found if not stand_ins.repeats_failure(each, found)]
    found = [*reported, *remedies.advise(found, scene.job(), is_waiting=scene.is_waiting)]
    found += list(_guarded(failed_calls.find(scene.instances, scene.error, found)))
    # Real times cannot be compared with virtual ones. A dead thread or an invalid command is rarely an effect.
    clocks = map(clock.state_of, scene.instances)
    present = max((state["now"] for state in clocks if state), default=math.inf)
    return [each._replace(when=_EARLIEST) if each.when > present + 1 else each for each in found]


def _weigh_stopped_clock(finding: Finding, scene: Scene) -> Finding:
    """A manual clock normally stands still. That is no obstacle to an assertion, or to a program that computes."""
    if not scene.is_waiting:
        return finding._replace(is_guess=True)
    return finding._replace(remedy="") if any(map(processes.is_computing, scene.programs)) else finding


def find_all(scene: Scene) -> list[Finding]:
    """Return the findings about the test's objects, processes and instances."""
    found = [
        *_guarded(objects.find(scene.frames, scene.error, scene.stderr)),
        *_guarded(objects.of_dropped_programs(scene.started)),
        *_guarded(errors.of_log(scene.records)),
        *_guarded(threads.find_deadlock()),
        *_guarded(processes.of_programs(scene.programs)),
    ]
    for instance, name in scene.instances.items():
        own = find_in_instance(scene, instance)
        found += [each._replace(instance=name) for each in own] if len(scene.instances) > 1 else own
    return found


def find_in_instance(scene: Scene, instance: FluxInstance) -> list[Finding]:
    """Return the findings about one of the test's instances."""
    timeout = _verdict_timeout(instance) if scene.has_passed else _TIMEOUT
    results = _ask(instance, _searches(scene, instance, clock.state_of(instance)), timeout)
    return [*unknown.resolve(results, scene.errors), *stand_ins.find_unused(instance)]


def find_bypassed(instances: Collection[FluxInstance], errors: frozenset[str] = frozenset()) -> Iterator[Finding]:
    """The findings that concern a passing test even if none of the codes in ``errors`` is a cause."""
    for instance in instances:
        if stand_ins.expected_in(instance):
            searches = [(unknown.OF_BYPASS, stand_ins.find_bypassed(instance))]
            yield from filter(
                is_notice, unknown.resolve(_ask(instance, searches, _verdict_timeout(instance)), errors)
            )


def find_failed_jobs(instance: FluxInstance) -> list[Finding]:
    """The findings about the jobs alone, for the report of a failure that has not reached pytest yet."""
    search = jobs.find(instance, has_clock=instance.settings.clock is not None, is_complete=False)
    return list(unknown.resolve(_ask(instance, [(unknown.OF_JOBS, search)], _TIMEOUT), frozenset()))


def describe_kill(instance: FluxInstance, errors: frozenset[str]) -> list[Finding]:
    """The notice for an instance that is killed before it has been searched. This sends no request."""
    codes = {each.code for each in stand_ins.find_unused(instance)}
    if _may_have_jobs(instance):
        # A search does nothing until it is iterated.
        codes.update(*(of_search for of_search, _ in _searches(Scene({}, 0.0), instance, {})))
    return list(unknown.resolve([Unknown(frozenset(codes), "the instance was killed")], errors))


def _verdict_timeout(instance: FluxInstance) -> float:
    # A fault may delay each response on purpose.
    return _VERDICT_TIMEOUT if instance.lifecycle.injected.faults is None else _TIMEOUT


def _may_have_jobs(instance: FluxInstance) -> bool:
    """Whether the test could have submitted a job."""
    judged = instance.lifecycle.history.judged
    if judged.has_exited and judged.leader_restarts == instance.lifecycle.run.leader_restarts:
        return False
    return instance.settings.personality not in ("minimal", "kvs")


def _searches(scene: Scene, instance: FluxInstance, clock_state: dict[str, Any]) -> list[_Search]:
    has_clock = bool(clock_state)
    searches: list[_Search] = [
        (unknown.OF_JOBS, jobs.find(instance, has_clock=has_clock, is_complete=scene.has_passed))
    ]
    if has_clock or instance.settings.clock is not None:
        of_clock = clock.find(instance, clock_state, scene.instances, is_moving=instance in scene.moving)
        searches.append((unknown.OF_CLOCK, of_clock))
    if stand_ins.expected_in(instance):
        searches.append((frozenset(), stand_ins.find_blocked(instance)))
        searches.append((unknown.OF_BYPASS, stand_ins.find_bypassed(instance)))
    searches.append((unknown.OF_IDLE, _of_idle(scene, instance, has_clock=has_clock)))
    return searches


def _of_idle(scene: Scene, instance: FluxInstance, *, has_clock: bool) -> Iterator[Finding]:
    has_environ = instance_uri(os.environ) == instance.uri or scene.is_in("pytest_flux.instance.flux_instance")
    # The failure of a test has ended its blocks.
    has_environ = has_environ or instance.lifecycle.environ_left_at >= scene.started
    commands = objects.commands(scene.frames)
    yield from idle.find(instance, scene.started, commands, has_environ=has_environ, has_clock=has_clock)


def _ask(instance: FluxInstance, searches: Sequence[_Search], timeout: float) -> Iterator[Finding | Unknown]:
    """Run searches that send requests. The test may have broken the instance, and may stop it meanwhile."""
    results = _guarded(_run_searches(instance, searches, timeout))
    return (each for each in results if instance.is_running or isinstance(each, Unknown))


def _run_searches(instance: FluxInstance, searches: Sequence[_Search], timeout: float) -> Iterator[Finding | Unknown]:
    lifecycle, obstacle = instance.lifecycle, None
    if instance.is_suspended:
        obstacle = Finding("no-response", "rank 0 is suspended", "resume it with flux_instance.brokers[0].cont()")
    for codes, search in searches:
        if lifecycle.run.leader_restarts != lifecycle.history.judged.leader_restarts:
            yield Unknown(codes, "rank 0 was restarted, and only the jobs since then were examined")
        try:
            if obstacle is None:
                with lifecycle.history.answering_within(timeout):
                    yield from search
        except FluxError as error:
            if error.errnum == errno.ENOSYS:
                fact = "the instance has no job services, which need personality='full' or 'job'"
                obstacle = Finding("no-job-services", fact, is_guess=True)
            else:
                yield Unknown(codes, str(error.strerror))
        except TimeoutError:
            # It may just be busy.
            obstacle = Finding("no-response", f"the instance has not responded within {timeout:g} s", is_guess=True)
        except OSError:
            obstacle = Finding("no-response", "the instance does not respond")
        if obstacle is not None and _may_have_jobs(instance):
            yield Unknown(codes, obstacle.fact if obstacle.code == "no-response" else "a job service is not loaded")
    if obstacle is not None:
        yield obstacle


def _guarded[T](search: Iterator[T]) -> Iterator[T | Finding]:
    """An error in one search must neither hide the test's own, nor end the other searches."""
    try:
        yield from search
    except Exception as error:  # noqa: BLE001 - it is reported
        yield errors.of_our_own(error)

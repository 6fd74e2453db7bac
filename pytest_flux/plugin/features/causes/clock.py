"""Findings about a virtual clock that does not move, or that a job cannot see."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client.story import clock_state
from pytest_flux.clock.errors import MOVE_THE_CLOCK
from pytest_flux.clock.holds import WORKING
from pytest_flux.clock.inspection import descriptions, thread_states
from pytest_flux.environment import following
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.findings import Finding
from pytest_flux.instance import peers
from pytest_flux.instance.errors import InstanceError
from pytest_flux.plugin.features.causes.jobs import some_jobs, started
from pytest_flux.plugin.features.causes.unknown import OF_CLOCK, Unknown
from pytest_flux.protocol.duration import format_duration
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.clock.driving.driver import Driver
    from pytest_flux.instance.flux_instance import FluxInstance

_BLOCKED = (thread_states.PASSIVE, thread_states.POLLING)
_PYTHON = re.compile(r"python[\d.]*")
_ENTER_THE_OTHER = (
    "the test follows the clock of another instance, but its commands reach this one, because follow() does not "
    "enter an instance. Use `with other.environ(), other.clock.follow():` around the code that submits and waits"
)


def state_of(instance: FluxInstance) -> dict[str, Any]:
    """The response to ``clock.holds``; empty if the instance has no virtual clock, or does not respond."""
    with suppress(OSError, InstanceError):
        if not instance.is_suspended:
            flux = instance.lifecycle.client
            return _with_own_view(clock_state(flux), flux.uri)
    return {}


def driver_of(uri: str) -> Driver | None:
    """The driver of this process, if it follows the clock of the instance at ``uri``."""
    patches = sys.modules.get("pytest_flux.clock.driving.patches")
    return None if patches is None else patches.driver_of(uri)


def _with_own_view(state: dict[str, Any], uri: str) -> dict[str, Any]:
    """Under ``follow()``, this process may be ahead of the instance, and knows the holds of its own threads."""
    if (driver := driver_of(uri)) is None:
        return state
    from pytest_flux.clock.driving import patches

    holds = [hold for mover in patches.movers[:] if mover.arbiter.is_running for hold in mover.arbiter.holds]
    # The mover's last look may be older than the wait in which a thread is now.
    holds = [
        each
        for each in holds
        if each.kind != WORKING or not each.thread or thread_states.state_of(each.pid, each.thread) not in _BLOCKED
    ]
    crawls = [finding for mover in patches.movers[:] if (finding := mover.crawl.explain(is_stuck=True))]
    return {
        **state,
        "crawls": crawls,
        "is_stopped": False,
        "now": driver.now / 1e6,
        "text": descriptions.explain(holds),
    }


def span(seconds: float) -> str:
    """A short form of a duration."""
    return format_duration(max(round(seconds), 0), digits=4)


def _remedy_for_stopped(instance: FluxInstance, instances: Iterable[FluxInstance]) -> str:
    others = [each for each in instances if each is not instance and each.is_running]
    if instance_uri(os.environ) == instance.uri and any(driver_of(each.uri) is not None for each in others):
        return _ENTER_THE_OTHER
    return MOVE_THE_CLOCK


def find(
    instance: FluxInstance, state: dict[str, Any], instances: Iterable[FluxInstance], *, is_moving: bool
) -> Iterator[Finding | Unknown]:
    """Examine the clock of one of the test's ``instances``, given its :func:`state_of`.

    ``is_moving`` says that the test drives it.
    """
    if not state:
        yield Unknown(OF_CLOCK, "the clock has not responded")
        return
    is_due = state["next"] is not None
    if is_due and state["is_stopped"] and not is_moving:
        fact = (
            f"the next event is due in {span(state['next'] - state['now'])}, but nothing is moving the manual clock"
        )
        yield Finding("clock-stopped", fact, _remedy_for_stopped(instance, instances))
    elif state["text"]:
        yield Finding("clock-held", f"time cannot jump because {state['text']}", is_guess=not is_due)
    if is_due:
        yield from state.get("crawls", ())
    stand_ins = {program.name for program in peers.stand_ins_for(instance.lifecycle)}
    for job in started(instance, some_jobs(instance), frozenset({"python-off-clock"})):
        if isinstance(job, Unknown):
            yield job
            continue
        program = os.path.basename(job.command[0])
        if _PYTHON.fullmatch(program) and program not in stand_ins and following.VARIABLE not in job.env:
            fact = f"Python in job {job} sees the real date and sleeps in real time, without follow(processes=True)"
            if descriptions.open_block():
                fact = f"job {job} was submitted without the block's environment, so its Python may see the real time"
            yield Finding("python-off-clock", fact, job=job.id, is_guess=True)
            return

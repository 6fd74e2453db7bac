"""`flux debug alloc-check`: look for resources that are allocated twice, or that the scheduler has lost track of."""

from __future__ import annotations

import sys
import time
from functools import reduce
from typing import TYPE_CHECKING, Any

from pytest_flux.client.releases import running_housekeeping
from pytest_flux.client.resources import decode_optional_set
from pytest_flux.embedded.commands.argument_values import color_is_on
from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect, warn
from pytest_flux.embedded.commands.command import COLOR, reason
from pytest_flux.embedded.commands.debug.allocations import (
    Conflict,
    Holder,
    find_conflicts,
    find_holders,
    require_owner,
    sharing_ranks,
)
from pytest_flux.embedded.commands.debug.bundle import write_bundle
from pytest_flux.embedded.commands.event_format import iso_time
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58, parse_fluid
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

OPTIONS = (
    Option("verbose", "v", usage="Show each step"),
    COLOR,
    Option("outdir", "o", "DIR", usage="Collect the evidence of a conflict in DIR and DIR.tar.gz"),
    Option("no-collect", "n", usage="Collect no evidence"),
)

_VIEWS = ("job-manager.resource-status", "sched.resource-status")
_RESAMPLES, _RESAMPLE_INTERVAL = 5, 1.0
_STYLES = {"INFO": ("32", "✔"), "WARNING": ("33", "⚠"), "ERROR": ("1;31", "✘")}
"""The color and the symbol of a verdict, by its level."""


class _Log:
    """Writes the command's messages to stderr."""

    def __init__(self, options: Options, context: Context) -> None:
        self._context = context
        self._is_verbose = options.has("verbose")
        self._has_color = color_is_on(options, context, sys.stderr)

    def debug(self, text: str) -> None:
        """Write a step, if the user wants to see them."""
        if self._is_verbose:
            warn(self._context, text, "DEBUG")

    def info(self, text: str) -> None:
        """Write a neutral fact."""
        warn(self._context, text, "INFO")

    def verdict(self, level: str, text: str) -> None:
        """Write the result of a check."""
        color, symbol = _STYLES[level]
        warn(self._context, f"\033[{color}m{symbol} {text}\033[0m" if self._has_color else text, level)

    def detail(self, label: str, text: str) -> None:
        """Write a fact about the preceding error."""
        warn(self._context, f"   {label}: {text}", "ERROR")


def alloc_check(options: Options, context: Context) -> int:
    """Check the allocations. The exit code is 1 if there is a problem."""
    log = _Log(options, context)
    with connect() as flux:
        manager, scheduler = (_allocated(flux, topic, log) for topic in _VIEWS)
        stats = flux.rpc("job-manager.stats-get").get()
        holders, skipped = _read_holders(flux, stats, log)
        conflicts = _check_overlaps(holders, len(skipped), log)
        mismatch = None if scheduler is None else _check_scheduler(flux, manager, scheduler, holders, log)
        if conflicts and not options.has("no-collect"):
            documents: dict[str, object] = {topic: _answer(flux, topic) for topic in _VIEWS}
            documents |= {"job-manager-stats": stats, "summary": _summary(holders, skipped, conflicts, mismatch)}
            jobids = {holder.jobid for conflict in conflicts for holder in (conflict.first, conflict.second)}
            directory = options.get("outdir") or time.strftime("flux-alloc-check-%Y%m%d-%H%M%S")
            log.info(f"debug bundle: {write_bundle(directory, sorted(jobids), documents, log.debug)}")
    return 1 if conflicts or mismatch else 0


def _allocated(flux: Flux, topic: str, log: _Log, label: str = "") -> ResourceSet | None:
    """The resources that a service regards as allocated; None if it cannot tell."""
    try:
        resources = decode_optional_set(flux.rpc(topic).get()["allocated"])
    except FluxError as error:
        require_owner(error, topic)
        log.verdict("WARNING", f"{topic}: {reason(error)}")
        return None
    log.debug(f"{topic}{label}: {len(resources)} ranks allocated")
    return resources


def _read_holders(flux: Flux, stats: dict[str, Any], log: _Log) -> tuple[list[Holder], list[tuple[int, str]]]:
    housekeeping = {parse_fluid(job): entry for job, entry in running_housekeeping(stats).items()}
    log.debug(f"job-manager reports {len(housekeeping)} housekeeping allocations")
    running = [job["id"] for job in flux.jobs.list([], constraint={"states": ["running"]})]
    log.debug(f"job-list reports {len(running)} running jobs")
    holders, skipped = find_holders(flux, running, housekeeping)
    for jobid, why in skipped:
        log.debug(f"skipping {f58(jobid)}: {why}")
    return holders, skipped


def _check_overlaps(holders: list[Holder], skipped: int, log: _Log) -> list[Conflict]:
    pairs = sharing_ranks(holders)
    log.debug(f"checking {len(pairs)} pairs of allocations that share ranks")
    conflicts = list(find_conflicts(pairs))
    log.info(f"checked {len(holders)} allocations, skipped {skipped}")
    if not conflicts:
        log.verdict("INFO", "no overlapping allocations found")
    for first, second, overlap in conflicts:
        log.verdict("ERROR", f"conflict: {first.name} <-> {second.name}")
        log.detail("overlap", _describe(overlap))
        for holder in (first, second):
            log.detail(holder.name, _history(holder))
    return conflicts


def _check_scheduler(
    flux: Flux, manager: ResourceSet | None, scheduler: ResourceSet, holders: list[Holder], log: _Log
) -> dict[str, object] | None:
    """Compare the two views of the allocated resources. Return the differences for the summary, if there are any."""
    # The job manager refuses to answer as long as there is a conflict.
    resamples = 0 if manager is None else _RESAMPLES
    if manager is None:
        manager = reduce(ResourceSet.union, (holder.resources for holder in holders), ResourceSet())
    manager_only, scheduler_only = manager.subtract(scheduler), scheduler.subtract(manager)
    # The views also differ while a request travels between the two, so only lasting differences count.
    for number in range(1, resamples + 1):
        if not manager_only and not scheduler_only:
            break
        time.sleep(_RESAMPLE_INTERVAL)
        managed, scheduled = (_allocated(flux, topic, log, f" (resample {number})") for topic in _VIEWS)
        if managed is None or scheduled is None:
            break
        manager_only = manager_only.intersect(managed.subtract(scheduled))
        scheduler_only = scheduler_only.intersect(scheduled.subtract(managed))
    if not manager_only and not scheduler_only:
        log.verdict("INFO", "job-manager and scheduler agree on allocated resources")
        return None
    return _report_mismatch(manager_only, scheduler_only, holders, log)


def _report_mismatch(
    manager_only: ResourceSet, scheduler_only: ResourceSet, holders: list[Holder], log: _Log
) -> dict[str, object]:
    log.verdict("ERROR", "scheduler mismatch: the job manager and the scheduler disagree")
    log.detail("allocated in job-manager only", _describe(manager_only))
    held_by = []
    for holder in holders:
        if held := holder.resources.intersect(manager_only):
            log.detail(f"  held by {holder.name}", _describe(held))
            held_by.append({"holder": holder.name, "R": held.summary()})
    log.detail("allocated in scheduler only", _describe(scheduler_only))
    return {
        "job_manager_only": manager_only.summary(),
        "job_manager_only_nodelist": manager_only.nodelist,
        "job_manager_only_held_by": held_by,
        "sched_only": scheduler_only.summary(),
        "sched_only_nodelist": scheduler_only.nodelist,
    }


def _describe(resources: ResourceSet) -> str:
    return f"{resources.summary()} ({resources.nodelist})" if resources else "none"


def _history(holder: Holder) -> str:
    events = [event for event in holder.events if event["name"] in ("alloc", "free", "clean")]
    parts = [f"{event['name']} {iso_time(event['timestamp'], ':')}" for event in events]
    if entry := holder.housekeeping:
        since, pending = iso_time(entry["t_start"], ":"), entry["pending"] or "none"
        parts.append(f"housekeeping since {since} on ranks {entry['allocated']} (pending: {pending})")
    return ", ".join(parts)


def _answer(flux: Flux, topic: str) -> dict[str, Any]:
    try:
        return flux.rpc(topic).get()
    except FluxError as error:
        return {"error": reason(error)}


def _summary(
    holders: list[Holder], skipped: list[tuple[int, str]], conflicts: list[Conflict], mismatch: object
) -> dict[str, object]:
    return {
        "conflicts": [
            {"a": first.name, "b": second.name, "overlap": overlap.summary(), "nodelist": overlap.nodelist}
            for first, second, overlap in conflicts
        ],
        "holders": [
            {"holder": each.name, "R": each.resources.summary(), "info": each.housekeeping} for each in holders
        ],
        "skipped": [{"id": f58(jobid), "reason": why} for jobid, why in skipped],
        "sched_mismatch": mismatch,
    }


COMMANDS = (
    ArgumentCommand(
        "flux-debug",
        summary="Check the state of the instance",
        subcommands=(
            ArgumentCommand(
                "flux-debug alloc-check",
                alloc_check,
                summary="Check that allocations are consistent",
                options=OPTIONS,
            ),
        ),
    ),
)

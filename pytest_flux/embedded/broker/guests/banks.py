"""Apply the user's banks to jobs, as flux-accounting's job manager plugin does (mf_priority.cpp).

The banks belong to whoever runs the instance. Jobs of other users have no limits. They get the priority of the
user's default bank, so that the queue stays in order of submission, and its name unless they have a bank.
"""

from __future__ import annotations

import errno
import os
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.guests.bank_limits import DEPENDENCIES, Demand, Usage
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.banks import QUEUES, UNLIMITED
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.job_state import (
    DEPEND,
    INACTIVE,
    NEW,
    PRIORITY_MAX,
    RUN,
    SCHED,
    URGENCY_DEFAULT,
    URGENCY_EXPEDITE,
    URGENCY_HOLD,
)
from pytest_flux.protocol.jobspec import jobspec_counts, system_attributes

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.protocol.banks import Accounts, Bank, BankQueue
    from pytest_flux.protocol.eventlog import Event

_BANK, _PROJECT, _QUEUE = (f"attributes.system.{name}" for name in ("bank", "project", "queue"))
# flux-accounting's default weights. That of the bank is 0.
_FAIRSHARE_WEIGHT, _QUEUE_WEIGHT, _URGENCY_WEIGHT = 100_000, 10_000, 1000


class _Charge(NamedTuple):
    """How an active job is counted at the moment."""

    usage: Usage
    demand: Demand
    state: int


class Banks:
    """Checks submissions and updates, holds jobs that exceed a limit, and computes priorities."""

    def __init__(self, accounts: Accounts, table: JobTable, events: Events) -> None:
        self._userid = os.getuid()
        self._table = table
        self._events = events
        self._usages: dict[str, Usage] = {}
        self._charges: dict[int, _Charge] = {}
        self.configure(accounts)
        for job in table.active.values():
            self._restore_job(job)
        events.listen(self._on_event)
        events.listen_states(self._on_state)
        events.listen_delays(self._recount_job)
        events.compute_priority = self._compute_priority
        # A restarted instance may have room for held jobs.
        self.configure(accounts)

    def configure(self, accounts: Accounts) -> None:
        """Apply new banks and limits. The jobs of a bank that is gone keep its limits."""
        self.accounts = accounts
        _report_unenforced(accounts)
        for name, bank in accounts.banks.items():
            usage = self._usages.setdefault(name, Usage(bank, accounts.queues))
            usage.bank, usage.queues = bank, accounts.queues
            usage.release(self._remove_dependency)

    # -- submissions and updates

    def check_submission(self, job: Job) -> None:
        """Add the default bank and project to a new job. Raises FluxError EINVAL if the job is rejected."""
        bank = self.accounts.banks[self.accounts.default]
        if job.userid == self._userid:
            bank = self._check_access(job.jobspec)
            if 0 < bank.max_active_jobs <= self._usages[bank.bank].active:
                raise _rejection_error("user has max active jobs")
            self._check_size(bank, job.jobspec)
        system = system_attributes(job.jobspec)
        defaults = {_BANK: bank.bank, _PROJECT: bank.default_project}
        if missing := {path: value for path, value in defaults.items() if path.rpartition(".")[2] not in system}:
            self._events.post(job, "jobspec-update", missing)

    def check_update(self, job: Job, updates: dict[str, Any], jobspec: dict[str, Any]) -> None:
        """Raise FluxError EINVAL if ``updates``, which result in ``jobspec``, are rejected."""
        if job.userid != self._userid:
            return
        charge = self._charges.get(job.id)
        if _QUEUE in updates and charge is not None and not self._may_use(charge.usage.bank, updates[_QUEUE]):
            raise _rejection_error(f"mf_priority: queue not valid for user: {updates[_QUEUE]}")
        if _BANK in updates:
            self._check_new_bank(updates[_BANK])
        self._check_size(self._check_access(jobspec), jobspec)

    def _check_new_bank(self, name: object) -> None:
        if not isinstance(name, str):
            raise _rejection_error("unable to unpack bank arg")
        if name not in self.accounts.banks:
            raise _rejection_error(
                f"update_bank: cannot find flux-accounting entry for uid/bank: {self._userid}/{name}"
            )
        usage = self._usages[name]
        if 0 < usage.bank.max_active_jobs <= usage.active:
            raise _rejection_error("new bank is already at max-active-jobs limit")
        if 0 < usage.bank.max_running_jobs == usage.running:
            text = "while it is already at max-run-jobs limit is not allowed; try again later"
            raise _rejection_error(f"updating to bank {name} {text}")

    def _check_access(self, jobspec: dict[str, Any]) -> Bank:
        """Return the job's bank, if the user may use it with the job's queue and project."""
        system = system_attributes(jobspec)
        if not all(isinstance(system.get(key, ""), str) for key in ("bank", "queue", "project")):
            raise _rejection_error("unable to unpack bank arg")
        bank = self.accounts.banks.get(system.get("bank", self.accounts.default))
        if bank is None:
            raise _rejection_error(f"cannot find user/bank or user/default bank entry for uid: {self._userid}")
        if not bank.active:
            raise _rejection_error("user/bank entry has been disabled from flux-accounting DB")
        if not self._may_use(bank, system.get("queue", "")):
            valid = ",".join(bank.queues or ())
            raise _rejection_error(f'queue "{system["queue"]}" not valid for user; valid queues for user: {valid}')
        if system.get("project", "*") not in bank.projects:
            valid = ",".join(bank.projects)
            raise _rejection_error(
                f'project "{system["project"]}" not valid for user; valid projects for user: {valid}'
            )
        return bank

    def _may_use(self, bank: Bank, queue: str) -> bool:
        return bank.queues is None or queue in bank.queues or queue not in self.accounts.queues

    def _check_size(self, bank: Bank, jobspec: dict[str, Any]) -> None:
        try:
            name, nodes, cores = _demand_of(jobspec)
        except ProtocolError:
            raise _rejection_error("unable to count resources for job") from None
        queue = self.accounts.queues.get(name)
        if queue is not None and nodes > (largest := _largest_job(queue)):
            limit = f"max resources limit configured for queue ({largest} node(s))"
            raise _rejection_error(f"job size ({nodes} node(s)) is greater than {limit}")
        if nodes > bank.max_nodes or cores > bank.max_cores:
            limits = f"configured for association ({bank.max_nodes} node(s), {bank.max_cores} core(s))"
            raise _rejection_error(
                f"job size ({nodes} node(s), {cores} core(s)) is greater than max resources limits {limits}"
            )

    # -- the life of a job

    def _restore_job(self, job: Job) -> None:
        """Count a job that was submitted before the banks were known, as after a restart."""
        charge = self._recount_job(job)
        held = [name for name in job.dependencies if name in DEPENDENCIES] if job.state == DEPEND else []
        if charge is not None and held:
            self._hold(job, charge, held)

    def _hold(self, job: Job, charge: _Charge, dependencies: list[str]) -> None:
        priority = 0
        if site_environ.has(changes.HELD_JOBS_BY_PRIORITY):
            fixed = {URGENCY_HOLD: 0, URGENCY_EXPEDITE: PRIORITY_MAX}
            priority = fixed.get(job.urgency, self._priority_in(charge.usage.bank, job))
        charge.usage.hold(job.id, charge.demand, dependencies, priority)

    def _on_event(self, job: Job, event: Event, _: bool) -> None:
        if event["name"] not in ("jobspec-update", "urgency") or job.id not in self._charges:
            return
        earlier, charge = self._charges[job.id], self._recount_job(job)
        has_moved = charge != earlier
        if charge is None or (has_moved and not site_environ.has(changes.HELD_JOBS_FOLLOW_UPDATES)):
            return
        if held := earlier.usage.forget(job.id):
            self._hold(job, charge, held)
        if has_moved:
            for usage in self._usages.values():
                usage.release(self._remove_dependency)

    def _on_state(self, job: Job, before: int) -> None:
        earlier = self._charges.get(job.id)
        if before == DEPEND:
            # The job may be held by the bank that it had before an update.
            for usage in self._usages.values():
                usage.forget(job.id)
        charge = self._recount_job(job)
        if charge is not None and before == NEW and (exceeded := charge.usage.exceeded(charge.demand)):
            self._hold(job, charge, exceeded)
            for dependency in exceeded:
                self._events.post(job, "dependency-add", {"description": dependency})
        elif earlier is not None and job.state in (RUN, INACTIVE) and earlier.state != DEPEND:
            earlier.usage.release(self._remove_dependency)

    def _recount_job(self, job: Job) -> _Charge | None:
        """Count a job under its present bank, queue and state. Return None if it does not count."""
        earlier = self._charges.pop(job.id, None)
        if earlier is not None:
            earlier.usage.count(earlier.demand, earlier.state, -1)
        if job.state == INACTIVE or job.userid != self._userid:
            return None
        usage = self._usages.get(str(system_attributes(job.jobspec).get("bank", self.accounts.default)))
        if usage is None:
            return None
        if job.was_allocated:
            state = RUN
        elif job.counts_as_scheduled:
            state = SCHED
        else:
            state = DEPEND
        charge = self._charges[job.id] = _Charge(usage, _demand_of(job.jobspec), state)
        usage.count(charge.demand, state, 1)
        return charge

    def _remove_dependency(self, jobid: int, dependency: str) -> None:
        self._events.post(self._table.active[jobid], "dependency-remove", {"description": dependency})

    def _compute_priority(self, job: Job) -> int:
        charge = self._charges.get(job.id)
        bank = self.accounts.banks[self.accounts.default] if charge is None else charge.usage.bank
        self._events.post(job, "memo", {"fairshare": bank.fairshare})
        return self._priority_in(bank, job)

    def _priority_in(self, bank: Bank, job: Job) -> int:
        queue = self.accounts.queues.get(job.queue or "")
        priority = _FAIRSHARE_WEIGHT * bank.fairshare + _URGENCY_WEIGHT * (job.urgency - URGENCY_DEFAULT)
        if queue is not None:
            priority += _QUEUE_WEIGHT * queue.priority
        # A job with the priority 0 is held.
        lowest = 1 if site_environ.has(changes.BANKS_HOLD_NO_JOB) else 0
        return min(max(int(priority + 0.5), lowest), PRIORITY_MAX)


def _largest_job(queue: BankQueue) -> int:
    """The most nodes that a queue accepts in one job."""
    if site_environ.declares(changes.ONE_QUEUE_NODE_LIMIT):
        return queue.max_sched_nodes_per_assoc
    if site_environ.has(changes.ONE_QUEUE_NODE_LIMIT):
        return min(queue.max_sched_nodes_per_assoc, queue.max_nodes_per_assoc)
    return queue.max_nodes_per_assoc


def _report_unenforced(accounts: Accounts) -> None:
    """Report the limits of queues that flux-accounting stores, but does not enforce."""
    columns = ["max_nodes", "max_cores"]
    if site_environ.declares(changes.ONE_QUEUE_NODE_LIMIT):
        columns.append("max_nodes_per_assoc")
    for name, queue in accounts.queues.items():
        for column in columns:
            if getattr(queue, column) != UNLIMITED and pedantic.report is not None:
                fact = f"{QUEUES}.{name}.{column} has no effect with flux-core {site_environ.version()}"
                pedantic.report(f"{fact}; use max_sched_nodes_per_assoc or max_sched_cores_per_assoc", "site-setting")


def _demand_of(jobspec: dict[str, Any]) -> Demand:
    counts = jobspec_counts(jobspec)
    # A job that asks only for cores counts as one node.
    nodes, cores = counts.nnodes or 1, counts.nslots * counts.cores_per_slot
    return Demand(system_attributes(jobspec).get("queue", ""), nodes, cores)


def _rejection_error(text: str) -> FluxError:
    return FluxError(errno.EINVAL, text)

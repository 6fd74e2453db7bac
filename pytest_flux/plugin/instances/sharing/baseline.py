"""Restore a shared instance to the state before a test, and report what the test has changed.

The problem: starting an instance takes longer than most tests, so users want to share one among the tests of a module
or session. But then the jobs, keys or drained nodes of one test affect the next test, which fails far from the cause.
Other plugins either start a new server for each test, or leave the cleaning to the user.

Three ways were open. Snapshots of the state on disk would restore everything, but a running broker cannot load them.
Watching what a test does would need a hook in every service. So we compare: a `Baseline` requests the state of all
services (`Facts`) when the instance is new, and requests it again after each test. Each difference is a leak. It is
reported with its test, and undone with a request to the service. So the same code works for an installed Flux and for
the embedded broker.

What must stay true:

* Changes by fixtures of wide scope are not leaks. So the set-up of such a fixture creates a new baseline
  (`Baseline.adopt`), and its teardown removes the changes from it. Fixtures with parameters may end in any order: the
  baseline keeps the changes of those that are still set up.
* If a test has changed nothing, the check is cheap: its requests take only two round trips, and of
  each KVS namespace only the root reference is compared. Its content is read only if the reference differs.
* KVS entries are content-addressed (RFC 10), so putting back an entry of the root directory restores all below it.
* Inactive jobs are not leaks, because many tests leave some. They are purged: otherwise the next test would find them
  in lists. Jobs from before the test are kept. If such a job was active, it may end during the test, but the test
  must not cancel it.
* After restoring, the state is compared once more. If something could not be restored, or a broker has died, or rank
  0 does not answer, the instance is *broken*, and the next test gets a new one.
* It is no error if an instance lacks a service: its state is then missing both before and after the test.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client.kvs import PRIMARY
from pytest_flux.client.own_requests import own_requests
from pytest_flux.plugin.instances.sharing.facts_query import FactsQuery
from pytest_flux.plugin.instances.sharing.lost_jobs import find_lost_jobs
from pytest_flux.plugin.instances.sharing.reloads import reloaded
from pytest_flux.plugin.instances.sharing.restoration import (
    Restoration,
    cancellation,
    describe_active,
    in_order_of_cancellation,
)
from pytest_flux.plugin.instances.sharing.state import Facts, State
from pytest_flux.plugin.instances.sharing.written_keys import WrittenKeys
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import PENDING
from pytest_flux.protocol.treeobj import decode_treeobj
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    import pytest

    from pytest_flux.instance.flux_instance import FluxInstance

_KILL_TIMEOUT = 2.0


class RestoreResult:
    """The result of a check: a line for each leftover of the test, and why the instance is broken, if it is."""

    def __init__(self) -> None:
        self.leaks: list[str] = []
        self.broken = ""
        # What has happened to jobs of the baseline, by id. That is no leak, and cannot be undone.
        self.lost_jobs: dict[int, str] = {}


class Baseline:
    """The state of an instance before a test: the present state, or the one saved at ``path``.

    ``is_due`` says that the instance must be checked again, because a fixture has ended since the last check. Raises
    FluxError or OSError, and ValueError if the file was not written by :meth:`save`.
    """

    def __init__(self, instance: FluxInstance, path: str | None = None) -> None:
        self._instance = instance
        self._inquiry = FactsQuery(instance)
        # The original state, and the state after the set-up of each fixture of wide scope that has not ended yet. The
        # last state is the baseline.
        self._states = [self.ask() if path is None else _load(path)]
        self._dead = instance.lifecycle.run.dead_brokers()
        self.is_due = False
        # The states of the fixtures that have ended since the last check.
        self._ended: list[State] = []
        # Modules that a fixture reloaded before it ended.
        self._stale: list[str] = []
        self._writing: dict[pytest.FixtureRequest, WrittenKeys] = {}

    @property
    def state(self) -> State:
        """The state to which the instance is restored."""
        return self._states[-1]

    def ask(self) -> State:
        """The present state. Raises FluxError or OSError."""
        facts = self._inquiry.ask()
        return State(facts, {name: self._inquiry.entries(name) for name in facts.roots})

    def expect(self, request: pytest.FixtureRequest, *, is_late: bool) -> None:
        """Prepare for a wide fixture. If it writes a test's or fixture's key again, the key must outlast those."""
        if (is_late or self.state.entries != self._states[0].entries) and not self._instance.is_suspended:
            with suppress(OSError):
                self._writing[request] = WrittenKeys(self._instance.uri, self._instance.settings.timeout)
                # A fixture that fails is never adopted.
                request.addfinalizer(self._writing[request].close)

    def adopt(self, request: pytest.FixtureRequest, earlier: State | None = None) -> Callable[[], None]:
        """Make the present state the baseline, after the set-up of a fixture of wide scope.

        If nothing has changed since ``earlier``, the baseline stays as it is (``late_fixtures.py``).

        Return a function to call when the fixture has ended: it removes the fixture's changes from the baseline.
        Raises FluxError or OSError if the instance is not responding.
        """
        facts, known = self._inquiry.ask(), self.state
        entries = {
            name: known.entries[name] if root == known.facts.roots.get(name) else self._inquiry.entries(name)
            for name, root in facts.roots.items()
        }
        adopted = State(facts, entries)
        if request in self._writing:
            adopted.written = self._writing.pop(request).collect()
        if earlier is not None and not adopted.shows_work_since(earlier):
            return lambda: None
        self._states.append(adopted)
        changed = reloaded(known.facts.modules, known.facts.loads, facts.loads)

        def roll_back() -> None:
            self._ended.append(adopted)
            self._stale += changed
            self.is_due = True

        return roll_back

    def _remove_ended(self, present: Facts) -> None:
        """Remove the changes of the fixtures that have ended. This may need requests, so it waits for a check."""
        while self._ended:
            position = self._states.index(self._ended.pop(0))
            ended = self._states.pop(position)
            written: set[tuple[str, str]] = set()
            for later in self._states[position:]:
                written |= later.written
                later.undo_keys(self._states[position - 1], ended, self._instance.lifecycle.client, written)
                later.undo_facts(self._states[position - 1], ended, present)

    def save(self, path: str) -> None:
        """Write the state to a file, for another process that will use the instance."""
        facts = self.state.facts
        values = {
            **vars(facts),
            "modules": sorted(facts.modules),
            "plugins": sorted(facts.plugins),
            "namespaces": sorted(facts.namespaces),
        }
        with open(f"{path}.new", "w", encoding="utf-8") as file:
            json.dump({"facts": values, "entries": self.state.entries}, file)
        os.replace(f"{path}.new", path)

    @own_requests()
    def check(self) -> RestoreResult:
        """Compare the state with the baseline, and restore the differences as far as possible."""
        # Usually, keys need no comparison if the root reference equals that of the baseline. But after a fixture has
        # ended, the baseline's root references may not fit its keys, because the fixture's changes were removed.
        may_skip_keys, self.is_due = not self.is_due, False
        result = RestoreResult()
        # Ignore errors: if the instance is not responding, the checks below find that.
        with suppress(FluxError, OSError):
            self._cancel_before_repair(result.leaks)
        with suppress(FluxError, OSError):
            self._instance.lifecycle.forget_faults(repair=True)
        self._instance.lifecycle.run.await_killed(_KILL_TIMEOUT)
        dead = {
            rank: code for rank, code in self._instance.lifecycle.run.dead_brokers().items() if rank not in self._dead
        }
        if dead:
            result.leaks = [f"broker {rank} exited with code {dead[rank]}" for rank in sorted(dead)]
            result.broken = result.leaks[0]
            return result
        try:
            self._resume(result.leaks)
            self._compare(result, may_skip_keys=may_skip_keys)
        except (FluxError, OSError) as error:
            result.broken = f"the instance is not responding: {error}"
            result.leaks.append(result.broken)
        return result

    def _cancel_before_repair(self, leaks: list[str]) -> None:
        """Cancel the test's pending jobs, which would start when a fault such as a drain ends."""
        lifecycle = self._instance.lifecycle
        if not lifecycle.injected.fault_history or lifecycle.run.ends.suspended or lifecycle.run.dead_brokers():
            return
        client, known = lifecycle.client, self.state.facts.jobs
        active = client.rpc("job-manager.list", {"max_entries": 0}, nodeid=0).get(_KILL_TIMEOUT)["jobs"]
        pending = [job for job in active if job["id"] not in known and job["state"] & PENDING]
        for job in in_order_of_cancellation(pending):
            client.rpc("job-manager.raise", cancellation(job), nodeid=0).get(_KILL_TIMEOUT)
            client.jobs.result(job["id"], _KILL_TIMEOUT)
            leaks += describe_active([job])

    def _resume(self, leaks: list[str]) -> None:
        for rank in sorted(self._instance.lifecycle.run.ends.suspended):
            leaks.append(f"broker {rank}, which was stopped (SIGSTOP)")
            self._instance.brokers[rank].cont()

    def _compare(self, result: RestoreResult, *, may_skip_keys: bool) -> None:
        facts = self._inquiry.ask()
        self._remove_ended(facts)
        before = self.state.facts
        if facts.health != before.health:
            result.broken = f"the overlay is {facts.health}"
            result.leaks.append(result.broken)
            return
        changed = self._stale + reloaded(before.modules & facts.modules, before.loads, facts.loads)
        if changed:
            # A module that was reloaded again probably has its old arguments back, so that does not count as a leak.
            result.leaks += [f"module {name} reloaded" for name in changed if changed.count(name) == 1]
            result.broken = f"module {changed[0]} was reloaded"
            return
        active = list(before.jobs.values())
        has_purged = Restoration(self._instance, before, facts, result.leaks).run()
        if result.leaks or facts.plugins != before.plugins:
            # Check the facts before restoring the keys. The keys need no check afterwards: the commit succeeds, or
            # raises an error.
            facts = self._inquiry.ask()
            result.broken = _difference(before, facts, result.leaks)
        result.lost_jobs = dict(find_lost_jobs(self._instance.lifecycle.client, active, before, facts))
        if has_purged and PRIMARY in facts.roots:
            facts.roots[PRIMARY] = self._inquiry.kvs(PRIMARY).root().ref
        for name, root in facts.roots.items():
            if name in before.roots and not (may_skip_keys and root == before.roots[name]):
                before.roots[name] = self._restore_keys(name, root, result.leaks)
        for rank in range(self._instance.size):
            self._instance.lifecycle.client.post("log.clear", {}, rank)

    def _restore_keys(self, namespace: str, root: str, leaks: list[str]) -> str:
        """Restore the entries of a root directory, and so all keys below them. Return the new root reference."""
        before, now = self.state.entries[namespace], self._inquiry.entries(namespace)
        if before == now:
            return root
        where = "" if namespace == PRIMARY else f" of namespace {namespace}"
        transaction = self._inquiry.kvs(namespace).transaction()
        # Remove keys first, because a new key may be in the way of an old one, or below it.
        for name in sorted(before.keys() | now.keys(), key=lambda name: (name in before, name)):
            if before.get(name) == now.get(name):
                continue
            if name not in before:
                leaks.append(f"KVS key {name}{where}")
                transaction.unlink(name)
            else:
                leaks.append(f"KVS key {name}{where} {'changed' if name in now else 'removed'}")
                transaction.put_entry(name, decode_treeobj(before[name]))
        return transaction.commit().ref


def _load(path: str) -> State:
    """Read a file that Baseline.save has written. Raises OSError, ValueError."""
    with open(path, encoding="utf-8") as file:
        values = json.load(file)
    facts = Facts()
    vars(facts).update(values["facts"])
    facts.modules, facts.namespaces = frozenset(facts.modules), frozenset(facts.namespaces)
    facts.plugins = frozenset(facts.plugins)
    facts.jobs = {int(jobid): job for jobid, job in facts.jobs.items()}
    facts.processes = {
        int(rank): {int(pid): command for pid, command in processes.items()}
        for rank, processes in facts.processes.items()
    }
    return State(facts, values["entries"])


def _difference(before: Facts, now: Facts, leaks: list[str]) -> str:
    """Describe the first fact that was not restored; '' if there is none."""
    for name in ("attributes", "config", "modules", "plugins", "namespaces", "queues", "drains", "cron", "processes"):
        if getattr(before, name) != getattr(now, name):
            return f"{name} could not be restored ({'; '.join(leaks)})"
    if before.jobs.keys() - now.jobs.keys():
        return f"jobs could not be restored ({'; '.join(leaks)})"
    return "jobs are still active" if now.jobs.keys() - before.jobs.keys() else ""

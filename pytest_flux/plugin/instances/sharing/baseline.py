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

import errno
import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client.kvs import PRIMARY, Kvs
from pytest_flux.client.releases import OTHER_NAMES, ask
from pytest_flux.plugin.instances.sharing.lost_jobs import find_lost_jobs
from pytest_flux.plugin.instances.sharing.reloads import read_loads, reloaded, request_log
from pytest_flux.plugin.instances.sharing.service_keys import is_service_directory, is_service_key
from pytest_flux.plugin.instances.sharing.state import Entries, Facts, State
from pytest_flux.plugin.instances.sharing.written_keys import WrittenKeys
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_state import CANCELED, INACTIVE, PENDING
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from pytest_flux.protocol.site_model import is_idle
from pytest_flux.protocol.treeobj import decode_treeobj
from pytest_flux.system.unpatched import open, os, signal, time

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    import pytest

    from pytest_flux.client import Flux
    from pytest_flux.client.connection import Rpc
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.protocol.treeobj import TreeObject

_TIMEOUT = 10.0
_KILL_TIMEOUT = 2.0
_INTERVAL = 0.005
_BATCH = 100
# The attributes that users may change (flux-core's table in attr.c, and those of our clock). Do not compare the
# values of other attributes: only `flux setattr --force` changes them, and reading them all would double the cost of
# a check. If a test creates or removes an attribute, the list of names shows it.
_CHANGEABLE = frozenset(
    {
        "broker.exit-restart",
        "broker.module-nopanic",
        "clock.mode",
        "conf.shell_initrc",
        "conf.shell_pluginpath",
        "content.dump",
        "content.restore",
        "log-stderr-level",
    }
)
_NOT_ASKED = "?"


class FactsQuery:
    """Requests the facts of an instance in two rounds. Each sends all its requests before it reads an answer."""

    def __init__(self, instance: FluxInstance) -> None:
        self._instance = instance
        self._fixed: set[str] | None = None
        # For each directory of services: its entry in the root when it was last listed, and the keys of tests in it.
        self._directories: dict[str, tuple[object, Entries]] = {}
        self._absent: set[str] = set()

    @property
    def _client(self) -> Flux:
        # Do not store the client: the instance replaces it if the time limit of a test has interrupted it.
        return self._instance.lifecycle.client

    def ask(self) -> Facts:
        """Request the facts. Raises FluxError or OSError if rank 0 is not responding."""
        simple = {topic: self._send(topic, payload) for topic, payload in _QUESTIONS.items()}
        lists = {rank: self._client.rpc("rexec.list", {}, nodeid=rank) for rank in range(self._instance.size)}
        log = request_log(self._client)
        answers = {topic: self._receive(rpc) for topic, rpc in simple.items()}
        facts = _read(answers)
        facts.loads = read_loads(log, _TIMEOUT)
        # The first answers tell which namespaces, attributes and queues there are now.
        roots = {name: self._send("kvs.getroot", _root(name)) for name in facts.namespaces}
        values = {name: self._send("attr.get", {"name": name}) for name in self._changeable(facts.attributes)}
        queues = {name: self._send("job-manager.queue-status", _queue(name)) for name in facts.queues}
        facts.inactive = self.inactive(answers["job-manager.stats-get"].get("inactive_jobs", 0))
        for name, rpc in values.items():
            facts.attributes[name] = str(self._receive(rpc).get("value"))
        for rank, rpc in lists.items():
            procs = self._receive(rpc).get("procs", ())
            facts.processes[rank] = {
                process["pid"]: process["cmd"] for process in procs if not _is_of_a_service(process["cmd"])
            }
        facts.queues = {name: self._receive(rpc) for name, rpc in queues.items()}
        facts.roots = {name: answer["rootref"] for name, rpc in roots.items() if (answer := self._receive(rpc))}
        return facts

    def _changeable(self, names: Collection[str]) -> list[str]:
        """The attributes whose values are compared. They include all that the instance did not have at first."""
        if self._fixed is None:
            self._fixed = {name for name in names if name not in _CHANGEABLE and not name.startswith("test")}
        return [name for name in names if name not in self._fixed]

    def kvs(self, namespace: str) -> Kvs:
        """Access to a namespace by name, independent of the environment of the tests."""
        return Kvs(self._client, namespace)

    def inactive(self, count: int) -> list[int]:
        """The ids of inactive jobs. `job-list` learns of them with a delay, so wait until it lists ``count`` jobs."""
        topic, request = "job-list.list", {"max_entries": 0, "attrs": [], "constraint": {"states": [INACTIVE]}}
        found: list[int] = []
        deadline = time.monotonic() + _TIMEOUT
        while len(found) < count and topic not in self._absent and time.monotonic() < deadline:
            found = [job["id"] for job in self._receive(self._send(topic, request)).get("jobs", ())]
        return found

    def entries(self, namespace: str) -> Entries:
        """The entries of a namespace's root directory as tree objects, without the keys of services."""
        found: Entries = {}
        for name, entry in self.kvs(namespace).ls().items():
            if is_service_directory(namespace, name, entry):
                found |= self._entries_beside_services(name, entry)
            else:
                found[name] = entry.json()
        return found

    def _entries_beside_services(self, directory: str, entry: TreeObject) -> Entries:
        known, found = self._directories.get(directory, (None, {}))
        if known != entry.json():
            listed = {f"{directory}.{name}": inner for name, inner in self.kvs(PRIMARY).ls(directory).items()}
            found = {key: inner.json() for key, inner in listed.items() if not is_service_key(key, inner)}
            self._directories[directory] = (entry.json(), found)
        return found

    def _send(self, topic: str, payload: Mapping[str, Any]) -> Rpc | None:
        """Send a request, under the method's name in this release of Flux. Return None if there is no such method."""
        if topic not in self._absent:
            return self._client.rpc(topic, dict(payload), nodeid=0)
        return self._send(OTHER_NAMES[topic], payload) if topic in OTHER_NAMES else None

    def _receive(self, rpc: Rpc | None) -> dict[str, Any]:
        if rpc is None:
            return {}
        try:
            return rpc.get(_TIMEOUT)
        except FluxError as error:
            # ENOSYS means that the service does not exist; EHOSTUNREACH that the broker is down, which `health`
            # shows; ENOTSUP that a namespace was removed after it was listed.
            if error.errnum == errno.ENOSYS:
                self._absent.add(rpc.topic)
                # Try the name that older releases have for the method. In these releases, the method takes no
                # arguments.
                return self._receive(self._send(rpc.topic, {}))
            if error.errnum not in (errno.ENOENT, errno.EHOSTUNREACH, errno.EINVAL, errno.ENOTSUP):
                raise
            return {}


_QUESTIONS: dict[str, dict[str, Any]] = {
    "attr.list": {},
    "config.get": {"banks": True},
    "module.list": {},
    "kvs.namespace-list": {},
    "job-manager.list": {"max_entries": 0},
    "job-manager.queue-list": {},
    "job-manager.stats-get": {},
    "resource.status": {},
    "cron.list": {},
    "overlay.health": {},
}


def _is_of_a_service(command: str) -> bool:
    """Whether an installed Flux has started this process for itself: a job shell, a module, or a job validator.

    Before 0.88, Flux's list of processes has only the first word of each command. For the helpers that is `flux`, so
    the command `flux` counts as a helper, too.
    """
    return (
        command == "flux"
        or command.startswith(("flux job-", "flux module-"))
        or command.rpartition("/")[2] in ("flux-shell", "flux-imp")
    )


def _queue(name: str) -> dict[str, str]:
    return {"name": name} if name else {}


def _root(namespace: str) -> dict[str, Any]:
    return {"namespace": namespace, "flags": 0}


def _read(answers: Mapping[str, dict[str, Any]]) -> Facts:
    facts = Facts()
    facts.attributes = dict.fromkeys(answers["attr.list"].get("names", ()), _NOT_ASKED)
    if "queues" in answers["job-manager.queue-list"]:
        # Without named queues, there is an anonymous one.
        facts.queues = {name: {} for name in answers["job-manager.queue-list"]["queues"] or [""]}
    facts.config = answers["config.get"]
    facts.modules = frozenset(module["name"] for module in answers["module.list"].get("mods", ()))
    spaces = answers["kvs.namespace-list"].get("namespaces", ())
    # Ignore the namespaces of jobs, because they are removed with their jobs.
    names = (str(space["namespace"]) for space in spaces)
    facts.namespaces = frozenset(name for name in names if not name.startswith("job-"))
    facts.jobs = {job["id"]: job for job in answers["job-manager.list"].get("jobs", ())}
    for ranks, drain in answers["resource.status"].get("drain", {}).items():
        facts.drains.update(dict.fromkeys(map(str, decode_idset(ranks)), str(drain.get("reason", ""))))
    facts.cron = {str(task["id"]): str(task.get("name", "")) for task in answers["cron.list"].get("entries", ())}
    facts.health = str(answers["overlay.health"].get("status", "full"))
    return facts


class Verdict:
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
        self._states = [self._ask() if path is None else _load(path)]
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

    def _ask(self) -> State:
        facts = self._inquiry.ask()
        return State(facts, {name: self._inquiry.entries(name) for name in facts.roots})

    def expect(self, request: pytest.FixtureRequest) -> None:
        """Prepare for a wide fixture. If it writes another fixture's key again, the key must outlast that fixture."""
        if self.state.entries != self._states[0].entries and not self._instance.is_suspended:
            with suppress(OSError):
                self._writing[request] = WrittenKeys(self._instance.uri, self._instance.settings.timeout)
                # A fixture that fails is never adopted.
                request.addfinalizer(self._writing[request].close)

    def adopt(self, request: pytest.FixtureRequest) -> Callable[[], None]:
        """Make the present state the baseline, after the set-up of a fixture of wide scope.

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
            "namespaces": sorted(facts.namespaces),
        }
        with open(f"{path}.new", "w", encoding="utf-8") as file:
            json.dump({"facts": values, "entries": self.state.entries}, file)
        os.replace(f"{path}.new", path)

    def check(self) -> Verdict:
        """Compare the state with the baseline, and restore the differences as far as possible."""
        # Usually, keys need no comparison if the root reference equals that of the baseline. But after a fixture has
        # ended, the baseline's root references may not fit its keys, because the fixture's changes were removed.
        may_skip_keys, self.is_due = not self.is_due, False
        verdict = Verdict()
        # Ignore errors: if the instance is not responding, the checks below find that.
        with suppress(FluxError, OSError):
            self._cancel_before_repair(verdict.leaks)
        with suppress(FluxError, OSError):
            self._instance.lifecycle.forget_faults(repair=True)
        self._instance.lifecycle.run.await_killed(_KILL_TIMEOUT)
        dead = {
            rank: code for rank, code in self._instance.lifecycle.run.dead_brokers().items() if rank not in self._dead
        }
        if dead:
            verdict.leaks = [f"broker {rank} exited with code {dead[rank]}" for rank in sorted(dead)]
            verdict.broken = verdict.leaks[0]
            return verdict
        try:
            self._resume(verdict.leaks)
            self._compare(verdict, may_skip_keys=may_skip_keys)
        except (FluxError, OSError) as error:
            verdict.broken = f"the instance is not responding: {error}"
            verdict.leaks.append(verdict.broken)
        return verdict

    def _cancel_before_repair(self, leaks: list[str]) -> None:
        """Cancel the test's pending jobs, which would start when a fault such as a drain ends."""
        lifecycle = self._instance.lifecycle
        if not lifecycle.use.fault_history or lifecycle.run.ends.suspended or lifecycle.run.dead_brokers():
            return
        client, known = lifecycle.client, self.state.facts.jobs
        active = client.rpc("job-manager.list", {"max_entries": 0}, nodeid=0).get(_KILL_TIMEOUT)["jobs"]
        pending = [job for job in active if job["id"] not in known and job["state"] & PENDING]
        for job in _in_order_of_cancellation(pending):
            client.rpc("job-manager.raise", _cancellation(job), nodeid=0).get(_KILL_TIMEOUT)
            client.jobs.result(job["id"], _KILL_TIMEOUT)
            leaks += _describe_active([job])

    def _resume(self, leaks: list[str]) -> None:
        for rank in sorted(self._instance.lifecycle.run.ends.suspended):
            leaks.append(f"broker {rank}, which was stopped (SIGSTOP)")
            self._instance.brokers[rank].cont()

    def _compare(self, verdict: Verdict, *, may_skip_keys: bool) -> None:
        facts = self._inquiry.ask()
        self._remove_ended(facts)
        before = self.state.facts
        if facts.health != before.health:
            verdict.broken = f"the overlay is {facts.health}"
            verdict.leaks.append(verdict.broken)
            return
        changed = self._stale + reloaded(before.modules & facts.modules, before.loads, facts.loads)
        if changed:
            # A module that was reloaded again probably has its old arguments back, so that does not count as a leak.
            verdict.leaks += [f"module {name} reloaded" for name in changed if changed.count(name) == 1]
            verdict.broken = f"module {changed[0]} was reloaded"
            return
        active = list(before.jobs.values())
        has_purged = _Restoration(self._instance, before, facts, verdict.leaks).run()
        if verdict.leaks:
            # Check the facts before restoring the keys. The keys need no check afterwards: the commit succeeds, or
            # raises an error.
            facts = self._inquiry.ask()
            verdict.broken = _difference(before, facts, verdict.leaks)
        verdict.lost_jobs = dict(find_lost_jobs(self._instance.lifecycle.client, active, before, facts))
        if has_purged and PRIMARY in facts.roots:
            facts.roots[PRIMARY] = self._inquiry.kvs(PRIMARY).root().ref
        for name, root in facts.roots.items():
            if name in before.roots and not (may_skip_keys and root == before.roots[name]):
                before.roots[name] = self._restore_keys(name, root, verdict.leaks)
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
    facts.jobs = {int(jobid): job for jobid, job in facts.jobs.items()}
    facts.processes = {
        int(rank): {int(pid): command for pid, command in processes.items()}
        for rank, processes in facts.processes.items()
    }
    return State(facts, values["entries"])


def _difference(before: Facts, now: Facts, leaks: list[str]) -> str:
    """Describe the first fact that was not restored; '' if there is none."""
    for name in ("attributes", "config", "modules", "namespaces", "queues", "drains", "cron", "processes"):
        if getattr(before, name) != getattr(now, name):
            return f"{name} could not be restored ({'; '.join(leaks)})"
    if before.jobs.keys() - now.jobs.keys():
        return f"jobs could not be restored ({'; '.join(leaks)})"
    return "jobs are still active" if now.jobs.keys() - before.jobs.keys() else ""


def _describe_active(jobs: Iterable[dict[str, Any]]) -> list[str]:
    # Other users' jobs are meant to outlast the test.
    own = [job for job in jobs if job.get("userid") not in SIMULATED_USERIDS]
    return [f"job {f58(job['id'])}, which is still active" for job in own]


def _in_order_of_cancellation(jobs: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Put each job before those that it may be waiting for, so that no cancellation starts a job."""
    return sorted(jobs, key=lambda job: (job["state"], job.get("priority", 0), -job["id"]))


def _cancellation(job: dict[str, Any]) -> dict[str, object]:
    return {"id": job["id"], "type": "cancel", "severity": 0}


class _Restoration:
    """Undoes the differences between two states. Each method first adds a line to the leaks for each difference."""

    def __init__(self, instance: FluxInstance, before: Facts, now: Facts, leaks: list[str]) -> None:
        self._has_purged = False
        self._client = instance.lifecycle.client
        self._before = before
        self._now = now
        self._leaks = leaks

    def run(self) -> bool:
        """Undo all differences. Return whether jobs were purged, which is not a leak but changes the KVS."""
        self._end_jobs()
        self._end_processes()
        self._restore_attributes()
        self._restore_services()
        return self._has_purged

    def _rpc(self, topic: str, payload: dict[str, object], rank: int = 0) -> None:
        try:
            ask(self._client, topic, payload, nodeid=rank, timeout=_TIMEOUT)
        except FluxError as error:
            # Ignore processes (ESRCH) and jobs (ENOENT) that have already ended.
            if error.errnum not in (errno.ESRCH, errno.ENOENT):
                self._leaks.append(f"({topic}: {error})")

    def _end_jobs(self) -> None:
        jobs = [jobid for jobid in self._now.jobs if jobid not in self._before.jobs]
        # A cancellation frees resources, which must not go to the jobs that a fixture has held back.
        self._restore_queues(only_stop=True)
        self._leaks += _describe_active(self._now.jobs[jobid] for jobid in jobs)
        for job in _in_order_of_cancellation(self._now.jobs[jobid] for jobid in jobs):
            self._rpc("job-manager.raise", _cancellation(job))
        # Only now start the queues, in which the test may have held jobs back.
        self._restore_queues()
        self._skip_scripts(jobs)
        deadline = time.monotonic() + _TIMEOUT
        for jobid in jobs:
            self._client.jobs.result(jobid, max(deadline - time.monotonic(), 0))
        # Their housekeeping has only started now.
        self._skip_scripts([])
        self._note_ended()
        # Purge inactive jobs. They are not leaks, but the next test would find them in lists.
        ended = {*self._now.inactive, *jobs}.difference(self._before.inactive)
        if ended:
            self._has_purged = True
            self._purge(ended)

    def _skip_scripts(self, jobs: list[int]) -> None:
        """End the modelled scripts of a site, which would hold nodes in the next test, or wait for a manual clock."""
        if any(map(is_idle, (self._now.config or {}).get("job-manager", {}).values())):
            self._rpc("job-manager.skip-scripts", {"ids": jobs})

    def _note_ended(self) -> None:
        """Report a fixture's job if the test has cancelled or purged it. Keep a job that has ended by itself."""
        for jobid in sorted(self._before.jobs.keys() - self._now.jobs.keys()):
            if jobid not in self._now.inactive:
                self._leaks.append(f"job {f58(jobid)} purged")
            elif self._client.jobs.get(jobid, ["result"]).get("result") == CANCELED:
                self._leaks.append(f"job {f58(jobid)} canceled")
            else:
                del self._before.jobs[jobid]
                self._before.inactive.append(jobid)

    def _purge(self, ended: set[int]) -> None:
        if self._before.inactive:
            for jobid in ended:
                # `force` is a number here, although it is a boolean in job-manager.purge.
                self._rpc("job-manager.purge-id", {"id": jobid, "force": 1})
            return
        # Fast path if all inactive jobs can go: purge _BATCH jobs with each request.
        request = {"age_limit": -1.0, "num_limit": 0, "batch": _BATCH, "force": True}
        while self._client.rpc("job-manager.purge", request, nodeid=0).get(_TIMEOUT).get("count", 0) >= _BATCH:
            pass

    def _end_processes(self) -> None:
        for rank, processes in self._now.processes.items():
            leaked = processes.keys() - self._before.processes.get(rank, {}).keys()
            for pid in sorted(leaked):
                self._leaks.append(f"process {processes[pid]} (pid {pid}) on rank {rank}")
                self._rpc("rexec.kill", {"pid": pid, "signum": int(signal.SIGKILL)}, rank)
            deadline = time.monotonic() + _TIMEOUT
            while leaked and time.monotonic() < deadline:
                listed = self._client.rpc("rexec.list", {}, nodeid=rank).get(_TIMEOUT)["procs"]
                leaked &= {process["pid"] for process in listed if process.get("state") != "Z"}
                # Poll, because no event reports the end of a background process.
                time.sleep(_INTERVAL if leaked else 0)

    def _restore_attributes(self) -> None:
        before, now = self._before.attributes, self._now.attributes
        for name in sorted(before.keys() | now.keys()):
            if before.get(name) == now.get(name):
                continue
            if name not in before:
                self._leaks.append(f"attribute {name}")
                self._rpc("attr.rm", {"name": name})
            elif before[name] == _NOT_ASKED:
                # The old value is unknown, so it cannot be restored. The difference remains, and the instance is
                # replaced.
                self._leaks.append(f"attribute {name} removed")
            else:
                self._leaks.append(f"attribute {name}={now.get(name)} (was {before[name]})")
                if name == "clock.mode":
                    # Set the mode through the service, which informs all ranks.
                    self._rpc("clock.mode", {"mode": before[name]})
                else:
                    self._rpc("attr.set", {"name": name, "value": before[name]})

    def _restore_services(self) -> None:
        before, now = self._before, self._now
        for name in sorted(now.namespaces - before.namespaces):
            self._leaks.append(f"KVS namespace {name}")
            self._rpc("kvs.namespace-remove", {"namespace": name})
        for name in sorted(before.namespaces - now.namespaces):
            self._leaks.append(f"KVS namespace {name} removed")
            # Create the namespace again from its old root, whose blobs are still stored.
            self._rpc(
                "kvs.namespace-create", {**_root(name), "rootref": before.roots.get(name), "owner": os.geteuid()}
            )
        self._restore_drains()
        for task in sorted(now.cron.keys() - before.cron.keys(), key=int):
            self._leaks.append(f"cron task {task} ({now.cron[task]})")
            self._rpc("cron.delete", {"id": int(task), "kill": True})
        self._leaks += [
            f"cron task {task} ({before.cron[task]}) removed" for task in before.cron.keys() - now.cron.keys()
        ]
        if before.config != now.config:
            self._leaks.append("configuration")
            self._rpc("config.load", dict(before.config or {}))
        for name in sorted(now.modules - before.modules):
            self._leaks.append(f"module {name}")
            self._rpc("module.remove", {"name": name})
        self._leaks += [f"module {name} removed" for name in sorted(before.modules - now.modules)]

    def _restore_drains(self) -> None:
        before, now = self._before.drains, self._now.drains
        for rank in sorted(before.keys() | now.keys(), key=int):
            if rank not in before:
                self._leaks.append(f"drain of rank {rank} ({now[rank]})")
                self._rpc("resource.undrain", {"targets": rank})
            elif rank not in now:
                self._leaks.append(f"rank {rank} no longer drained")
                self._rpc("resource.drain", {"targets": rank, "reason": before[rank]})
            elif now[rank] != before[rank]:
                self._leaks.append(f"drain of rank {rank} ({now[rank]}, was {before[rank]})")
                self._rpc("resource.drain", {"targets": rank, "reason": before[rank], "mode": "overwrite"})

    def _restore_queues(self, *, only_stop: bool = False) -> None:
        for name, before in self._before.queues.items():
            if name not in self._now.queues:
                # The test has replaced the configuration.
                continue
            if not only_stop:
                self._restore_switch(name, "enable", "disable_reason", "disabled")
            if not only_stop or not before.get("start"):
                self._restore_switch(name, "start", "stop_reason", "stopped")

    def _restore_switch(self, name: str, switch: str, reason: str, word: str) -> None:
        """Restore whether a queue is enabled, or whether it is started, and the reason why not."""
        before, now = self._before.queues[name], self._now.queues[name]
        if now.get(switch) != before.get(switch):
            self._leaks.append(f"queue {name or 'default'} {word if before.get(switch) else 'in use'}")
        elif now.get(reason) != before.get(reason):
            self._leaks.append(f"queue {name or 'default'} {word} ({now.get(reason)}, was {before.get(reason)})")
        else:
            return
        request: dict[str, object] = {**_queue(name), "all": not name, switch: bool(before.get(switch))}
        if before.get(reason):
            request["reason"] = before[reason]
        self._rpc(f"job-manager.queue-{switch}", request)
        now.update({switch: before.get(switch), reason: before.get(reason)})

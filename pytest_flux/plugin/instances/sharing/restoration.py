"""Undo the differences that ``baseline.py`` has found, with requests to the services. It restores the KVS itself.

Job ids, logs, statistics, the attributes of ranks other than 0, the settings of a reloaded jobtap plugin, and the
subscriptions of ``client`` are not reset. A removed jobtap plugin cannot be restored, so it costs a new instance.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from pytest_flux.client.releases import ask
from pytest_flux.plugin.instances.sharing.facts_query import NOT_ASKED, queue_payload, root_payload
from pytest_flux.plugin.instances.sharing.state import Facts
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import CANCELED
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from pytest_flux.protocol.site_model import is_idle
from pytest_flux.system.unpatched import os, signal, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_TIMEOUT = 10.0
_INTERVAL = 0.005
_BATCH = 100


def describe_active(jobs: Iterable[dict[str, Any]]) -> list[str]:
    """A line for each of these jobs that counts as a leak."""
    # Other users' jobs are meant to outlast the test.
    own = [job for job in jobs if job.get("userid") not in SIMULATED_USERIDS]
    return [f"job {f58(job['id'])}, which is still active" for job in own]


def in_order_of_cancellation(jobs: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Put each job before those that it may be waiting for, so that no cancellation starts a job."""
    return sorted(jobs, key=lambda job: (job["state"], job.get("priority", 0), -job["id"]))


def cancellation(job: dict[str, Any]) -> dict[str, object]:
    """The payload of ``job-manager.raise`` that cancels a job."""
    return {"id": job["id"], "type": "cancel", "severity": 0}


class Restoration:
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
        # A plugin may reject a configuration without its table.
        self._restore_plugins()
        self._restore_services()
        return self._has_purged

    def _rpc(self, topic: str, payload: dict[str, object], rank: int = 0) -> None:
        try:
            ask(self._client, topic, payload, nodeid=rank, timeout=_TIMEOUT)
        except FluxError as error:
            # Ignore processes (ESRCH) and jobs (ENOENT) that have already ended, and jobs that need no wait (ECHILD).
            if error.errnum not in (errno.ESRCH, errno.ENOENT, errno.ECHILD):
                self._leaks.append(f"({topic}: {error})")

    def _end_jobs(self) -> None:
        jobs = [jobid for jobid in self._now.jobs if jobid not in self._before.jobs]
        # A cancellation frees resources, which must not go to the jobs that a fixture has held back.
        self._restore_queues(only_stop=True)
        self._leaks += describe_active(self._now.jobs[jobid] for jobid in jobs)
        for job in in_order_of_cancellation(self._now.jobs[jobid] for jobid in jobs):
            self._rpc("job-manager.raise", cancellation(job))
        if jobs:
            # Otherwise an embedded broker would wait for the background processes of tasks that have exited.
            self._client.publish("shell-teardown", {"ids": jobs})
        # Only now start the queues, in which the test may have held jobs back.
        self._restore_queues()
        self._skip_scripts(jobs)
        deadline = time.monotonic() + _TIMEOUT
        for jobid in jobs:
            self._client.jobs.result(jobid, max(deadline - time.monotonic(), 0))
        # Their housekeeping has only started now.
        self._skip_scripts([])
        self._note_ended()
        self._reap({*self._now.zombies, *jobs})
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

    def _reap(self, finished: set[int]) -> None:
        """Wait for the test's waitable jobs, whose results would otherwise go to the next test."""
        for jobid in finished.difference(self._before.zombies, self._before.inactive):
            self._rpc("job-manager.wait", {"id": jobid})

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
            elif before[name] == NOT_ASKED:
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

    def _restore_plugins(self) -> None:
        before, now = self._before, self._now
        if "job-manager" not in before.modules & now.modules:
            # The plugins come and go with their module, which is reported itself.
            return
        # These are no leaks, which would fail suites with --flux-strict that have always left their plugins loaded.
        # The settings of a removed plugin are unknown, so its instance is replaced.
        for name in sorted(now.plugins - before.plugins):
            self._rpc("job-manager.jobtap", {"remove": name})

    def _restore_services(self) -> None:
        before, now = self._before, self._now
        for name in sorted(now.namespaces - before.namespaces):
            self._leaks.append(f"KVS namespace {name}")
            self._rpc("kvs.namespace-remove", {"namespace": name})
        for name in sorted(before.namespaces - now.namespaces):
            self._leaks.append(f"KVS namespace {name} removed")
            # Create the namespace again from its old root, whose blobs are still stored.
            self._rpc(
                "kvs.namespace-create",
                {**root_payload(name), "rootref": before.roots.get(name), "owner": os.geteuid()},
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
        request: dict[str, object] = {**queue_payload(name), "all": not name, switch: bool(before.get(switch))}
        if before.get(reason):
            request["reason"] = before[reason]
        self._rpc(f"job-manager.queue-{switch}", request)
        now.update({switch: before.get(switch), reason: before.get(reason)})

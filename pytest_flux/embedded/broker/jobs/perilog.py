"""Prologs and epilogs: what flux-core's plugin perilog.so does (flux-config-job-manager(5)).

The prolog starts when a job gets its resources, and the job's shells wait for it. If it fails, the job gets a fatal
exception. The epilog starts when the job finishes, and the job keeps its resources until it is done.
A failed epilog raises an exception that is not fatal. A script that runs per rank drains the nodes on
which it fails, before its ``-finish`` event lets the scheduler give them to another job.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.jobs.node_command import IdleCommand, NodeCommand, command_type, nodes_of
from pytest_flux.protocol.fluid import f58_for
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.job_state import RUN
from pytest_flux.protocol.perilog_config import PerilogConfig, Script
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO
from pytest_flux.system.sockets import gethostname

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.reactor.clock import Clock, Timer

NOTHING = PerilogConfig(None, None, [])
_TOLERANCE = 0.0005
"""Because of rounding, a timer can fire this many seconds before the deadline that it was set for."""


class _Run:
    """One script of one job. ``state`` is "running", "canceled" or "timeout"."""

    def __init__(self, job: Job, script: Script, *, is_awaited: bool) -> None:
        self.is_awaited = is_awaited
        self.job = job
        self.script = script
        self.name = f58_for(job.id, os.environ)
        self.command: NodeCommand
        self.state = "running"
        self.status = 0
        self.failed: set[int] = set()
        self.canceled: set[int] = set()
        self.terminated: dict[int, float] = {}
        """For each active rank that was sent SIGTERM, the time of the signal."""
        self.abandoned: set[int] = set()
        """The ranks on which the script outlasted its ``kill-timeout``."""
        self.timer: Timer | None = None
        self.deadline: float | None = None


class Perilog:
    """Runs the scripts of all jobs. ``environ`` returns additional environment variables for them.

    While ``is_shutting_down`` is set, finished jobs get no epilog, as in flux-core.
    """

    def __init__(
        self, clock: Clock, router: Router, log: BrokerLog, events: Events, environ: Callable[[], dict[str, str]]
    ) -> None:
        self.config = NOTHING
        self.is_shutting_down = False
        self._clock = clock
        self._router = router
        self._log = log
        self._events = events
        self._environ = environ
        self._runs: dict[int, _Run] = {}
        self._skipped: set[int] = set()
        events.listen(self._on_event)

    @property
    def running(self) -> list[object]:
        """One object for each script that has processes."""
        return [run for run in self._runs.values() if not isinstance(run.command, IdleCommand)]

    def skip(self, job_ids: set[int]) -> None:
        """Let the modelled scripts of these jobs take no more time."""
        self._skipped = job_ids
        for job_id in job_ids & self._runs.keys():
            self._clock.call_later(0, self._runs[job_id].command.skip)

    def recover(self, jobs: Iterable[Job]) -> None:
        """Fail the scripts that were running when the instance crashed. Their jobs would wait for them forever."""
        for job in [job for job in jobs if job.perilogs and job.id not in self._runs]:
            for name in ("prolog", "epilog"):
                ours = [e for e in job.eventlog if e.get("context", {}).get("description") == f"job-manager.{name}"]
                if ours and ours[-1]["name"] == f"{name}-start":
                    self._raise(job, name, f"instance restarted while the {name} was running")
                    self._post(job, name, "finish", status=1 << 8)

    def _on_event(self, job: Job, event: Event, _: bool) -> None:
        name, prolog, epilog = event["name"], self.config.prolog, self.config.epilog
        if name == "alloc" and prolog is not None and job.state == RUN:
            self._post(job, "prolog", "start")
            self._start(job, prolog)
        elif name == "finish" and epilog is not None and not self.is_shutting_down:
            self._post(job, "epilog", "start")
            self._start(job, epilog)
        elif name == "exception" and event["context"]["severity"] == 0:
            run = self._runs.get(job.id)
            if run is not None and run.is_awaited and run.script.cancel_on_exception and run.command.active:
                self._cancel(run)

    def _cancel(self, run: _Run) -> None:
        ranks = run.command.active - run.terminated.keys()
        run.canceled |= ranks
        # If fake nodes take turns, earlier ones may have timed out. flux-core would have drained those by now.
        self._terminate(run, ranks, "timeout" if run.state == "timeout" and run.canceled else "canceled")
        self._check_timeouts(run)

    def _post(self, job: Job, name: str, what: str, **context: int) -> None:
        self._events.post(job, f"{name}-{what}", {"description": f"job-manager.{name}", **context})

    def _raise(self, job: Job, name: str, note: str) -> None:
        self._events.raise_exception(job, name, 0 if name == "prolog" else 2, note)

    def _start(self, job: Job, script: Script, *, is_awaited: bool = True) -> None:
        _, ranks, hosts = nodes_of(job)
        run = self._runs[job.id] = _Run(job, script, is_awaited=is_awaited)
        variables = {"FLUX_JOB_ID": run.name, "FLUX_JOB_RANKS": ranks, "FLUX_JOB_USERID": str(job.userid)}
        run.command = command_type(script.command)(
            self._clock,
            self._router,
            script.command,
            {**self._environ(), **variables},
            hosts if script.per_rank else {0: hosts.get(0) or gethostname()},
            lambda rank, stream, line: self._output(run, rank, stream, line),
            lambda rank, status, error: self._finished(run, rank, status, error),
            per_rank=script.per_rank,
        )
        run.command.start()
        if job.id in self._skipped:
            self._clock.call_later(0, run.command.skip)
        if script.timeout and run.command.active:
            self._check_after(run, script.timeout)

    def _check_after(self, run: _Run, seconds: float) -> None:
        run.deadline = self._clock.time() + seconds
        run.timer = self._clock.call_later(seconds, lambda: self._check_timeouts(run))

    def _check_timeouts(self, run: _Run) -> None:
        """Act on each node's ``timeout`` and ``kill-timeout``. Waiting for its turn does not count."""
        script, now = run.script, self._clock.time()
        runtimes = run.command.runtimes() if script.timeout else {}
        left = {rank: script.timeout - each for rank, each in runtimes.items() if rank not in run.terminated}
        if late := {rank for rank, seconds in left.items() if seconds < _TOLERANCE}:
            self._terminate(run, late, "timeout")
        left |= {rank: since + script.kill_timeout - now for rank, since in run.terminated.items()}
        # Nodes that are still waiting cannot time out sooner than this.
        waits = [script.timeout] if script.timeout and len(left) < len(run.command.active) else []
        if stuck := {rank for rank in run.terminated if left[rank] < _TOLERANCE}:
            self._abandon(run, stuck)
        waits += [seconds for rank, seconds in left.items() if rank in run.command.active]
        if run.timer is not None:
            run.timer.cancel()
        if waits and run.command.active:
            self._check_after(run, min(waits))

    def _output(self, run: _Run, rank: int, stream: str, line: str) -> None:
        if not any(pattern.search(line) for pattern in self.config.log_ignore):
            self._tell(run, rank, f"{stream}: {line}", LOG_ERR if stream == "stderr" else LOG_INFO)

    def _tell(self, run: _Run, rank: int, text: str, level: int = LOG_ERR) -> None:
        where = f"{run.command.hosts[rank]} (rank {rank})"
        self._log.write(level, f"{run.name}: {run.script.name}: {where}: {text}", "job-manager")

    def _terminate(self, run: _Run, ranks: set[int], state: str) -> None:
        run.state = state
        run.terminated |= dict.fromkeys(ranks, self._clock.time())
        run.command.kill(signal.SIGTERM, ranks)

    def _abandon(self, run: _Run, ranks: set[int]) -> None:
        if not run.abandoned:
            text = f"{run.name}: timed out waiting for SIGTERM to terminate {run.script.name}"
            self._log.write(LOG_ERR, text, "job-manager")
        run.abandoned |= ranks
        run.command.abandon(ranks)

    def _finished(self, run: _Run, rank: int, status: int, error: str | None) -> None:
        run.terminated.pop(rank, None)
        if error is not None:
            self._tell(run, rank, error)
        if status or error is not None:
            run.failed.add(rank)
        if rank not in run.abandoned:
            run.status = max(run.status, status)
        if not run.command.active:
            drains = run.script.per_rank and run.status and run.state != "canceled"
            self._drain(run, run.abandoned or (run.failed - run.canceled if drains else set()))

    def _drain(self, run: _Run, ranks: set[int]) -> None:
        """Drain ranks, and then post the result of the script."""
        if run.timer is not None:
            run.timer.cancel()
        if not ranks:
            self._complete(run, ranks)
            return
        how = {"running": "failed", "timeout": "timed out", "canceled": "canceled then timed out"}[run.state]
        reason = f"{run.script.name} {how} for job {run.name}"
        request = {"targets": encode_idset(ranks), "reason": reason, "mode": "update"}
        self._router.rpc("resource.drain", request, lambda _: self._complete(run, ranks))

    def _complete(self, run: _Run, drained: set[int]) -> None:
        job, name = run.job, run.script.name
        del self._runs[job.id]
        epilog = self.config.epilog if name == "prolog" and (run.status or run.state != "running") else None
        if epilog is not None:
            # The job will have no ``finish`` event, but the epilog must undo what the prolog has done. In flux-core,
            # a job that is still in RUN does not wait for this epilog, and so never logs its end.
            is_awaited = job.state != RUN
            self._post(job, "epilog", "start")
            job.perilogs -= not is_awaited
            self._start(job, epilog, is_awaited=is_awaited)
        if not run.is_awaited:
            return
        if run.abandoned or (run.status and run.state != "canceled"):
            self._raise(job, name, _describe_failure(run, drained))
        self._post(job, name, "finish", status=run.status)

    def query(self) -> dict[str, Any]:
        """What ``flux jobtap query perilog.so`` shows."""
        scripts = {"prolog": self.config.prolog, "epilog": self.config.epilog}
        procs = {
            run.name: {
                "name": run.script.name,
                "state": run.state,
                "total": len(run.command.hosts),
                "active": len(run.command.active),
                "active_ranks": encode_idset(run.command.active),
                "remaining_time": -1 if run.deadline is None else round(run.deadline - self._clock.time()),
            }
            for run in self._runs.values()
        }
        return {"conf": {name: _describe_script(script) for name, script in scripts.items()}, "procs": procs}


def _describe_script(script: Script | None) -> dict[str, object]:
    if script is None:
        return {}
    return {
        "command": script.command,
        "per_rank": script.per_rank,
        "cancel_on_exception": script.cancel_on_exception,
        "timeout": script.timeout,
        "kill-timeout": script.kill_timeout,
    }


def _describe_failure(run: _Run, drained: set[int]) -> str:
    """The note of the exception."""
    code = os.WEXITSTATUS(run.status)
    if run.abandoned:
        how = "canceled then timed out"
    elif run.state == "timeout":
        how = "timed out"
    elif os.WIFSIGNALED(run.status) or code > 128:
        how = f"killed by signal {os.WTERMSIG(run.status) or code - 128}"
    else:
        how = f"exited with code={code}"
    # If nothing was drained, flux-core writes "on unknown (rank (null))".
    ranks = sorted(drained or run.failed)
    hosts = encode_hostlist(run.command.hosts[rank] or "unknown" for rank in ranks)
    return f"{run.script.name} {how} on {hosts} (rank {encode_idset(ranks)})"

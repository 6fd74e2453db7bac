"""Replay a trace as mock jobs, on an instance whose clock jumps.

Each mock job has the size, the length and the submit time of a job in the trace. The client controls the clock (mode
``manual``). It sends a *window* of submissions, each with its time (``clock.at``), then moves the clock to the last
of these times. While the instance works through that time, the client prepares the next window, so neither side waits
for the other. After each window, the client reads and purges the jobs that have ended. So a trace of years fits into
memory on both sides, and the broker does not have to write most of the jobs into its KVS. At the end, the client lets
time jump until no job of the trace is left.

Other jobs in the instance are not changed, and the replay does not wait for them.
"""

from __future__ import annotations

import errno
import itertools
from collections.abc import Iterable
from typing import TYPE_CHECKING

from pytest_flux.client.jobs import signed_request
from pytest_flux.embedded.traces.job import ReplayedJob, TraceJob
from pytest_flux.embedded.traces.options import ReplayOptions
from pytest_flux.embedded.traces.result import Replay
from pytest_flux.protocol.config_tables import queue_policies
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import ACTIVE, INACTIVE, URGENCY_DEFAULT

if TYPE_CHECKING:
    from pytest_flux.client.connection import Connection, Rpc

_PURGE_BATCH = 100
_WINDOW = 500
"""Number of submissions that are sent at a time."""
_CHECK_INTERVAL = 1.0
"""Seconds to wait for jobs before asking whether anything can still happen in the instance."""
_REFUSALS = (errno.EINVAL, errno.EPERM, errno.EOVERFLOW)
"""Error numbers with which an instance refuses jobs that its policies or its size forbid."""


def replay_on(flux: Connection, jobs: Iterable[TraceJob], options: ReplayOptions | None = None) -> Replay:
    """Replay jobs on a running instance. Raises FluxError ENOSYS if its time cannot be moved."""
    return _Replaying(flux, options or ReplayOptions()).run(jobs)


def _end(stream: Rpc) -> None:
    """Cancel a streaming request, and wait until the broker has done so."""
    stream.cancel()
    for _ in stream:
        pass


class _Replaying:
    def __init__(self, flux: Connection, options: ReplayOptions) -> None:
        self._flux = flux
        self._options = options
        self._zero = 0.0
        self._submitted: dict[int, tuple[int, TraceJob]] = {}
        # The keys of ``_ended`` and ``_refused`` are the positions of jobs in the trace.
        self._ended: dict[int, ReplayedJob] = {}
        self._refused: dict[int, tuple[str, str]] = {}

    def run(self, jobs: Iterable[TraceJob]) -> Replay:
        # Borrow the clock: then the broker restores its mode even if this process is killed.
        borrowed = self._flux.rpc("clock.borrow", {"mode": "manual"}, nodeid=0, streaming=True)
        borrowed.get()
        try:
            self._zero = float(self._flux.rpc("clock.now", nodeid=0).get()["now"])
            self._submit_all(self._options.choose_placed(jobs))
            if self._has_other_jobs():
                self._step_to_end()
            else:
                self._set_mode("auto")
                self._wait()
        finally:
            _end(borrowed)
        self._collect()
        ended = [job for _, job in sorted(self._ended.items())]
        result = Replay(ended, [refused for _, refused in sorted(self._refused.items())], self._processors())
        result.policy = self._policy()
        return result

    def _policy(self) -> str:
        """The queue policy in the instance's configuration."""
        policies: list[str] = queue_policies(self._flux.rpc("config.get").get())
        return policies[0] if policies else "the instance's default"

    def _wait(self) -> None:
        """Wait until all jobs of the trace have ended. Cancel those that could never start."""
        drained = self._flux.rpc("job-manager.drain")
        while True:
            try:
                drained.get(_CHECK_INTERVAL)
            except TimeoutError:
                if self._is_moving():
                    continue
                self._collect()
                if not self._cancel_stuck():
                    return
            else:
                return

    def _has_other_jobs(self) -> bool:
        request = {"max_entries": 0, "attrs": [], "constraint": {"states": [ACTIVE]}}
        return any(job["id"] not in self._submitted for job in self._flux.rpc("job-list.list", request).get()["jobs"])

    def _step_to_end(self) -> None:
        """As ``_wait``, but stop time after each event: otherwise other jobs would also run to their end."""
        while True:
            self._step_while_moving()
            is_moving = self._is_moving()
            self._collect()
            if not self._submitted or not (is_moving or self._cancel_stuck()):
                return

    def _step_while_moving(self) -> None:
        """Let time jump until the jobs of the trace have ended, or nothing more seems to happen."""
        stop = self._stop_after({"now": self._zero, "job_events": 0})
        try:
            self._set_mode("auto")
            while self._submitted:
                try:
                    state = stop.get(_CHECK_INTERVAL)
                except TimeoutError:
                    # Not ``_is_moving``: its request gets no response while time is stopped.
                    has_timer = self._flux.rpc("clock.holds", nodeid=0).get()["next"] is not None
                    if not has_timer and not self._flux.rpc("clock.now", nodeid=0).get()["busy"]:
                        break
                    self._collect()
                    continue
                self._collect()
                if self._submitted:
                    # Make the next request first, so that time cannot pass between the two.
                    earlier, stop = stop, self._stop_after(state)
                    _end(earlier)
            self._set_mode("manual")
        finally:
            _end(stop)

    def _stop_after(self, state: dict[str, float]) -> Rpc:
        """Have time stopped at the first event after ``state``, until the request is cancelled."""
        request = {"after": state["now"], "job_events": state["job_events"]}
        return self._flux.rpc("clock.hold", request, nodeid=0, streaming=True)

    def _set_mode(self, mode: str) -> None:
        self._flux.rpc("clock.mode", {"mode": mode}, nodeid=0).get()

    def _cancel_stuck(self) -> bool:
        """Cancel jobs of the trace until another one can start. Return whether one can."""
        for jobid in self._submitted:
            self._cancel(jobid)
            if self._is_moving():
                return True
        return False

    def _is_moving(self) -> bool:
        """Whether something is happening in the instance, or will happen when time moves."""
        state = self._flux.rpc("clock.next", nodeid=0).get()
        return state["next"] is not None or bool(state["busy"])

    def _cancel(self, jobid: int) -> None:
        note = "no future event could start this job"
        request = {"id": jobid, "type": "cancel", "severity": 0, "note": note}
        try:
            self._flux.rpc("job-manager.raise", request).get()
        except FluxError as error:
            # Ignore ENOENT: the job has already ended, because the scheduler refused it once it was the first in the
            # queue.
            if error.errno != errno.ENOENT:
                raise

    def _submit_all(self, jobs: Iterable[tuple[int, TraceJob]]) -> None:
        before: list[tuple[int, TraceJob, Rpc]] = []
        moved: Rpc | None = None
        remaining = iter(jobs)
        while chosen := list(itertools.islice(remaining, _WINDOW)):
            window = [(place, job, self._begin_submit(job)) for place, job in chosen]
            if moved is not None:
                moved.get()
                self._admit(before)
                self._collect()
            moved = self._flux.rpc("clock.advance", {"to": self._zero + chosen[-1][1].submit}, nodeid=0)
            before = window
        if moved is not None:
            moved.get()
        self._admit(before)

    def _begin_submit(self, job: TraceJob) -> Rpc:
        submission = signed_request(self._options.jobspec(job), URGENCY_DEFAULT, 0)
        request = {"time": self._zero + job.submit, "topic": "job-ingest.submit", "payload": submission}
        return self._flux.rpc("clock.at", request, nodeid=0)

    def _admit(self, submitted: list[tuple[int, TraceJob, Rpc]]) -> None:
        for place, job, rpc in submitted:
            try:
                jobid = int(rpc.get()["id"])
            except FluxError as error:
                if error.errno not in _REFUSALS:
                    raise
                self._refused[place] = job.name, str(error.text or error)
                continue
            self._submitted[jobid] = place, job

    def _collect(self) -> None:
        """Read the results of jobs that have ended, and purge these jobs."""
        request = {
            "max_entries": 0,
            "attrs": ["t_submit", "t_run", "t_cleanup", "t_inactive", "exception_note"],
            "constraint": {"states": [INACTIVE]},
        }
        inactive = self._flux.rpc("job-list.list", request).get()["jobs"]
        ours = {values["id"]: values for values in inactive if values["id"] in self._submitted}
        for jobid, values in ours.items():
            place, job = self._submitted.pop(jobid)
            if not values.get("t_run"):
                self._refused[place] = job.name, values.get("exception_note", "")
                continue
            moments = (round(values[name] - self._zero, 6) for name in ("t_submit", "t_run", "t_cleanup"))
            self._ended[place] = ReplayedJob(job.name, job.user, job.processors, job.limit, *moments)
        if len(ours) < len(inactive):
            for purged in [self._flux.rpc("job-manager.purge-id", {"id": jobid, "force": 1}) for jobid in ours]:
                purged.get()
            return
        # Fast path if the instance has no other jobs: send the number of jobs to purge instead of their ids. The
        # broker purges the jobs that ended first, which are the jobs that we have read.
        left = len(ours)
        while left:
            request = {"age_limit": -1.0, "num_limit": 0, "batch": min(left, _PURGE_BATCH), "force": True}
            left -= int(self._flux.rpc("job-manager.purge", request).get()["count"]) or left

    def _processors(self) -> int:
        from pytest_flux.client.resources import Resources

        everything = Resources(self._flux).list().all
        return max(1, everything.count("node" if self._options.whole_nodes else "core"))

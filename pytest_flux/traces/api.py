"""``pytest_flux.replay``: run the jobs of a trace on a simulated cluster."""

from __future__ import annotations

import contextlib
import math
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple, TypedDict, overload

from pytest_flux.protocol.config_tables import QUEUE_POLICIES
from pytest_flux.traces.cluster import Cluster, Priority
from pytest_flux.traces.files import iterate_trace
from pytest_flux.traces.job import TraceJob
from pytest_flux.traces.options import ReplayOptions
from pytest_flux.traces.result import JobFile, Path, Replay, ReplayedJob

if TYPE_CHECKING:
    from typing_extensions import Unpack

_QUIET = 1.0
"""Seconds between two lines of progress, and before the first one."""


class ReplayKeywords(TypedDict, total=False):
    """The keywords that :func:`replay` accepts with or without ``policies``. For type checkers."""

    cores: int
    depth: int | Literal["unlimited"]
    format: str | None
    first: int
    count: int | None
    spacing: float
    scaling: float
    whole_nodes: bool
    banks: Mapping[str, str] | Callable[[str], str | None] | None
    priority: Literal["fair-share"] | Priority | None
    limits: Mapping[str, Mapping[str, int]] | None
    failures: Iterable[tuple[int, float, float]]
    requeue: bool
    dependencies: bool
    timeout: float


@overload
def replay(
    trace: Path | Iterable[TraceJob],
    nodes: int,
    *,
    policy: str = ...,
    csv: Path | None = ...,
    **how: Unpack[ReplayKeywords],
) -> Replay: ...
@overload
def replay(
    trace: Path | Iterable[TraceJob], nodes: int, *, policies: Iterable[str], **how: Unpack[ReplayKeywords]
) -> dict[str, Replay]: ...
def replay(
    trace: Path | Iterable[TraceJob],
    nodes: int,
    *,
    cores: int = 1,
    policy: str = "easy",
    policies: Iterable[str] | None = None,
    depth: int | Literal["unlimited"] = "unlimited",
    format: str | None = None,
    first: int = 0,
    count: int | None = None,
    spacing: float = 1.0,
    scaling: float = 1.0,
    whole_nodes: bool = False,
    banks: Mapping[str, str] | Callable[[str], str | None] | None = None,
    priority: Literal["fair-share"] | Priority | None = None,
    limits: Mapping[str, Mapping[str, int]] | None = None,
    failures: Iterable[tuple[int, float, float]] = (),
    requeue: bool = True,
    dependencies: bool = False,
    timeout: float = math.inf,
    csv: Path | None = None,
) -> Replay | dict[str, Replay]:
    """Replay a trace on a simulated cluster of ``nodes`` nodes with ``cores`` cores each.

    The scheduler of the embedded broker decides when each job starts. No instance is started.

    ``trace`` is a file in Standard Workload Format (``swf``), the output of ``sacct --parsable2`` (``sacct``) or of
    ``flux jobs -a --json`` (``flux``), compressed by gzip or not; or an iterable of TraceJob. ``policy`` is ``fcfs``,
    ``easy`` or ``conservative``. ``depth`` is the number of waiting jobs that the scheduler considers in each pass,
    or ``"unlimited"``. A number makes the replay faster if thousands of jobs wait, but the scheduler then does not
    backfill jobs further back in the queue. The other keywords are those of ReplayOptions: how many jobs to skip
    (``first``) and to replay (``count``), factors for the time between submissions (``spacing``) and the processors
    of a job (``scaling``), whether a processor is a node (``whole_nodes``), and the ``banks`` of users. Returns a
    Replay: a table of jobs, means, the utilisation over time.

    ``priority`` decides which job comes first: ``"fair-share"`` prefers users who have used little processor time. A
    function gets the job, the seconds that it has waited, and the processor seconds of its user, of which half are
    forgotten in a week. The job with the highest result comes first. Without ``priority``, jobs keep the order of
    their submission. ``limits`` has, for a queue of the trace, the most ``jobs`` and ``processors`` that may run at
    the same time, such as ``{"debug": {"jobs": 2, "processors": 64}}``.

    ``failures`` has, for each failure of a node, its rank, and the times at which the node fails and is back, in
    seconds from the start of the replay. Jobs on that node end when it fails. With ``requeue``, they are submitted
    again at that moment.

    With ``dependencies``, a job that the user submitted after the end of an earlier job (fields 17 and 18 of Standard
    Workload Format) is submitted when the earlier job has ended in the replay, not at its recorded time.

    With ``policies``, several policies run at the same time, on all processors of this machine. The result is then a
    dictionary with a Replay for each.

    With ``csv``, each job is written to that file when it ends, so that memory holds only jobs that wait or run. The
    trace must then be in the order of submission.

    Raises OSError and ProtocolError for a trace that cannot be read or has no job to replay, ValueError for a wrong
    option, TimeoutError after ``timeout`` seconds of real time.
    """
    chosen = _check_policies([policy] if policies is None else policies)
    cluster = Cluster(nodes, cores, depth, priority, limits, tuple(failures), requeue)
    cluster.check()
    options = ReplayOptions(first, count, spacing, scaling, whole_nodes, banks)
    jobs = iterate_trace(trace, format) if isinstance(trace, (str, os.PathLike)) else trace
    is_shown = policies is None and sys.stderr.isatty()
    if csv is not None and dependencies:
        raise ValueError(
            "csv=... reads one job at a time: leave out dependencies=True, or use write_csv() of the result"
        )
    study = _Study(cluster, options, dependencies, timeout, time.monotonic(), is_shown)
    jobs = study.in_time(jobs)
    if policies is None:
        return study.run(jobs, policy, csv)
    if csv is not None or policy != "easy":
        single = f"policy={policy!r}" if csv is None else "csv=..."
        raise ValueError(f"{single} is for one policy: leave it out, or leave out policies={policies!r}")
    from pytest_flux.traces.parallel import call_each

    return call_each(partial(study.run, list(jobs)), chosen)


class _Study(NamedTuple):
    """Everything that a replay needs, except the jobs and the policy.

    The replay began at ``begin``, in monotonic time. ``is_shown`` says whether to show its progress.
    """

    cluster: Cluster
    options: ReplayOptions
    dependencies: bool
    timeout: float
    begin: float
    is_shown: bool

    def run(self, jobs: Iterable[TraceJob], policy: str, csv: Path | None = None) -> Replay:
        """Replay jobs. With ``csv``, only those that wait or run are in memory."""
        from pytest_flux.traces.simulation import Simulation

        simulation = Simulation(self.cluster, policy, self.options, self.check_timeout)
        if csv is None:
            jobs = list(jobs)
            self._check_queues(jobs)
            chosen = self.options.choose_placed(jobs)
            if self.dependencies:
                chosen = iter(simulation.set_aside(chosen))
            ended: Sequence[ReplayedJob] = [job for _, job in sorted(self._watch(simulation.run(chosen)))]
        else:
            with contextlib.closing(JobFile(csv)) as ended:
                for _, job in self._watch(simulation.run(self.options.choose_sorted(jobs))):
                    ended.append(job)
        return Replay(ended, simulation.refused(), simulation.processors, simulation.interrupted)

    def _check_queues(self, jobs: list[TraceJob]) -> None:
        """Raise ValueError if there are limits for a queue that the trace does not have."""
        known = {job.queue for job in jobs} if self.cluster.limits else set()
        for queue in self.cluster.limits or ():
            if queue not in known:
                names = ", ".join(map(repr, sorted(known)[:10]))
                raise ValueError(f"limits: no job of the trace is in queue {queue!r}: there is {names}")

    def check_timeout(self) -> None:
        """Raise TimeoutError if the replay has run for too long."""
        if time.monotonic() > self.begin + self.timeout:
            raise TimeoutError(f"the replay did not finish within timeout={self.timeout:g} seconds")

    def in_time(self, jobs: Iterable[TraceJob]) -> Iterator[TraceJob]:
        """Apply the timeout to reading the trace, too."""
        for job in jobs:
            self.check_timeout()
            yield job

    def _watch(self, ended: Iterator[tuple[int, ReplayedJob]]) -> Iterator[tuple[int, ReplayedJob]]:
        """Yield the jobs that have finished, and show their number if ``is_shown``."""
        shown = time.monotonic() + _QUIET if self.is_shown else math.inf
        text = ""
        try:
            for number, job in enumerate(ended):
                if (now := time.monotonic()) > shown:
                    text = f"\r{number:,} jobs replayed"
                    sys.stderr.write(text)
                    sys.stderr.flush()
                    shown = now + _QUIET
                yield job
        finally:
            if text:
                sys.stderr.write(f"\r{' ' * len(text)}\r")


def _check_policies(policies: Iterable[str]) -> list[str]:
    chosen = [] if isinstance(policies, str) else list(policies)
    if not chosen:
        raise ValueError(f"policies={policies!r}: a list of policies is expected")
    for policy in chosen:
        if policy not in QUEUE_POLICIES:
            raise ValueError(f"policy={policy!r}: one of {', '.join(QUEUE_POLICIES)} is expected")
    return chosen

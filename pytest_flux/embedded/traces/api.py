"""``pytest_flux.replay``: run the jobs of a trace on a simulated cluster."""

from __future__ import annotations

import contextlib
import math
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from datetime import tzinfo
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple, TypedDict, overload

from pytest_flux.client.timeouts import to_seconds
from pytest_flux.embedded.traces.cluster import Cluster, Priority
from pytest_flux.embedded.traces.destination import Path, check_destination
from pytest_flux.embedded.traces.files import iterate_trace
from pytest_flux.embedded.traces.job import ReplayedJob, TraceJob
from pytest_flux.embedded.traces.options import ReplayOptions
from pytest_flux.embedded.traces.result import JobFile, Replay
from pytest_flux.embedded.traces.sacct.local_time import find_timezone
from pytest_flux.protocol.config_tables import QUEUE_POLICIES
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from typing import Unpack

    from pytest_flux.client.timeouts import Timeout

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
    timeout: Timeout
    timezone: str | tzinfo | None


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
    timeout: Timeout = math.inf,
    csv: Path | None = None,
    timezone: str | tzinfo | None = None,
) -> Replay | dict[str, Replay]:
    """Replay a trace on a simulated cluster of ``nodes`` nodes with ``cores`` cores each.

    The embedded broker's scheduler decides when each job starts; no instance is started.

    A trace may contain empty lines, and bytes that are not UTF-8, which are escaped. The output of ``sacct`` needs
    the columns ``JobID`` or ``JobIDRaw``; ``Submit``; ``Elapsed``, or both ``Start`` and ``End``; and one of
    ``ReqCPUS``, ``NCPUS``, ``AllocCPUS`` and ``AllocTRES``. Each array task counts as a job, and a job that several
    exports list counts once, with its longest run time. In SWF, the records of a preempted job are combined into one
    job.

    :param trace: The path of a trace file, optionally gzipped, or an iterable of ``TraceJob``.
    :param policy: ``"fcfs"``, ``"easy"`` or ``"conservative"``.
    :param policies: Several policies to run in parallel. The result is then a dict with a ``Replay`` per policy.
        They run one after another if ``priority`` is a function that other processes cannot import.
    :param depth: How many waiting jobs each scheduling pass considers. Jobs further back are not backfilled.
    :param format: ``"swf"``, ``"owf"``, ``"sacct"`` or ``"flux"``. Detected by default.
    :param first: The number of jobs to skip.
    :param count: The maximum number of jobs to replay.
    :param spacing: A factor for the time between submissions.
    :param scaling: A factor for each job's number of processors.
    :param whole_nodes: Give jobs whole nodes instead of cores.
    :param banks: A mapping or function from users to banks.
    :param priority: ``"fair-share"``, or a function ``(job, waited, used)`` whose highest result goes first. ``used``
        is the user's processor seconds, with a half-life of one week. By default, jobs go in submission order.
    :param limits: Limits on the running jobs of each queue, such as ``{"debug": {"jobs": 2, "processors": 64}}``.
    :param failures: Node failures as ``(rank, down, up)``, in seconds from the start of the replay.
    :param requeue: Whether jobs on a failed node are submitted again.
    :param dependencies: Submit a job that follows another (SWF fields 17 and 18) only when that job has finished,
        and the think time has passed. Without a think time, the job also waits for its recorded submission time. If
        the preceding job does not run, the job is submitted at its recorded time.
    :param timeout: Raise ``TimeoutError`` after this much real time.
    :param csv: Write each job to this file when it finishes instead of keeping it in memory. The trace must be sorted
        by submit time. An earlier result in the file is replaced only if the replay succeeds.
    :param timezone: The time zone of the dates in ``sacct`` output, such as ``"America/New_York"``. Defaults to the
        local time zone. If an hour repeats at the end of daylight saving time, the order of the jobs determines which
        of the two is meant.

    Raises ``OSError`` or ``ProtocolError`` if the trace is unreadable or contains no jobs, and ``ValueError`` for an
    invalid argument.
    """
    chosen = _check_policies([policy] if policies is None else policies)
    cluster = Cluster(nodes, cores, depth, priority, limits, tuple(failures), requeue)
    cluster.check()
    options = ReplayOptions(first, count, spacing, scaling, whole_nodes, banks)
    is_shown = policies is None and sys.stderr.isatty()
    study = _Study(cluster, options, dependencies, to_seconds(timeout), time.monotonic(), is_shown, "")
    jobs: Iterable[TraceJob]
    if isinstance(trace, (str, os.PathLike)):
        if csv is not None:
            check_destination("csv", csv, trace)
        study = study._replace(trace=os.path.abspath(trace))
        jobs = iterate_trace(trace, format, find_timezone(timezone), study.check_timeout)
    elif timezone is not None:
        raise ValueError(f"timezone={timezone!r} applies only to a file of sacct output, not to a list of jobs")
    else:
        jobs = trace
    if csv is not None and dependencies:
        raise ValueError("csv= and dependencies=True are mutually exclusive; call write_csv() on the result instead")
    jobs = study.in_time(jobs)
    if policies is None:
        return study.run(jobs, policy, csv)
    if csv is not None or policy != "easy":
        single = f"policy={policy!r}" if csv is None else "csv=..."
        raise ValueError(f"{single} and policies={policies!r} are mutually exclusive")
    from pytest_flux.embedded.traces.parallel import call_each

    return call_each(partial(study.run, list(jobs)), chosen)


class _Study(NamedTuple):
    """Everything that a replay needs, except the jobs and the policy.

    The replay began at ``begin``, in monotonic time. ``is_shown`` says whether to show its progress. ``trace`` is
    the absolute path of the trace, if that is a file.
    """

    cluster: Cluster
    options: ReplayOptions
    dependencies: bool
    timeout: float
    begin: float
    is_shown: bool
    trace: str

    def run(self, jobs: Iterable[TraceJob], policy: str, csv: Path | None = None) -> Replay:
        """Replay jobs. With ``csv``, only those that wait or run are in memory."""
        from pytest_flux.embedded.traces.simulation import Simulation

        simulation = Simulation(self.cluster, policy, self.options, self.check_timeout)
        if csv is None:
            jobs = list(jobs)
            self._check_queues(jobs)
            chosen = self.options.choose_placed(jobs)
            if self.dependencies:
                chosen = iter(simulation.set_aside(chosen))
            ended: Sequence[ReplayedJob] = [job for _, job in sorted(self._watch(simulation.run(chosen)))]
        else:
            finished = self._watch(simulation.run(self.options.choose_sorted(jobs)))
            with contextlib.closing(finished):
                ended = JobFile(csv, (job for _, job in finished))
        result = Replay(ended, simulation.refused(), simulation.processors, simulation.interrupted)
        result.trace, result._trace_path, result.policy = os.path.basename(self.trace), self.trace, policy
        return result

    def _check_queues(self, jobs: list[TraceJob]) -> None:
        """Raise ValueError if there are limits for a queue that the trace does not have."""
        known = {job.queue for job in jobs} if self.cluster.limits else set()
        for queue in self.cluster.limits or ():
            if queue not in known:
                names = ", ".join(map(repr, sorted(known)[:10]))
                raise ValueError(f"limits: no job of the trace is in queue {queue!r}; its queues: {names}")

    def check_timeout(self) -> None:
        """Raise TimeoutError if the replay has run for too long."""
        if time.monotonic() > self.begin + self.timeout:
            raise TimeoutError(f"the replay did not finish within timeout={self.timeout:g} seconds")

    def in_time(self, jobs: Iterable[TraceJob]) -> Iterator[TraceJob]:
        """Apply the timeout to reading the trace, too."""
        for job in jobs:
            self.check_timeout()
            yield job

    def _watch(self, ended: Iterator[tuple[int, ReplayedJob]]) -> Generator[tuple[int, ReplayedJob]]:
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
        raise ValueError(f"policies={policies!r}: expected a list of policies")
    for policy in chosen:
        if policy not in QUEUE_POLICIES:
            raise ValueError(f"policy={policy!r}: valid values: {', '.join(QUEUE_POLICIES)}")
    return chosen

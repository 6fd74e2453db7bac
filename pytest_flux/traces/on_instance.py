"""Replay a trace as mock jobs, on an instance whose clock jumps.

Each mock job has the size, the length and the submit time of a job in the trace. The client controls the clock (mode
``manual``). It sends a *window* of submissions, each with its time (``clock.at``), then moves the clock to the last
of these times. While the instance works through that time, the client prepares the next window, so neither side waits
for the other. After each window, the client reads and purges the jobs that have ended. So a trace of years fits into
memory on both sides, and the broker does not have to write most of the jobs into its KVS. At the end, the client lets
time jump until no job is left.

Other jobs in the instance are not changed, and the replay does not wait for them.
"""

from __future__ import annotations

import codecs
import csv
import errno
import gzip
import io
import itertools
import math
import os
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from pytest_flux.client.jobs import signed_request
from pytest_flux.client.jobspec import MOCK_COMMAND, from_command, set_mock
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.job_state import URGENCY_DEFAULT
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.protocol.text import decode_names, encoding_of
from pytest_flux.traces.formats import TraceJob, UnfitJob, guess_format, parse_trace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TextIO

    from pytest_flux.client.connection import Connection, Rpc

_BEGIN = 50
"""Lines of a file that are read to find its format. There may be a title above the names of the columns."""
_NAMES = "pytest_flux.names"
codecs.register_error(_NAMES, decode_names)
_PURGE_BATCH = 100
_WINDOW = 500
"""Number of submissions that are sent at a time."""
_INACTIVE = 64
_PATIENCE = 1.0
"""Seconds to wait for jobs before asking whether anything can still happen in the instance."""
_REFUSALS = (errno.EINVAL, errno.EPERM, errno.EOVERFLOW)
"""Error numbers with which an instance refuses jobs that its policies or its size forbid."""
_SHORT = 10.0
"""The bounded slowdown (Feitelson and Rudolph) treats shorter jobs as if they had run for this many seconds."""

_DERIVED = ("wait", "turnaround", "bounded_slowdown")
"""Computed columns of the table, in addition to the fields of ReplayedJob."""

Path = str | os.PathLike[str]


class ReplayedJob(NamedTuple):
    """The result of one job of the trace. Times are seconds from the start of the replay."""

    name: str
    user: str
    processors: int
    limit: float
    submit: float
    start: float
    end: float

    # Names that `flux jobs` and dumps use for the same values.

    @property
    def t_submit(self) -> float:
        """The same as ``submit``."""
        return self.submit

    @property
    def t_run(self) -> float:
        """The same as ``start``."""
        return self.start

    @property
    def t_cleanup(self) -> float:
        """The same as ``end``."""
        return self.end

    @property
    def duration(self) -> float:
        """The same as ``limit``."""
        return self.limit

    @property
    def wait(self) -> float:
        """Seconds from submission to start."""
        return self.start - self.submit

    @property
    def turnaround(self) -> float:
        """Seconds from submission to end."""
        return self.end - self.submit

    @property
    def bounded_slowdown(self) -> float:
        """The turnaround divided by the runtime, where jobs under ten seconds count as ten seconds; at least 1."""
        return max(self.turnaround / max(self.end - self.start, _SHORT), 1.0)


_TABLE = (*ReplayedJob._fields, *_DERIVED)


class JobFile(Sequence[ReplayedJob]):
    """Jobs in a table of comma-separated values, which is written job by job and read again whenever it is needed."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._count = 0
        self._file = open(path, "w", newline="", encoding="utf-8")  # noqa: SIM115 - see close()
        self._writer = csv.writer(self._file, lineterminator="\n")
        self._writer.writerow(_TABLE)

    def append(self, job: ReplayedJob) -> None:
        """Write a job."""
        self._count += 1
        self._writer.writerow((*job, *[getattr(job, name) for name in _DERIVED]))

    def close(self) -> None:
        """Close the file. It can be read from now on."""
        self._file.close()

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[ReplayedJob]:
        with open(self._path, newline="", encoding="utf-8") as file:
            rows = csv.reader(file)
            next(rows)
            for name, user, processors, *times in rows:
                limit, submit, start, end = map(float, times[:4])
                yield ReplayedJob(name, user, int(processors), limit, submit, start, end)

    def __getitem__(self, index: Any) -> Any:  # noqa: ANN401 - a job for a number, a list for a slice
        return list(self)[index]


class Replay:
    """The result of a replay: ``jobs`` in the order of the trace, and values computed from them.

    ``processors`` is the number of all processors. ``refused`` has the names of jobs that could never run in this
    instance, also in the order of the trace, and ``reasons`` has the reasons. ``interrupted`` has the names of jobs
    that ended because a node failed. If such a job was submitted again, ``jobs`` has an entry for each run.
    """

    def __init__(
        self,
        jobs: Sequence[ReplayedJob],
        refused: list[tuple[str, str]],
        processors: int,
        interrupted: Iterable[str] = (),
    ) -> None:
        self.jobs = jobs
        self.refused = [name for name, _ in refused]
        self.reasons = [reason for _, reason in refused]
        self.processors = processors
        self.interrupted = list(interrupted)

    def __repr__(self) -> str:
        return f"<Replay of {len(self.jobs)} jobs>"

    @property
    def makespan(self) -> float:
        """Seconds from the first submission to the last end."""
        if not self.jobs:
            return 0.0
        return max(job.end for job in self.jobs) - min(job.submit for job in self.jobs)

    def summary(self) -> dict[str, float]:
        """Numbers and means: ``jobs, refused, makespan, wait, turnaround, bounded_slowdown, utilisation``."""
        totals, busy = dict.fromkeys(_DERIVED, 0.0), 0.0
        for job in self.jobs:
            busy += (job.end - job.start) * job.processors
            for name in _DERIVED:
                totals[name] += getattr(job, name)
        makespan = self.makespan
        return {
            "jobs": len(self.jobs),
            "refused": len(self.refused),
            "makespan": makespan,
            **{name: total / max(len(self.jobs), 1) for name, total in totals.items()},
            "utilisation": busy / (makespan * self.processors) if makespan else 0.0,
        }

    def utilisation(self) -> list[tuple[float, float]]:
        """The share of busy processors over time: pairs of a time at which it changes, and its new value."""
        changes: dict[float, int] = {}
        for job in self.jobs:
            changes[job.start] = changes.get(job.start, 0) + job.processors
            changes[job.end] = changes.get(job.end, 0) - job.processors
        busy, steps = 0, []
        for moment, change in sorted(changes.items()):
            busy += change
            if change:
                steps.append((moment, busy / self.processors))
        return steps

    def table(self) -> list[dict[str, Any]]:
        """One dictionary for each job: the fields of ReplayedJob, and wait, turnaround and bounded_slowdown."""
        return [{**job._asdict(), **{name: getattr(job, name) for name in _DERIVED}} for job in self.jobs]

    def write_csv(self, file: TextIO | Path) -> None:
        """Write the table as comma-separated values, to a path or an open file."""
        if isinstance(file, (str, os.PathLike)):
            with open(file, "w", newline="", encoding="utf-8") as opened:
                self.write_csv(opened)
            return
        writer = csv.DictWriter(file, _TABLE, lineterminator="\n")
        writer.writeheader()
        writer.writerows(self.table())

    def write_html(self, path: Path) -> None:
        """Write an HTML page with the utilisation, the waiting jobs and the schedule. It loads no other files."""
        from pytest_flux.traces.page import write_page

        write_page(path, self)

    def to_frame(self) -> Any:  # noqa: ANN401 - pandas is optional
        """The table as a ``pandas.DataFrame``. Raises ImportError if pandas is not installed."""
        import pandas  # type: ignore[import-untyped,unused-ignore]

        return pandas.DataFrame(self.table())


class ReplayOptions(NamedTuple):
    """Options of a replay.

    The first ``first`` jobs are skipped, then at most ``most`` jobs are replayed. Times between submissions are
    multiplied by ``spacing``, and the number of processors by ``scaling`` (rounded up). With ``whole_nodes``, a job
    gets whole nodes: as many as in the trace, or if the trace does not say, one for each processor. Otherwise it gets
    cores on any nodes. ``banks`` maps users of the trace to banks.
    """

    first: int = 0
    most: int | None = None
    spacing: float = 1.0
    scaling: float = 1.0
    whole_nodes: bool = False
    banks: Mapping[str, str] | Callable[[str], str | None] | None = None

    def check(self) -> None:
        """Raise ValueError, with name and value, for an invalid option."""
        for name, factor in (("spacing", self.spacing), ("scaling", self.scaling)):
            if not 0 < factor < math.inf:
                raise ValueError(f"{name}={factor}: a number of more than 0 is expected")
        if self.first < 0:
            raise ValueError(f"first={self.first}: a number of jobs is expected")
        if self.most is not None and self.most < 1:
            raise ValueError(f"count={self.most}: a number of jobs is expected, at least 1")

    def choose(self, jobs: Iterable[TraceJob]) -> Iterator[TraceJob]:
        """The jobs to replay, scaled, in the order of their submission. The first one is submitted at time 0.

        Raises ValueError as ``check`` does, and ProtocolError if there is no job, or a job cannot be replayed.
        """
        return (job for _, job in self.choose_placed(jobs))

    def choose_placed(self, jobs: Iterable[TraceJob]) -> Iterator[tuple[int, TraceJob]]:
        """As ``choose``, but each job comes with its position in the trace."""
        self.check()
        everything = list(jobs)
        if not everything:
            raise ProtocolError("nothing to replay: the trace has no job that has run")
        if self.first >= len(everything):
            raise ProtocolError(
                f"nothing to replay: the first {self.first} jobs are left out, and the trace has {len(everything)}"
            )
        for job in everything:
            if not math.isfinite(job.submit):
                # Raise the error here, even if the job might be skipped: without a submit time, it cannot be sorted.
                job.check()
        chosen = sorted(enumerate(everything), key=lambda each: each[1].submit)[self.first :][: self.most]
        for _, job in chosen:
            job.check()
        begin = chosen[0][1].submit
        for place, job in chosen:
            yield place, self._scale(job, begin)

    def choose_sorted(self, jobs: Iterable[TraceJob]) -> Iterator[tuple[int, TraceJob]]:
        """As ``choose_placed``, but read the trace job by job. The trace must be in the order of submission.

        Raises ProtocolError for a job that was submitted before the previous job of the trace.
        """
        self.check()
        count, begin, before = 0, math.nan, -math.inf
        last = None if self.most is None else self.first + self.most
        for count, job in enumerate(itertools.islice(jobs, last), 1):
            if count <= self.first:
                continue
            job.check()
            if job.submit < before:
                raise ProtocolError(
                    f"job {job.name[:40]} of the trace was submitted before the one above it: sort the trace by the "
                    "time of submission, or replay it without csv=..."
                )
            begin, before = job.submit if math.isnan(begin) else begin, job.submit
            yield count - 1, self._scale(job, begin)
        if not count:
            raise ProtocolError("nothing to replay: the trace has no job that has run")
        if count <= self.first:
            raise ProtocolError(
                f"nothing to replay: the first {self.first} jobs are left out, and the trace has {count}"
            )

    def _scale(self, job: TraceJob, begin: float) -> TraceJob:
        """Apply the options to a job of the trace. The replay's time 0 is ``begin`` in the trace."""
        processors = (job.nodes if self.whole_nodes else 0) or job.processors
        if job.after:
            job = job._replace(think=job.think * self.spacing)
        return job._replace(
            submit=(job.submit - begin) * self.spacing,
            # Round first, because 100 * 1.1 is slightly more than 110 in floats.
            processors=max(1, math.ceil(round(processors * self.scaling, 6))),
        )

    def duration(self, job: TraceJob) -> float:
        """The time limit of the mock job, at least its run time: some jobs of a trace ran longer than their limit."""
        return max(job.limit, job.runtime) if job.limit else 0.0

    def jobspec(self, job: TraceJob) -> dict[str, Any]:
        """The mock job for a job of the trace."""
        nodes = job.processors if self.whole_nodes else None
        jobspec = from_command(
            MOCK_COMMAND,
            tasks=job.processors,
            nodes=nodes,
            exclusive=self.whole_nodes,
            duration=self.duration(job),
            environment={},
            cwd="/",
            bank=self._bank(job.user),
        )
        set_mock(jobspec, job.runtime)
        return jobspec

    def _bank(self, user: str) -> str | None:
        if self.banks is None:
            return None
        return self.banks.get(user) if isinstance(self.banks, Mapping) else self.banks(user)


def read_trace(path: Path, kind: str | None = None) -> list[TraceJob]:
    """Read a trace, which may be compressed by gzip. Raises OSError, ProtocolError."""
    return list(iterate_trace(path, kind))


def iterate_trace(path: Path, kind: str | None = None) -> Iterator[TraceJob]:
    """Read a trace job by job. Raises OSError, ProtocolError."""
    with open(path, "rb") as start:
        is_compressed = start.peek(2)[:2] == b"\x1f\x8b"
        plain = gzip.GzipFile(fileobj=start) if is_compressed else start
        try:
            lines = io.TextIOWrapper(plain, encoding=encoding_of(plain.peek(4)), errors=_NAMES)
            begin = list(itertools.islice(lines, _BEGIN))
            if any("\0" in line for line in begin):
                how = "pass open_dump(path).trace(), or use `flux replay --format=dump`"
                raise ProtocolError(f"not the text of a trace; if it is a dump, {how}")
            for job in parse_trace(itertools.chain(begin, lines), kind or guess_format("".join(begin))):
                if isinstance(job, UnfitJob):
                    job.problem = f"{os.fspath(path)}: {job.problem}"
                yield job
        except ProtocolError as error:
            raise ProtocolError(f"{os.fspath(path)}: {error}") from None
        except (EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise ProtocolError(f"{os.fspath(path)}: not a whole gzip file: {error}") from None


def replay_on(flux: Connection, jobs: Iterable[TraceJob], options: ReplayOptions | None = None) -> Replay:
    """Replay jobs on a running instance. Raises FluxError ENOSYS if its time cannot be moved."""
    return _Replaying(flux, options or ReplayOptions()).run(jobs)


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
            self._flux.rpc("clock.mode", {"mode": "auto"}, nodeid=0).get()
            self._wait()
        finally:
            borrowed.cancel()
            for _ in borrowed:
                pass
        self._collect()
        ended = [job for _, job in sorted(self._ended.items())]
        return Replay(ended, [refused for _, refused in sorted(self._refused.items())], self._processors())

    def _wait(self) -> None:
        """Wait until all jobs of the trace have ended. Cancel those that could never start."""
        drained = self._flux.rpc("job-manager.drain")
        while True:
            try:
                drained.get(_PATIENCE)
            except TimeoutError:
                if self._is_moving():
                    continue
                self._collect()
                for jobid in self._submitted:
                    self._cancel(jobid)
                    if self._is_moving():
                        # Without the cancelled job, another one can start: wait again.
                        break
                else:
                    return
            else:
                return

    def _is_moving(self) -> bool:
        """Whether something is happening in the instance, or will happen when time moves."""
        state = self._flux.rpc("clock.next", nodeid=0).get()
        return state["next"] is not None or bool(state["busy"])

    def _cancel(self, jobid: int) -> None:
        note = "nothing will happen any more that could start this job"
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
            "constraint": {"states": [_INACTIVE]},
        }
        inactive = self._flux.rpc("job-list.list", request).get()["jobs"]
        ours = [values["id"] for values in inactive if values["id"] in self._submitted]
        for values in inactive:
            if values["id"] not in self._submitted:
                continue
            place, job = self._submitted.pop(values["id"])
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

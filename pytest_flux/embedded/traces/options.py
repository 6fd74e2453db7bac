"""Select and scale the jobs of a trace, and turn them into jobspecs."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from pytest_flux.client.jobspec import MOCK_COMMAND, from_command, set_mock
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.protocol.errors import ProtocolError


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
                raise ValueError(f"{name}={factor}: expected a number > 0")
        if self.first < 0:
            raise ValueError(f"first={self.first}: expected an integer >= 0")
        if self.most is not None and self.most < 1:
            raise ValueError(f"count={self.most}: expected an integer >= 1")

    def choose_placed(self, jobs: Iterable[TraceJob]) -> Iterator[tuple[int, TraceJob]]:
        """The jobs to replay, scaled, with their positions in the trace, in the order of submission from time 0.

        Raises ValueError as ``check`` does, and ProtocolError if there is no job, or a job cannot be replayed.
        """
        self.check()
        everything = list(jobs)
        self._check_length(len(everything))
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
                    f"job {job.name[:40]} of the trace was submitted before the one above it: sort the trace by "
                    "submit time, or replay it without csv=..."
                )
            if math.isnan(begin):
                begin = job.submit
            before = job.submit
            yield count - 1, self._scale(job, begin)
        self._check_length(count)

    def _check_length(self, count: int) -> None:
        if not count:
            raise ProtocolError("nothing to replay: no job in the trace ever ran")
        if count <= self.first:
            raise ProtocolError(
                f"nothing to replay: the first {self.first} jobs are skipped, and the trace has {count}"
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
        """The time limit that the scheduler sees: at least the run time, since backfill needs a limit that holds."""
        return max(job.limit, job.runtime)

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

"""A job as a trace records it, in any format, and as a replay ran it."""

from __future__ import annotations

from typing import NamedTuple

from pytest_flux.protocol.errors import ProtocolError

SHORTEST = 1e-6
"""The run time of a job that is recorded with 0 seconds: the resolution of a virtual clock."""
_SHORT = 10.0
"""The bounded slowdown (Feitelson and Rudolph) treats shorter jobs as if they had run for this many seconds."""
_MOST_SECONDS = 1e10  # three centuries
_MOST_PROCESSORS = 2**31 - 1


class TraceJob(NamedTuple):
    """A job of a trace. ``submit`` is in the trace's own time.

    If ``limit`` is 0, the job has no time limit. If ``nodes`` is 0, the number of nodes is unknown. ``after`` is the
    name of an earlier job: the user waited for its end before submitting this one. ``think`` is the time between that
    end and this submission, or less than 0 if unknown. ``queue`` is a queue of Flux, a partition of Slurm, or a
    number in SWF.
    """

    name: str
    submit: float
    runtime: float
    processors: int
    limit: float = 0.0
    user: str = ""
    nodes: int = 0
    after: str = ""
    think: float = -1.0
    queue: str = ""

    def check(self) -> None:
        """Internal: raise ProtocolError, with name and field, for a job that cannot be replayed."""
        for field, value, least, most in (
            ("submit", self.submit, -_MOST_SECONDS, _MOST_SECONDS),
            ("runtime", self.runtime, SHORTEST, _MOST_SECONDS),
            ("limit", self.limit, 0, _MOST_SECONDS),
            ("processors", self.processors, 1, _MOST_PROCESSORS),
            ("think", self.think, -_MOST_SECONDS, _MOST_SECONDS),
        ):
            # Keep this form of the test: NaN makes every comparison false, so "value < least" would accept NaN.
            if not least <= value <= most:
                raise ProtocolError(
                    f"job {self.name[:40]} of the trace: {field} is {value:g}: expected {least:g} to {most:g}"
                )


class UnfitJob(TraceJob):
    """A job that cannot be replayed. It is an error only if the user chooses this job.

    ``problem`` is the text of the error, with the line.
    """

    problem = ""

    def check(self) -> None:
        """Raise ProtocolError, because this job cannot be replayed."""
        raise ProtocolError(self.problem)


def has_run(t_run: float, t_cleanup: float, *, has_exited: bool) -> bool:
    """Whether a Flux job ran to an end. If it took no virtual time, its tasks must have exited by themselves."""
    return 0 < t_run < t_cleanup or (0 < t_run == t_cleanup and has_exited)


def checked(job: TraceJob, number: int) -> TraceJob:
    """Check the job found in this line. If it cannot be replayed, return an UnfitJob that names the line."""
    try:
        job.check()
    except ProtocolError as error:
        job = UnfitJob(*job)
        job.problem = f"line {number}: {error}"
    return job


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

"""The dependency ``singleton``: a job waits for the other active jobs with its user and name.

As in flux-core's dependency-singleton.c, the jobs with one name have a count and a queue. Whenever the count changes
and then equals the length of the queue, every job is taken to be waiting, and the first one is released.

That plugin has a bug, which is copied here: a job gets a place in the queue each time that it names the dependency.
With two places, it is released one job too early, and fails if it is still active when its second place comes up.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job

SINGLETON = "singleton"


class _Namesakes:
    """The active jobs with one user and name. ``places`` has the number of places of each queued job, in order."""

    def __init__(self) -> None:
        self.active = 0
        self.queued = 0
        self.places: OrderedDict[Job, int] = OrderedDict()

    def add_place(self, job: Job) -> None:
        self.places[job] = self.places.get(job, 0) + 1
        self.queued += 1

    def remove_place(self, job: Job) -> None:
        self.places[job] -= 1
        self.queued -= 1
        if not self.places[job]:
            del self.places[job]


class Singletons:
    """Counts the active jobs that have a name, and calls ``release`` with a singleton when its turn comes."""

    def __init__(self, release: Callable[[Job], None]) -> None:
        self._release = release
        self._namesakes: dict[tuple[int, str | None], _Namesakes] = {}

    def has_namesakes(self, job: Job) -> bool:
        """Whether an active job with the same user and name has been counted."""
        return (job.userid, job.name) in self._namesakes

    def enqueue(self, job: Job) -> None:
        """Give a place in the queue to a job that has namesakes."""
        self._namesakes[job.userid, job.name].add_place(job)

    def count(self, job: Job) -> None:
        """Count an active job."""
        if job.name is not None:
            self._namesakes.setdefault((job.userid, job.name), _Namesakes()).active += 1

    def advance(self, job: Job) -> None:
        """Release the first singleton with the job's name, if the queue has a place for each active job."""
        namesakes = self._namesakes.get((job.userid, job.name))
        if namesakes is not None and namesakes.active == namesakes.queued:
            first = next(iter(namesakes.places))
            namesakes.remove_place(first)
            self._release(first)

    def count_down(self, job: Job) -> None:
        """Stop counting a job that has become inactive."""
        namesakes = self._namesakes.get((job.userid, job.name))
        if namesakes is None:
            return
        if job in namesakes.places:
            namesakes.remove_place(job)
        namesakes.active -= 1
        if namesakes.active:
            self.advance(job)
        else:
            del self._namesakes[job.userid, job.name]

    def forget(self, job: Job) -> None:
        """Remove the places of a job that was refused."""
        namesakes = self._namesakes.get((job.userid, job.name))
        while namesakes is not None and job in namesakes.places:
            namesakes.remove_place(job)

    def query(self) -> dict[str, Any]:
        """The information that ``flux jobtap query`` shows."""
        return {
            f"{userid}:{name}": {
                "count": namesakes.active,
                "singletons": [job.id for job, places in namesakes.places.items() for _ in range(places)],
            }
            for (userid, name), namesakes in self._namesakes.items()
        }

"""Find a job by its name, without reading every job again. Tests call ``wait_job()`` for each job of a sweep."""

from __future__ import annotations

import threading
from collections import defaultdict, deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from pytest_flux.client.job_follow import JobResult


class _Job(Protocol):
    @property
    def name(self) -> str: ...
    def _partial_result(self) -> JobResult: ...


type MakeJob = Callable[[int], _Job]


class JobNames:
    """The names of the jobs of one instance. Flux does not let a job change its name."""

    def __init__(self) -> None:
        self._names: dict[int, str] = {}
        self._indexed: list[int] = []
        # The jobs of each name, starting with the first that may be unfinished. The last one always stays.
        self._by_name: defaultdict[str, deque[int]] = defaultdict(deque)
        self._lock = threading.Lock()

    def name_of(self, jobid: int, make_job: MakeJob) -> str:
        """Return the name of a job. Raises FluxError ENOENT until its event log has been written."""
        if jobid not in self._names:
            self._names[jobid] = make_job(jobid).name
        return self._names[jobid]

    def find(self, name: str, ids: list[int], make_job: MakeJob) -> int | None:
        """Return the oldest unfinished job of this name among ``ids``, or else the last one."""
        with self._lock:
            if ids[: len(self._indexed)] != self._indexed:
                self._indexed.clear()
                self._by_name.clear()
            for jobid in ids[len(self._indexed) :]:
                self._by_name[self.name_of(jobid, make_job)].append(jobid)
                self._indexed.append(jobid)
            named = self._by_name[name]
            while len(named) > 1 and make_job(named[0])._partial_result().state in ("CLEANUP", "INACTIVE"):
                named.popleft()
            return named[0] if named else None

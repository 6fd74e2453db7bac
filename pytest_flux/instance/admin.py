"""What an administrator does to a running instance: drain nodes and stop queues."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, Protocol

from pytest_flux.client.hints import nearest
from pytest_flux.client.jobs import job_id
from pytest_flux.client.nodes import Nodes, as_targets, rank_of_job, ranks_of_queue, ranks_of_targets, read_status
from pytest_flux.client.resources import Resources
from pytest_flux.instance.errors import named
from pytest_flux.instance.job_selector import FIRST_ID, IdOfJob, job_selector
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.idset import encode_idset

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.jobs import JobId


class _Job(Protocol):
    @property
    def id(self) -> int: ...
    @property
    def name(self) -> str | None: ...
    @property
    def state(self) -> str: ...


class NodeSelection(NamedTuple):
    """The arguments that select nodes. ``jobs`` returns the jobs of the test, in order."""

    nodes: Nodes | None
    queue: str | None
    job: JobId | None
    node: int | None
    jobs: Callable[[], Sequence[_Job]]

    def describe(self, method: str) -> str:
        """The call, for error messages."""
        words = [] if self.nodes is None else [repr(self.nodes)]
        keywords = {"queue": self.queue, "job": self.job, "node": self.node}
        words += [f"{name}={value!r}" for name, value in keywords.items() if value is not None]
        return f"{method}({', '.join(words)})"

    def targets(self, flux: Flux, method: str) -> str:
        """The nodes as an idset or a hostlist. Raises TypeError and ValueError."""
        call = self.describe(method)
        if [self.nodes, self.queue, self.job].count(None) != 2 or (self.node is not None and self.job is None):
            raise TypeError(f"{call}: expected either nodes, or queue=, or job= with an optional index node=")
        try:
            if self.job is not None:
                return str(rank_of_job(flux, self._find_job(method), self.node))
            if self.queue is not None:
                return encode_idset(ranks_of_queue(flux, self.queue))
            assert self.nodes is not None
            return as_targets(self.nodes)
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"{call}: {str(error).removeprefix(f'{call}: ')}") from None

    def _find_job(self, method: str) -> int:
        """The id of a job that is named as in a fault. A name selects the oldest running job, or else the last."""
        wanted = job_selector(method, "job", self.job)
        if isinstance(wanted, IdOfJob) and any(job.id == wanted and job != wanted.job for job in self.jobs()):
            raise ValueError("this is a job of another instance")
        if isinstance(wanted, int) and wanted >= FIRST_ID:
            return wanted
        jobs = self.jobs()
        if isinstance(wanted, int):
            found = list(jobs[wanted - 1 : wanted])
        else:
            found = [job for job in jobs if job.name == wanted]
            found = [job for job in found if job.state == "RUN"] or found[-1:]
            with suppress(ProtocolError, ValueError):
                found = found or [job for job in jobs if job.id == job_id(wanted)]
        if not found:
            raise ValueError(f"no such job among the {len(jobs)} submitted so far")
        return found[0].id


def drain(flux: Flux, selection: NodeSelection, reason: str | None) -> None:
    """Stop new jobs from starting on nodes."""
    targets = selection.targets(flux, "drain")
    named(selection.describe("drain"), lambda: Resources(flux).drain(targets, reason, mode=_mode(flux, targets)))


def _mode(flux: Flux, targets: str) -> str | None:
    """Flux refuses to drain a node twice. But the test takes nodes over from a fault, so that they outlast it."""
    from pytest_flux.instance.fault_injection.base import REASON

    status = read_status(flux)
    if any(each.reason == REASON for each in status.drains.values()):
        # Flux reports unknown nodes.
        with suppress(ValueError):
            ranks = ranks_of_targets(status.resources, targets)
            if {status.drains[rank].reason for rank in ranks if rank in status.drains} - {""} == {REASON}:
                return "overwrite"
    return None


def undrain(flux: Flux, selection: NodeSelection) -> None:
    """Let new jobs start on drained nodes."""
    targets = selection.targets(flux, "undrain")
    named(selection.describe("undrain"), lambda: Resources(flux).undrain(targets))


def set_queue(flux: Flux, name: str | None, *, start: bool, reason: str | None = None) -> None:
    """Start or stop one queue, or all queues if ``name`` is None."""
    method = "start_queue" if start else "stop_queue"
    request: dict[str, object] = {"start": start, "all": name is None}
    if name is not None:
        names = flux.rpc("job-manager.queue-list", {}, nodeid=0).get()["queues"]
        if name not in names:
            hint = nearest(str(name), names) if names else f"the instance has no named queues, so call {method}()"
            raise ValueError(f"{method}({name!r}): no such queue: {hint}")
        request["name"] = name
    if reason is not None:
        request["reason"] = reason
    named(f"{method}({name!r})", lambda: flux.rpc("job-manager.queue-start", request, nodeid=0).get())

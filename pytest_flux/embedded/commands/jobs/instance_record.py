"""The ``instance.*`` fields of a job that is a Flux instance."""

from __future__ import annotations

from collections.abc import Iterable

from pytest_flux.client import Flux
from pytest_flux.embedded.commands.field_values import Composite
from pytest_flux.embedded.commands.jobs.query import sum_stats

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.resources import ResourceList
    from pytest_flux.embedded.commands.jobs.job_record import JobRecord


class InstanceRecord:
    """Statistics and resources of one instance."""

    def __init__(self, stats: dict[str, Any], resources: ResourceList) -> None:
        self._stats = sum_stats([stats])
        self._resources = resources

    def field(self, name: str) -> Any:  # noqa: ANN401
        """Return the value of a field. Raises ValueError for an unknown name."""
        stats, resources = self._stats, self._resources
        match name.split("."):
            case ["utilization"]:
                return _share(resources.allocated.count("core"), resources.all.count("core"))
            case ["gpu_utilization"]:
                return _share(resources.allocated.count("gpu"), resources.all.count("gpu"))
            case ["progress"]:
                return _share(stats["inactive"], stats["total"])
            case ["stats"]:
                return f"PD:{stats['pending']} R:{stats['running']} CD:{stats['successful']} F:{stats['failed']}"
            case ["stats", count] if count in stats:
                return stats[count]
            case ["resources", "all" | "up" | "down" | "allocated" | "free" as state, *rest]:
                fields = self._fields_of(state)
                if ".".join(rest) in fields:
                    return fields[".".join(rest)]
        raise ValueError(f"Unknown format field: instance.{name}")

    def _fields_of(self, state: str) -> dict[str, Any]:
        resources = self._resources.of(state)
        summary = resources.summary() if len(resources) else ""
        return {
            "": Composite(summary),
            "state": state,
            "nnodes": resources.count("node"),
            "ncores": resources.count("core"),
            "ngpus": resources.count("gpu"),
            "ranks": Composite(resources.ranks),
            "nodelist": Composite(resources.nodelist),
            "rlist": summary,
            "properties": ",".join(resources.properties),
            "starttime": resources.starttime,
            "expiration": resources.expiration,
        }


def _share(part: int, total: int) -> float | str:
    return part / total if total else ""


def look_into(record: JobRecord) -> InstanceRecord | None:
    """Return data about the instance that runs as a job; None if the job is no instance, or cannot be reached."""
    from pytest_flux.client.resources import Resources

    if not record.uri or record.status != "RUN":
        return None
    try:
        with Flux(record.uri) as flux:
            return InstanceRecord(flux.jobs.stats(), Resources(flux).list())
    except OSError, ValueError:
        return None


def add_instances(records: list[JobRecord], fields: Iterable[str]) -> None:
    """Get the statistics of jobs that are instances, if the output shows them."""
    if any(field.startswith("instance.") for field in fields):
        for record in records:
            record.instance = look_into(record)

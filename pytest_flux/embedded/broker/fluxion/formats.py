"""Jobspecs as Fluxion reads them, and R as it writes it."""

from __future__ import annotations

import json

from pytest_flux.embedded.broker.jobs.request import Request, make_request
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.protocol.resource_set import ResourceSet, is_property

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

UNSATISFIABLE = 'alloc denied due to type="unsatisfiable"'

_PRESENT_TYPES = frozenset({"node", "slot", "core", "gpu"})
_KNOWN_TYPES = _PRESENT_TYPES | {"cluster", "rack", "socket", "ssd", "storage_node", "xor_slot"}


class Allocation(NamedTuple):
    """The resources of a job that starts. ``selection`` is ``immediate``, ``backfill`` or ``reserved``."""

    resources: ResourceSet
    selection: str

    def encode(self) -> dict[str, Any]:
        """Return the job's R (RFC 20). Fluxion sorts ``R_lite`` by the text of the children, not by rank."""
        value = self.resources.encode_for_job()
        value["execution"]["R_lite"].sort(key=lambda entry: json.dumps(entry["children"]))
        return value

    def annotations(self) -> dict[str, Any]:
        """Return the annotations that replace those of the waiting job."""
        return {"sched": {"t_estimate": None, "selection_type": self.selection}}


def read_request(jobspec: dict[str, Any]) -> Request:
    """Like ``make_request``, but raise ProtocolError with Fluxion's note where its parser is stricter."""
    types = _resource_types(jobspec)
    if not types <= _KNOWN_TYPES:
        raise ProtocolError('Value of "type" must be a resource type known to fluxion')
    if not types <= _PRESENT_TYPES:
        raise ProtocolError(UNSATISFIABLE)
    request = make_request(jobspec)
    if jobspec.get("attributes", {}).keys() - {"system", "user"}:
        raise ProtocolError('Unknown key in "attributes"')
    if request.constraint is not None:
        _check_constraint(system_attributes(jobspec)["constraints"])
    return request._replace(need=request.need.settled())


def _resource_types(jobspec: dict[str, Any]) -> set[str]:
    types: set[str] = set()
    levels = [jobspec.get("resources")]
    while levels:
        level = levels.pop()
        for resource in level if isinstance(level, list) else ():
            if isinstance(resource, dict):
                types.add(str(resource.get("type")))
                levels.append(resource.get("with"))
    return types


def _check_constraint(constraint: dict[str, Any]) -> None:
    """Check a constraint that flux-core has accepted."""
    if len(constraint) > 1:
        raise ProtocolError("constraint map may not contain > 1 operation")
    for operator, values in constraint.items():
        for value in values:
            if operator in ("and", "or", "not"):
                _check_constraint(value)
            elif operator == "properties" and not is_property(value.removeprefix("^")):
                raise ProtocolError(f"{value} is invalid")

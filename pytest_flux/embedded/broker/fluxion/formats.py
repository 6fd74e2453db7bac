"""Jobspecs as Fluxion reads them, and R as it writes it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.jobs.request import Request, make_request
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.jobspec import all_resources, system_attributes
from pytest_flux.protocol.resource_set import ResourceSet, is_property

UNSATISFIABLE = 'alloc denied due to type="unsatisfiable"'

_PRESENT_TYPES = frozenset({"node", "slot", "core", "gpu"})
_KNOWN_TYPES = _PRESENT_TYPES | {"cluster", "rack", "socket", "ssd", "storage_node", "xor_slot"}
_RESOURCE_KEYS = frozenset({"type", "count", "unit", "exclusive", "with", "label", "id"})
_MOST_TASK_KEYS = 5
_BAD_CONVERSION = "yaml-cpp: error: bad conversion"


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
    types = {str(resource.get("type")) for resource, _ in all_resources(jobspec)}
    if not types <= _KNOWN_TYPES:
        raise ProtocolError('Value of "type" must be a resource type known to fluxion')
    if not types <= _PRESENT_TYPES:
        raise ProtocolError(UNSATISFIABLE)
    request = make_request(jobspec, exclusive_types=("node",))
    if jobspec.get("attributes", {}).keys() - {"system", "user"}:
        raise ProtocolError('Unknown key in "attributes"')
    if request.constraint is not None:
        _check_constraint(system_attributes(jobspec)["constraints"])
    if objection := next(_objections(jobspec), None):
        what, note = objection
        explain(f"a jobspec has {what}, for which Fluxion denies the job")
        raise ProtocolError(note)
    return request


def _objections(jobspec: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each part of a valid jobspec that Fluxion does not accept, with the note of its denial."""
    if isinstance(system_attributes(jobspec).get("cwd"), (dict, list)):
        yield "an object or array as cwd", _BAD_CONVERSION
    for resource, parents in all_resources(jobspec):
        if not isinstance(resource.get("exclusive", True), bool):
            yield "a number as the value of exclusive", 'Value of "exclusive" must be either "true" or "false"'
        for key in sorted(resource.keys() - _RESOURCE_KEYS):
            yield f"the key {key!r} in a resource", "Unrecognized key in resource mapping"
        if resource.get("exclusive") is False and "slot" in parents:
            yield f"a {resource['type']} with exclusive=false in a slot", UNSATISFIABLE
    tasks = jobspec.get("tasks")
    if not isinstance(tasks, list):
        return
    for task in tasks:
        if isinstance(task, dict):
            yield from _objections_to_task(task)


def _objections_to_task(task: dict[str, Any]) -> Iterator[tuple[str, str]]:
    if not isinstance(task.get("distribution", ""), (str, int, float)):
        yield "a task distribution that is not a string", 'Value of task "distribution" must be a YAML scalar'
    attributes = task.get("attributes")
    if isinstance(attributes, dict):
        for name, value in attributes.items():
            if isinstance(value, (dict, list)):
                yield f"an object or array as the task attribute {name!r}", _BAD_CONVERSION
    if len(task) > _MOST_TASK_KEYS:
        yield f"a task with more than {_MOST_TASK_KEYS} keys", "impossible number of entries in task mapping"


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

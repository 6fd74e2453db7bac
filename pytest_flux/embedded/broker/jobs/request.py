"""The part of a jobspec that schedulers read."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.jobs.resource_pool import Need, Wanted
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes
from pytest_flux.protocol.constraint import Matcher, Node, compile_constraint
from pytest_flux.protocol.jobspec import all_resources, jobspec_counts, system_attributes
from pytest_flux.protocol.limits import MAX_CONSTRAINT_VALUES
from pytest_flux.protocol.resource_set import ResourceSet


class Request(NamedTuple):
    """The resources and the duration that a job requests.

    Requests for equal resources have the same ``key``. Equal constraints have the same ``constraint_key``. A
    ``duration`` of 0 means no limit.
    """

    need: Need
    constraint: Matcher | None
    duration: float
    key: str
    constraint_key: str

    def wanted(self, resources: ResourceSet) -> Wanted | None:
        """A function that tells whether a rank fulfils the constraint; None if every rank does."""
        constraint = self.constraint
        if constraint is None:
            return None
        nodes = resources.nodes
        return lambda rank: constraint(Node(rank, nodes[rank].hostname, resources.properties_of(rank)))


def make_request(jobspec: dict[str, Any], *, exclusive_types: tuple[str, ...] = ("node", "slot")) -> Request:
    """Read the request from a jobspec. Raises ProtocolError, in flux-core's words, if that is not possible.

    A job gets whole nodes if a resource of one of the ``exclusive_types`` is exclusive.
    """
    counts = jobspec_counts(jobspec)
    exclusive = any(each.get("exclusive") and each["type"] in exclusive_types for each, _ in all_resources(jobspec))
    need = Need(*counts[:4], exclusive)
    constraint = system_attributes(jobspec).get("constraints")
    matcher = compile_constraint(constraint, _ask_once_per_host()) if constraint else None
    constraint_key = json.dumps(constraint, sort_keys=True) if constraint else ""
    return Request(need, matcher, counts.duration, repr(need) + constraint_key, constraint_key)


def _is_property(host: str) -> bool:
    if not site_environ.has(changes.NO_HOST_PROPERTIES):
        return True
    explain(f"a constraint has the host name {host} as a property, which no node has; write host:{host}")
    return False


def _ask_once_per_host() -> Callable[[str], bool]:
    """Whether a host's name counts as a property. The answers are kept, because each pass matches the nodes again."""
    return lru_cache(MAX_CONSTRAINT_VALUES)(_is_property)

"""The services named after Fluxion's modules, which `flux module stats` and Fluxion's own tools call."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.service import ALL, Answer, Request, Service, method
from pytest_flux.embedded.broker.fluxion.graph_options import graph_params
from pytest_flux.embedded.broker.fluxion.options import QUEUE_POLICIES
from pytest_flux.protocol.fluid import f58plain
from pytest_flux.protocol.schedulers import FEASIBILITY, QMANAGER, RESOURCE

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.fluxion.modules import Fluxion
    from pytest_flux.embedded.broker.fluxion.queues import Queue


class _FluxionService(Service):
    def __init__(self, router: Router, log: BrokerLog, fluxion: Fluxion) -> None:
        super().__init__(router, log)
        self._fluxion = fluxion


class _ClearableService(_FluxionService):
    @method("stats-clear", roles=ALL)
    def stats_clear(self, request: Request) -> Answer:
        """Reset the statistics. Unlike the modules of flux-core, Fluxion lets guests do so."""
        return super().stats_clear(request)


class QmanagerService(_ClearableService):
    """Describes the queues."""

    name = QMANAGER

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ ``{queues: {NAME: {policy, queue_depth, pending_queues, scheduled_queues, ...}}}``."""
        scheduler = self._fluxion.scheduler
        queues = {} if scheduler is None else scheduler.queues
        return {"queues": {name: _describe(queue) for name, queue in queues.items()}}

    @method("params", roles=ALL)
    def params(self, request: Request) -> Answer:
        """→ ``{params}``: the options of the module, and under each queue's name those of the queue."""
        options = self._fluxion.options[self.name]
        common = {key: options.get(key, "") for key in ("queue-policy", "queue-params", "policy-params")}
        queues = {
            name: {
                "queue-policy": policy.name,
                "queue-params": _join(policy.queue_params),
                "policy-params": _join(policy.policy_params),
            }
            for name, policy in self._fluxion.queue_policies.items()
        }
        if common["queue-policy"] not in QUEUE_POLICIES:
            common["queue-policy"] = "fcfs"
        return {"params": {**common, **queues}}


class ResourceService(_ClearableService):
    """Reports the match policy."""

    name = RESOURCE

    @method("params")
    def params(self, request: Request) -> Answer:
        """→ ``{params}``: the options of the module. The match policy is ``policy``."""
        options = graph_params(self._fluxion.options[self.name])
        return {"params": {**options, "policy": self._fluxion.match_policy.name}}


class FeasibilityService(_FluxionService):
    """Has only the methods of every module. Jobs are checked by the service `feasibility`."""

    name = FEASIBILITY


SERVICES: dict[str, Callable[[Router, BrokerLog, Fluxion], Service]] = {
    service.name: service for service in (ResourceService, FeasibilityService, QmanagerService)
}


def _describe(queue: Queue) -> dict[str, Any]:
    return {
        "policy": queue.policy.name,
        "queue_depth": queue.policy.depth,
        "max_queue_depth": queue.policy.max_depth,
        "queue_parameters": queue.policy.queue_params,
        "policy_parameters": queue.policy.policy_params,
        "pending_queues": {
            "pending": _names(job_id for _, job_id in queue.pending),
            "pending_provisional": [],
            "blocked": _names(job_id for _, job_id in sorted(queue.blocked)),
        },
        "scheduled_queues": {"running": _names(queue.running), "rejected": [], "canceled": []},
    }


def _names(job_ids: Iterable[int]) -> list[str]:
    return [f58plain(job_id) for job_id in job_ids]


def _join(params: dict[str, str]) -> str:
    return ",".join(f"{name}={value}" for name, value in params.items())

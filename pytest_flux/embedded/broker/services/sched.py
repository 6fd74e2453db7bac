"""`sched` and `feasibility`: the scheduler's services for clients."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.service import ALL, Answer, Request, Service, method
from pytest_flux.embedded.broker.jobs.resource_pool import Infeasible
from pytest_flux.embedded.broker.jobs.scheduler import KEEP_ENDS, WINDOW
from pytest_flux.protocol.config_tables import QUEUE_POLICIES
from pytest_flux.protocol.errors import FluxError, ProtocolError

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.alloc import Alloc


def read_depth(options: Mapping[str, Any]) -> int | None:
    """Read the queue depth from the options of the module sched-simple; None means no limit. Raises FluxError EINVAL.

    In flux-core, the queue depth is the number of jobs that the job manager sends to the scheduler at a time. The
    option ``mode`` is an older name for ``queue-depth``. Here, the scheduler sees all jobs, and both options only
    determine how many jobs tools show as sent to the scheduler (``embedded/broker/jobs/window.py``). ``queue-depth``
    also limits how many jobs one pass of the scheduler tries. ``queue-policy`` is our extension.
    """
    policy = options.get("queue-policy", QUEUE_POLICIES[0])
    if policy not in QUEUE_POLICIES:
        expected = ", ".join(QUEUE_POLICIES)
        raise FluxError(errno.EINVAL, f"queue-policy={policy!r} is invalid: must be one of {expected}")
    depth = str(options.get("queue-depth", WINDOW))
    if "mode" in options:
        kind, _, number = options["mode"].partition("=")
        depth = number if kind == "limited" else options["mode"]
    if depth == "unlimited":
        return None
    if not (depth.isdecimal() and int(depth) > 0):
        raise FluxError(errno.EINVAL, f"queue-depth={depth!r} is invalid: must be a positive integer or 'unlimited'")
    return int(depth)


class _SchedulerService(Service):
    def __init__(self, router: Router, log: BrokerLog, alloc: Alloc) -> None:
        super().__init__(router, log)
        self._alloc = alloc


class SchedService(_SchedulerService):
    """Answers requests from clients. The job manager calls the built-in scheduler directly, without messages."""

    name = "sched"
    is_module = False

    @method("expiration")
    def expiration(self, request: Request) -> Answer:
        """``{id, expiration}`` → empty. EINVAL if the scheduler refuses the new end time of a running job."""
        request.field("id", int)
        if request.field("expiration", float) < 0 or self._alloc.scheduler.flags & KEEP_ENDS:
            raise FluxError(errno.EINVAL)
        return None

    @method("resource-status", roles=ALL)
    def resource_status(self, request: Request) -> Answer:
        """→ ``{all, allocated, down}``, each an R. Old tools use this instead of ``resource.sched-status``."""
        # Fluxion answers guests, but sched-simple does not.
        if not request.is_owner and self._alloc.builtin is self._alloc.scheduler:
            raise FluxError(errno.EPERM, "Request requires owner credentials")
        pool = self._alloc.builtin.pool
        if pool is None:
            raise FluxError(errno.ENOSYS)
        sets = {"all": pool.resources, "allocated": pool.allocated(), "down": pool.down()}
        return {name: resources.encode() for name, resources in sets.items()}


class SchedSimpleService(_SchedulerService):
    """The service `sched-simple`, named after flux-core's module for `sched`."""

    name = "sched-simple"

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """→ ``{pending_jobs, sched_passes, ...}``. Members that make no sense here are 0."""
        return {
            "sched_passes": self._alloc.scheduler.passes,
            **dict.fromkeys(("sched_yields", "forecast_passes", "forecast_yields"), 0),
            **dict.fromkeys(("sched_delay", "sched_duration_ewma", "sched_interval_ewma"), 0.0),
            "pending_jobs": self._alloc.counts()["alloc_pending"],
        }

    @method("debug")
    def debug(self, request: Request) -> Answer:
        """Set and return debug flags, which change the behaviour of the scheduler."""
        answer = super().debug(request)
        self._alloc.scheduler.flags = self._debug_flags
        return answer


class FeasibilityService(_SchedulerService):
    """Answers whether a job could ever run in this instance (RFC 27, "Feasibility")."""

    name = "feasibility"
    is_module = False

    @method("check")
    def check(self, request: Request) -> Answer:
        """``{jobspec}`` → empty. EOVERFLOW, with the reason, if the job can never run here."""
        try:
            self._alloc.builtin.check(request.field("jobspec", dict))
        except Infeasible as error:
            raise FluxError(errno.EOVERFLOW, str(error)) from None
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        return None

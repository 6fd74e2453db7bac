"""The kinds of faults, such as a lost node or a killed job.

Each begins and ends its fault with the requests that an administrator, or Flux itself, would send on a cluster.
"""

from __future__ import annotations

from pytest_flux.instance.fault_injection.base import Fault
from pytest_flux.instance.fault_injection.kinds.instance import disconnect, expire, fill_disk, outage, slow
from pytest_flux.instance.fault_injection.kinds.jobs import hold, kill, preempt, time_out
from pytest_flux.instance.fault_injection.kinds.nodes import drain, lose
from pytest_flux.instance.fault_injection.kinds.queues import refuse, stop_queue

KINDS: tuple[type[Fault], ...] = (
    *(kill, preempt, time_out, drain, hold, lose, stop_queue, refuse, slow),
    *(disconnect, expire, fill_disk, outage),
)
"""All kinds. If several of them make a test fail, Hypothesis shows the first."""

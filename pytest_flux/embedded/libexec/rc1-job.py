"""The script rc1 for ``personality="job"`` on an installed Flux: the instance runs jobs on fake cores.

`flux modprobe run` executes this file.
"""

import os
from typing import Any

import flux.kvs
from flux.importer import import_path
from flux.modprobe import task

MODULES = "content content-backing kvs kvs-watch heartbeat resource job-ingest job-info job-manager job-list job-exec"


def setup(context: Any) -> None:  # noqa: ANN401 - Flux has no types
    """Select the modules. modprobe finds their order, and the ranks on which each must be loaded."""
    context.setopt("resource", "noverify")
    # As in flux-core's own tests, the scheduler is sched-simple even if Fluxion is installed, unless it is requested.
    if os.environ.get("PYTEST_FLUX_SCHEDULER") != "fluxion":
        context.setopt("sched-simple", "mode=limited=8")
        context.set_alternative("sched", "sched-simple")
        context.set_alternative("feasibility", "sched-simple")
    context.load_modules([*MODULES.split(), "sched", "feasibility"])


@task("pytest-flux-resources", ranks="0", after=["kvs"], before=["resource"])  # type: ignore[untyped-decorator]
def make_up_resources(context: Any) -> None:  # noqa: ANN401
    """Write an R for the fake cores to the KVS key ``resource.R``.

    The resource module reads this key at its start, to find the resources of an instance that was restarted.
    """
    if not os.environ["PYTEST_FLUX_CORES"]:
        # The brokers discover the counts of cores= and gpus=.
        return
    size = int(context.attr_get("size"))
    ranks = f"0-{size - 1}" if size > 1 else "0"
    lite = {"rank": ranks, "children": {"core": f"0-{int(os.environ['PYTEST_FLUX_CORES']) - 1}"}}
    execution = {"R_lite": [lite], "starttime": 0, "expiration": 0, "nodelist": [context.attr_get("hostlist")]}
    flux.kvs.put(context.handle, "resource.R", {"version": 1, "execution": execution})
    flux.kvs.commit(context.handle)


# Import by path, because modprobe does not make these files importable.
_names = import_path(os.path.join(os.path.dirname(__file__), "named-nodes/rc1.d/name-nodes.py"))
name_nodes, name_topology = _names.store_resources, _names.name_topology
hold_queues = import_path(os.path.join(os.path.dirname(__file__), "restart/rc1.d/hold-queues.py")).hold_queues
end_jobs_first = import_path(os.path.join(os.path.dirname(__file__), "modprobe/cleanup.py")).end_jobs_first

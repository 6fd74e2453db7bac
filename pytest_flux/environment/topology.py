"""The environment variables that give an instance the generated topology of ``cores=`` and ``gpus=``.

Brokers read the topology from a file instead of examining the machine. A second variable tells hwloc that these are
not the machine's CPUs, so that binding succeeds and does nothing. Jobs need both, because they may start brokers.
FLUX_HWLOC_XMLFILE_NOT_THISSYSTEM is no substitute: flux-core's job shell ignores it, and fails to bind its tasks.

The topology has NVIDIA GPUs, and replaces the user's FLUX_HWLOC_XMLFILE. If a batch job on real brokers drops the
variables, as with ``--env=-*``, its steps print errors about CPU affinity; ``--env='*HWLOC*'`` keeps them. Nothing is
bound, so ``resource.rediscover`` in a nested instance finds the whole node, and old releases may log extra cores.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping

FILE = "pytest-flux-topology.xml"
"""The name of the generated file in the rundir, by which we also tell it from a topology of the user."""

XML_FILE = "FLUX_HWLOC_XMLFILE"
THIS_SYSTEM = "HWLOC_THISSYSTEM"


def variables_for(path: str) -> dict[str, str]:
    """The variables that select the generated topology at ``path``."""
    return {XML_FILE: path, THIS_SYSTEM: "0"}


def path_for_rank(path: str, rank: int) -> str:
    """With ``hosts=``, each real broker has a copy of the topology that contains its name."""
    return f"{path}.{rank}"


def _without_rank(path: str) -> str:
    return path.rstrip("0123456789").removesuffix(".")


def variables_in(environ: Mapping[str, str]) -> dict[str, str]:
    """The variables for the generated topology that ``environ`` selects; empty if it selects none."""
    path = _without_rank(str(environ.get(XML_FILE, "")))
    return variables_for(path) if path.endswith(f"/{FILE}") else {}


def withdraw(environ: MutableMapping[str, str]) -> None:
    """Remove the variables of a generated topology, because ``environ`` will be used for another instance."""
    for name in variables_in(environ):
        environ.pop(name, None)


def adopt(environ: MutableMapping[str, str], inside: Mapping[str, str]) -> None:
    """Give ``environ`` the generated topology of the brokers whose environment is ``inside``, and no other one."""
    withdraw(environ)
    environ.update(variables_in(inside))

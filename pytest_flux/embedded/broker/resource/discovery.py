"""Find the resources of this machine: usable cores and gpus.

Only the CPUs that this process is bound to count, unless ``norestrict`` is set (flux-config-resource(5)).
"""

from __future__ import annotations

import functools
import glob
import os
from contextlib import suppress

from pytest_flux.embedded.broker.core.files import read_regular
from pytest_flux.embedded.broker.resource import cgroup
from pytest_flux.embedded.text_file import note
from pytest_flux.environment.topology import THIS_SYSTEM, XML_FILE
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hwloc import AMD, NVIDIA, Topology
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.limits import MAX_CONFIG_FILE
from pytest_flux.protocol.resource_set import Node
from pytest_flux.protocol.text import decode_text
from pytest_flux.system.optional_features import allowed_cpus, use_cpus

_CPUS = "/sys/devices/system/cpu"
_NOT_THIS_SYSTEM = "FLUX_HWLOC_XMLFILE_NOT_THISSYSTEM"


def forget() -> None:
    """Discard the cached results, which a fork with another binding or environment must not inherit."""
    cores.cache_clear()
    described_node.cache_clear()
    gpu_vendors.cache_clear()


@functools.cache
def cores(*, norestrict: bool = False) -> tuple[frozenset[int], ...]:
    """The usable cores in flux-core's order. Each is the set of its processors.

    This is the order of hwloc: by package, where packages are sorted by their first processor.
    """
    allowed = _all_cpus() if norestrict else allowed_cpus()
    found: dict[frozenset[int], int] = {}
    for cpu in sorted(allowed):
        siblings = _idset_file(f"{_CPUS}/cpu{cpu}/topology/thread_siblings_list", [cpu])
        package = _idset_file(f"{_CPUS}/cpu{cpu}/topology/package_cpus_list", [0])
        found.setdefault(frozenset(siblings) & allowed, min(package, default=0))
    return tuple(sorted(found, key=lambda core: (found[core], min(core))))


def _all_cpus() -> frozenset[int]:
    """The CPUs that this process could bind itself to. The kernel leaves out those that its cgroup forbids."""
    bound = allowed_cpus()
    use_cpus(bound.union(_idset_file(f"{_CPUS}/online", list(range(os.cpu_count() or 1)))))
    found = allowed_cpus()
    use_cpus(bound)
    return found


def _idset_file(path: str, default: list[int]) -> list[int]:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return decode_idset(file.read().strip()) or default
    except OSError, ProtocolError:
        return default


def core_count(*, norestrict: bool = False, obeys_quota: bool = True) -> int:
    """The number of cores that a broker offers. Embedded brokers obey their cgroup's quota; flux-core does not."""
    if (described := described_node(norestrict=norestrict)) is not None:
        return described.cores.bit_count()
    quota = cgroup.processors() if obeys_quota else 0
    count = len(cores(norestrict=norestrict))
    return min(count, max(1, int(quota))) if quota else count


def is_foreign() -> bool:
    """Whether the cores are those of another machine's topology, so that tasks cannot be bound to them."""
    return _is_other_system() and described_node(norestrict=False) is not None


def _is_other_system() -> bool:
    return _NOT_THIS_SYSTEM in os.environ or os.environ.get(THIS_SYSTEM) == "0"


@functools.cache
def described_node(*, norestrict: bool) -> Node | None:
    """The node in the topology that FLUX_HWLOC_XMLFILE names (flux-environment(7)). Its host name may be empty.

    As in flux-core, a file that cannot be used is ignored, and a topology of this system is restricted to the CPUs
    that this process may use.
    """
    path = os.environ.get(XML_FILE)
    if not path:
        return None
    try:
        topology = _load_topology(path)
        node = topology.node(topology.hostname() or "")
        count = node.cores.bit_count() if norestrict or _is_other_system() else topology.cores_with(allowed_cpus())
        if count:
            return node._replace(cores=(1 << count) - 1)
        reason = f"it has none of this machine's CPUs; set {_NOT_THIS_SYSTEM}=1"
    except (OSError, ProtocolError) as error:
        reason = str(getattr(error, "strerror", error))
    note(f"{XML_FILE}={path}", f"using the resources of this machine instead: {reason}")
    return None


def _load_topology(path: str) -> Topology:
    return Topology(decode_text(read_regular(path, MAX_CONFIG_FILE), path))


@functools.cache
def gpu_vendors() -> list[str | None]:
    """The vendor of each gpu, in the topology or else in this machine; None if it is unknown."""
    path = os.environ.get(XML_FILE)
    if path:
        # described_node() reports a file that cannot be used.
        with suppress(OSError, ProtocolError):
            return _load_topology(path).gpu_vendors()
    return [*[NVIDIA] * _nvidia_count(), *[AMD] * _rocm_count()]


def gpu_count(*, norestrict: bool = False) -> int:
    """The number of gpus that the drivers report."""
    if (described := described_node(norestrict=norestrict)) is not None:
        return described.gpus.bit_count()
    return _nvidia_count() + _rocm_count()


def _nvidia_count() -> int:
    return len(glob.glob("/proc/driver/nvidia/gpus/*")) or len(glob.glob("/dev/nvidia[0-9]*"))


def _rocm_count() -> int:
    """The number of AMD gpus. The driver also lists processors, which have no compute units and are skipped."""
    count = 0
    for path in glob.glob("/sys/class/kfd/kfd/topology/nodes/*/properties"):
        try:
            with open(path, encoding="ascii", errors="replace") as file:
                properties = dict(line.split()[:2] for line in file if len(line.split()) >= 2)
        except OSError:
            continue
        count += int(properties.get("simd_count", "0")) > 0
    return count

"""Find the resources of this machine: usable cores, memory, gpus."""

from __future__ import annotations

import functools
import glob

from pytest_flux.embedded.broker.resource import cgroup
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.system.optional_features import allowed_cpus

_CPUS = "/sys/devices/system/cpu"


@functools.cache
def cores() -> tuple[frozenset[int], ...]:
    """The usable cores in flux-core's order. Each is the set of its processors.

    This is the order of hwloc: by package, where packages are sorted by their first processor.
    """
    allowed = allowed_cpus()
    found: dict[frozenset[int], int] = {}
    for cpu in sorted(allowed):
        siblings = _idset_file(f"{_CPUS}/cpu{cpu}/topology/thread_siblings_list", [cpu])
        package = _idset_file(f"{_CPUS}/cpu{cpu}/topology/package_cpus_list", [0])
        found.setdefault(frozenset(siblings) & allowed, min(package, default=0))
    return tuple(sorted(found, key=lambda core: (found[core], min(core))))


def _idset_file(path: str, default: list[int]) -> list[int]:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return decode_idset(file.read().strip()) or default
    except (OSError, ProtocolError):
        return default


def core_count() -> int:
    """The number of cores that a broker offers: the usable ones, but no more than its cgroup's quota."""
    quota = cgroup.processors()
    count = len(cores())
    return min(count, max(1, int(quota))) if quota else count


def memory() -> int:
    """The usable memory in bytes: that of the machine, or less if a cgroup limits it."""
    import psutil

    return int(min(psutil.virtual_memory().total, cgroup.memory()))


def gpu_count() -> int:
    """The number of gpus that the drivers report."""
    nvidia = len(glob.glob("/proc/driver/nvidia/gpus/*")) or len(glob.glob("/dev/nvidia[0-9]*"))
    return nvidia + _rocm_count()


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

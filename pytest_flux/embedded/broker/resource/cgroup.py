"""Read the limits of this process's cgroup. Versions 1 and 2 of cgroups may be mounted at the same time."""

from __future__ import annotations

import os
from collections.abc import Iterator

_MOUNT = "/sys/fs/cgroup"


def processors() -> float:
    """The lowest processor quota of our cgroup and its parents, as a number of processors; 0 if there is none."""
    quotas = []
    for directory in _directories("cpu"):
        # The quota and its period are in one file in version 2, and in two files in version 1.
        words = _read(f"{directory}/cpu.max") or [
            *_read(f"{directory}/cpu.cfs_quota_us"),
            *_read(f"{directory}/cpu.cfs_period_us"),
        ]
        # "max" (version 2) and -1 (version 1) mean that there is no quota.
        if len(words) == 2 and words[0].isdigit() and int(words[1]):
            quotas.append(int(words[0]) / int(words[1]))
    return min(quotas, default=0.0)


def version_2() -> str | None:
    """The directory of our cgroup of version 2, if it measures processor time; None if there is none."""
    places = [path for controllers, path in _memberships() if not controllers]
    directories = [f"{mount}{path}" for path in places for mount in _mounts("", "")]
    return next((directory for directory in directories if os.path.exists(f"{directory}/cpu.stat")), None)


def _directories(controller: str) -> Iterator[str]:
    """The directories of our cgroups for a controller, and those of their parents.

    In a container, /proc/self/cgroup may show a path that only exists outside of the container. In that case, only
    the top directory can be read, which is the cgroup of the container.
    """
    for controllers, path in _memberships():
        if not controllers or controller in controllers.split(","):
            for mount in _mounts(controllers, controller):
                below = path.rstrip("/")
                while below:
                    yield mount + below
                    below = below.rpartition("/")[0]
                yield mount


def _mounts(controllers: str, controller: str) -> tuple[str, ...]:
    names = (controllers, controller) if controllers else ("", "unified")
    return tuple(f"{_MOUNT}/{name}".rstrip("/") for name in dict.fromkeys(names))


def _memberships() -> list[tuple[str, str]]:
    """The controllers and the path of each of our cgroups. For version 2, the controllers are empty."""
    try:
        with open("/proc/self/cgroup", encoding="utf-8", errors="surrogateescape") as file:
            fields = [line.rstrip("\n").split(":", 2) for line in file]
    except OSError:
        return []
    return [(controllers, path) for _, controllers, path in fields]


def _read(path: str) -> list[str]:
    """The words in a file; empty if it cannot be read."""
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.read().split()
    except OSError:
        return []

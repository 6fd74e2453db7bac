"""Tell the keys of Flux's services from those of tests. Both can be in one directory, such as ``checkpoint``.

A baseline leaves out the keys of services, and requests their state from the services instead.
"""

from __future__ import annotations

import re

from pytest_flux.client.kvs import PRIMARY
from pytest_flux.protocol.treeobj import DIR, DIRREF, TreeObject

_DIRECTORIES = ("admin", "checkpoint", "job", "modprobe", "resource")
_KEYS = frozenset(
    {
        "admin.eventlog",
        "checkpoint.job-manager",
        "checkpoint.resource",
        "modprobe.stats",
        "resource.R",
        "resource.eventlog",
    }
)
# The directory of a job is named after its id, in groups of four hexadecimal digits (RFC 16).
_OF_JOBS = re.compile(r"job\.[0-9a-f]{4}")


def is_service_directory(namespace: str, name: str, entry: TreeObject) -> bool:
    """Whether an entry of the root is a directory in which services write. Its entries are compared one by one."""
    return namespace == PRIMARY and name in _DIRECTORIES and entry.type in (DIR, DIRREF)


def is_service_key(key: str, entry: TreeObject) -> bool:
    """Whether an entry of such a directory belongs to a service."""
    return key in _KEYS or (entry.type in (DIR, DIRREF) and _OF_JOBS.fullmatch(key) is not None)


def split_key(namespace: str, key: str) -> list[str]:
    """The path to a key among the entries of a baseline, in which ``checkpoint.step`` is a single name."""
    first, *others = key.split(".")
    if namespace == PRIMARY and first in _DIRECTORIES and others:
        return [f"{first}.{others[0]}", *others[1:]]
    return [first, *others]

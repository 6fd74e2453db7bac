"""Quotas of cgroups: the files of both versions, as Linux has them."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

# The kernel's files are replaced in a process of its own.
PROGRAM = """
import builtins, io, json, sys
files = json.loads(sys.argv[1])
real = builtins.open
def opened(path, *how, **options):
    if str(path).startswith(("/sys/fs/cgroup", "/proc/self/cgroup")):
        if path not in files: raise FileNotFoundError(2, "No such file or directory", path)
        return io.StringIO(files[path])
    return real(path, *how, **options)
builtins.open = opened
from pytest_flux.embedded.broker.resource import cgroup
print(cgroup.processors())
"""

UNIFIED = {
    "/proc/self/cgroup": "0::/a/b\n",
    "/sys/fs/cgroup/a/b/cpu.max": "max 100000\n",
    "/sys/fs/cgroup/a/cpu.max": "250000 100000\n",
}
OLD = {
    "/proc/self/cgroup": "5:memory:/a\n4:cpu,cpuacct:/a/b\n0::/other\n",
    "/sys/fs/cgroup/cpu,cpuacct/a/b/cpu.cfs_quota_us": "150000\n",
    "/sys/fs/cgroup/cpu,cpuacct/a/b/cpu.cfs_period_us": "100000\n",
    "/sys/fs/cgroup/cpu,cpuacct/a/cpu.cfs_quota_us": "-1\n",
    "/sys/fs/cgroup/cpu,cpuacct/a/cpu.cfs_period_us": "100000\n",
}
CONTAINER = {
    "/proc/self/cgroup": "4:cpu:/docker/1234\n",
    "/sys/fs/cgroup/cpu/cpu.cfs_quota_us": "50000\n",
    "/sys/fs/cgroup/cpu/cpu.cfs_period_us": "100000\n",
}


@pytest.mark.parametrize(
    ("files", "expected"),
    [(UNIFIED, "2.5"), (OLD, "1.5"), (CONTAINER, "0.5"), ({}, "0.0")],
    ids=["version 2", "version 1", "container", "none"],
)
def test_quotas(files: dict[str, str], expected: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, json.dumps(files)], capture_output=True, text=True, check=True, timeout=60
    )
    assert done.stdout.strip() == expected

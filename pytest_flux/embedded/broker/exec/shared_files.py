"""Report running jobs that have the same output file, if one of them has several nodes.

The shells of such a job all append to the file, so they can neither notice another writer nor overwrite its lines as
flux-core does. For jobs on one node, ``output.py`` does both.
"""

from __future__ import annotations

import os
from typing import Any

from pytest_flux.embedded import pedantic
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.resource_set import ResourceSet


class SharedFiles:
    """The output files of the running jobs of an instance."""

    def __init__(self) -> None:
        self._paths: dict[int, set[str]] = {}
        self._wide_jobs: set[int] = set()

    def add(self, job_id: int, jobspec: dict[str, Any], resources: dict[str, Any]) -> None:
        """Record a job that is starting, and report the files that it shares."""
        by_name = _fixed_paths(jobspec)
        paths = set(by_name.values())
        if not paths:
            return
        nnodes = len(ResourceSet.decode(resources))
        if nnodes > 1 and len(paths) < len(by_name):
            # flux-core opens the file under each name, so the job's own streams are two writers.
            pedantic.mention("jobs share an output file", path=min(paths))
        others = set(self._paths) if nnodes > 1 else self._wide_jobs
        for other in others:
            if shared := paths & self._paths[other]:
                pedantic.mention("jobs share an output file", path=min(shared))
                break
        self._paths[job_id] = paths
        if nnodes > 1:
            self._wide_jobs.add(job_id)

    def remove(self, job_id: int) -> None:
        """Forget a job that has finished."""
        self._paths.pop(job_id, None)
        self._wide_jobs.discard(job_id)


def _fixed_paths(jobspec: dict[str, Any]) -> dict[str, str]:
    """The files that a job truncates, by name, without devices and the names that have tags."""
    system = value_at(jobspec, "attributes", "system")
    output = value_at(system, "shell", "options", "output")
    if value_at(output, "mode") == "append":
        return {}
    paths = {}
    for stream in ("stdout", "stderr"):
        name = value_at(output, stream, "path")
        if isinstance(name, str) and "{{" not in name:
            path = os.path.abspath(os.path.join(str(value_at(system, "cwd") or ""), name))
            if os.path.dirname(path) not in ("/dev", "/dev/fd"):
                paths[name] = path
    return paths

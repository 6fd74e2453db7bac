"""The submissions that embedded brokers have recorded (embedded/broker/jobs/submission_log.py)."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, BinaryIO

from pytest_flux.environment import scratch
from pytest_flux.plugin.features.verify.site import Site
from pytest_flux.protocol.fluid import f58, parse_fluid
from pytest_flux.protocol.job_spool import SUBMISSIONS
from pytest_flux.protocol.jobspec import Jobspec, decode_jobspec, system_attributes
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle

Recording = dict[str, list[str]]
"""For each site, its submissions. Both are JSON."""

_LABELS = ("cwd", "files", "job", "shell")
"""The system attributes with names, paths and scripts, which Flux does not read before the job starts."""


class Submission:
    """One job of the log. Raises ValueError, LookupError or TypeError if the request contains no jobspec.

    ``data`` is the jobspec as it was sent. ``error`` is the reason if the test's instance rejected it.
    ``parents`` are the enclosing jobs, outermost first. ``address`` identifies the job among those of all instances.
    ``role`` is "guest", "owner", or "setup" for ``flux_instance.owner``. ``leniencies`` are the known differences
    that the request relies on. The instance had run for ``age`` seconds, and had ``time_left``.
    """

    def __init__(self, line: str, site: Site) -> None:
        entry = json.loads(line)
        request = json.loads(entry["request"])
        self.data, _ = unwrap_none(str(request["J"]))
        self.jobspec = decode_jobspec(self.data)
        self.system = system_attributes(self.jobspec)
        self.urgency, self.flags = int(request["urgency"]), int(request["flags"])
        self.role: str = entry["role"]
        self.leniencies = sorted({*map(str, request.get("leniencies", ())), *entry["leniencies"]})
        self.age: float = entry["age"]
        self.time_left: float = entry["time_left"]
        self.error: str = entry["error"]
        self.parents = [parse_fluid(name) for name in entry["parents"].split("/") if name]
        self.address = (entry["log"], *self.parents, entry["jobid"])
        self.site = site
        job = "a rejected job" if self.error else f"job {f58(entry['jobid'])}"
        self.title = f"{job} inside job {f58(self.parents[-1])}" if self.parents else job

    def without(self, *names: str, **changes: object) -> Jobspec:
        """The jobspec without these system attributes, and with the changed ones."""
        if not self.system:
            return self.jobspec
        system = {name: value for name, value in self.system.items() if name not in names}
        return {**self.jobspec, "attributes": {**self.jobspec["attributes"], "system": system | changes}}

    def without_gpus(self) -> Jobspec:
        """The jobspec without its GPUs and dependencies. It must have passed Flux's validation."""
        return {**self.without("dependencies"), "resources": _without_gpus(self.jobspec["resources"])}

    def key(self, *, is_exact: bool) -> str:
        """A text that is equal for requests that get the same answer.

        Directories and variables differ in every test, and arguments and names in every job of a sweep. Flux only
        checks their types. ``is_exact`` is for sites whose own plugins may read them.
        """
        jobspec = self.jobspec
        if not is_exact:
            changes = {name: _blanked(self.system[name]) for name in _LABELS if name in self.system}
            if isinstance(environment := self.system.get("environment"), dict):
                changes["environment"] = {
                    name: value for name, value in environment.items() if not _is_ordinary(value)
                }
            jobspec = {**self.without(**changes), "tasks": _without_arguments(jobspec.get("tasks"))}
        return json.dumps([jobspec, self.urgency, self.flags, self.role, bool(self.parents)])

    def constrains(self, operator: str) -> bool:
        """Whether the constraints (RFC 31) use this operator at any depth."""
        return f'"{operator}":' in json.dumps(self.system.get("constraints"))


def _without_gpus(vertices: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [
        {**vertex, "with": _without_gpus(vertex["with"])} if "with" in vertex else vertex
        for vertex in vertices
        if vertex["type"] != "gpu"
    ]


def _is_ordinary(value: object) -> bool:
    return isinstance(value, str) and value.isascii() and "\0" not in value


def _blanked(value: object) -> object:
    """A copy in which all ordinary strings are equal, except for empty ones."""
    if isinstance(value, dict):
        return {key: _blanked(member) for key, member in value.items()}
    if isinstance(value, list):
        return list(map(_blanked, value))
    return "text" if value and _is_ordinary(value) else value


def _without_arguments(tasks: Any) -> object:  # noqa: ANN401 - a rejected jobspec may contain any JSON
    match tasks:
        # The validator require-instance looks for `flux start` and `flux broker`.
        case [{"command": [str(program), *arguments]} as task] if os.path.basename(program) != "flux":
            return [{**task, "command": [program, *map(_blanked, arguments)]}]
    return tasks


class Recorder:
    """Makes instances record their submissions, and reads them."""

    def __init__(self) -> None:
        self._logs: dict[str, tuple[Lifecycle, BinaryIO]] = {}
        self._sites: dict[str, str] = {}
        self._recording: Recording = {}

    def watch(self, lifecycle: Lifecycle) -> None:
        """Record the submissions to an embedded instance from now on, until it stops."""
        path = f"{scratch.directory_of(lifecycle.run.long_rundir)}/{SUBMISSIONS}"
        if path in self._logs:
            with self._logs.pop(path)[1] as file:
                self._read(file)
        # The file stays open, so that we can still read it after the instance has removed its directory.
        file = open(path, "a+b")
        self._logs[path] = lifecycle, file
        # Later jobs may refer to a site that was recorded for another worker.
        file.seek(0)
        self._read(file, skips_jobs=True)

    def take(self) -> Recording:
        """Return the submissions that were recorded since the last call."""
        for path, (lifecycle, file) in list(self._logs.items()):
            self._read(file)
            if not lifecycle.is_running:
                self._drop(path)
        recording, self._recording = self._recording, {}
        return recording

    def _read(self, file: BinaryIO, *, skips_jobs: bool = False) -> None:
        *lines, incomplete = file.read().decode().split("\n")
        file.seek(file.tell() - len(incomplete))
        for line in lines:
            kind, key, text = line.split(" ", 2)
            if kind == "site":
                # Most tests of a run have the same site, which may be large.
                self._sites[key] = sys.intern(text)
            elif not skips_jobs:
                self._recording.setdefault(self._sites[key], []).append(text)

    def _drop(self, path: str) -> None:
        lifecycle, file = self._logs.pop(path)
        file.close()
        # The rundir may outlive the run. Only an instance that other workers share must go on recording.
        if lifecycle.can_be_restored:
            with suppress(FileNotFoundError):
                os.unlink(path)

    def close(self) -> None:
        """Stop recording."""
        for path in list(self._logs):
            self._drop(path)

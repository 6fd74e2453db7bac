"""The parts of a job's request that only the full summary shows.

Everything in the jobspec is shown unless this module leaves it out, so that any option changes a snapshot.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Iterator, Mapping
from typing import Any

from pytest_flux.instance.history import own_jobs
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.job_state import (
    NAMED_VARIABLES,
    SUBMISSION_FLAGS,
    URGENCY_DEFAULT,
)
from pytest_flux.protocol.jobspec import Jobspec, jobspec_counts, system_attributes
from pytest_flux.system.limits import soft_limits
from pytest_flux.system.shadowing import import_standard

_SHOWN_ELSEWHERE = frozenset(
    f"system.{name}"
    for name in (
        "bank",
        "constraints",
        "cwd",
        "dependencies",
        "duration",
        "files",
        "job.name",
        NAMED_VARIABLES,
        "queue",
        "shell.options",
    )
)
_OPTIONS_OF_INSTANCES = {
    "exit-timeout": "none",
    "mpi": "none",
    "output.stdout.path": "flux-{{id}}.out",
    "per-resource.type": "node",
    "pmi": "simple",
}
"""The shell options that `flux batch` and `flux alloc` add."""

_BEGIN_TIME_STEP = 10
"""A relative begin time is rounded up to this many seconds, because submitting takes a moment."""


def describe(
    jobspec: Jobspec, submit: Mapping[str, Any], outer: Jobspec | None, *, is_instance: bool
) -> Iterator[tuple[str, str]]:
    """Yield a title and a text for each option. ``submit`` is the event's context, ``outer`` the enclosing job."""
    system, counts = system_attributes(jobspec), jobspec_counts(jobspec)
    if is_instance and (counts.cores_per_slot > 1 or counts.gpus_per_slot):
        yield "slots", str(counts.nslots)
    if submit["urgency"] != URGENCY_DEFAULT:
        yield "urgency", str(submit["urgency"])
    if flags := [name for name, flag in sorted(SUBMISSION_FLAGS.items()) if submit["flags"] & flag]:
        yield "flags", ", ".join(flags)
    if system.get("constraints"):
        yield "requires", _as_text(system["constraints"])
    options, defaults = _shell_options(jobspec), _OPTIONS_OF_INSTANCES if is_instance else {}
    inherited = {} if outer is None else _shell_options(outer)
    for path, value in options.items():
        is_implied = path.endswith(".type") and f"{path.removesuffix('.type')}.path" in options
        is_inherited = path.startswith("rlimit.") and value in (inherited.get(path), *_own_limits(path[7:]))
        if not (is_implied or is_inherited or (path, value) in defaults.items()):
            yield f"option {path}", _as_text(value)
    for path, value in _flatten(jobspec["attributes"], "", _SHOWN_ELSEWHERE | {f"system.{own_jobs.ATTRIBUTE}"}):
        yield f"attribute {path.removeprefix('system.')}", _as_text(value)
    for name, file in sorted(system.get("files", {}).items()):
        if name != "script" or not is_instance:
            yield f"file {name}", _content(file)


def begin_time(value: str, t_submit: float) -> str:
    """Describe a ``begin-time`` dependency by its distance from the submission."""
    steps = math.ceil(round(float(value) - t_submit, 3) / _BEGIN_TIME_STEP)
    return f"begin-time:+{format_duration(steps * _BEGIN_TIME_STEP)}" if steps > 0 else "begin-time:past"


def _shell_options(jobspec: Jobspec) -> dict[str, Any]:
    return dict(_flatten(system_attributes(jobspec).get("shell", {}).get("options", {}), "", frozenset()))


def _own_limits(name: str) -> list[int | None]:
    """The values that a job has for a resource limit by default. Brokers raise the number of open files."""
    resource = import_standard("resource")
    hard = [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] if name == "nofile" else []
    return [soft_limits().get(name), *hard]


def _flatten(table: Mapping[str, Any], prefix: str, skipped: frozenset[str]) -> Iterator[tuple[str, Any]]:
    for key, value in sorted(table.items()):
        if f"{prefix}{key}" in skipped:
            continue
        if isinstance(value, dict) and value:
            yield from _flatten(value, f"{prefix}{key}.", skipped)
        else:
            yield f"{prefix}{key}", value


def _content(file: Mapping[str, Any]) -> str:
    text = _as_text(file.get("data", ""))
    if file.get("encoding") == "base64":
        return f"binary, SHA-256 {hashlib.sha256(text.encode()).hexdigest()[:12]}"
    return text


def _as_text(value: object) -> str:
    """Return JSON, or a string without quotes if it cannot be taken for JSON."""
    if isinstance(value, str) and value:
        try:
            json.loads(value)
        except ValueError, RecursionError:
            return value
    return json.dumps(value, sort_keys=True, ensure_ascii=False)

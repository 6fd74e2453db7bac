"""Make a jobspec (RFC 14) from the keywords of `flux submit` and of flux-core's ``JobspecV1.from_command``.

The two have different names for the same thing: ``-n``, ``ntasks`` and ``num_tasks``. We accept the names of
``from_command``, and the long options of the command line with underscores. For any other keyword, an error suggests
the nearest one. If we ignored it, the job would run without the intended setting, such as a time limit.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypedDict

from pytest_flux.client.hints import nearest
from pytest_flux.client.jobspec import from_command, set_attribute
from pytest_flux.client.timeouts import suggest_duration
from pytest_flux.environment.mpi_variables import without_copied
from pytest_flux.instance.copying import copy_containers
from pytest_flux.instance.settings import Path
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.hidden_values import Environment
from pytest_flux.protocol.job_state import (
    NAMED_VARIABLES,
    SUBMISSION_FLAGS,
    URGENCIES,
    URGENCY_DEFAULT,
)
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.jobs import HasJobspec

Command = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]


class AllocationKeywords(TypedDict, total=False):
    """The keywords of :meth:`FluxInstance.allocation`, for type checkers. None stands for the default."""

    num_tasks: int | None
    ntasks: int | None
    tasks: int | None
    nodes: int | None
    num_nodes: int | None
    cores_per_task: int | None
    gpus_per_task: int | None
    exclusive: bool | None
    time_limit: float | str | datetime.timedelta | None
    duration: float | str | datetime.timedelta | None
    env: Mapping[str, str] | None
    environment: Mapping[str, str] | None
    cwd: Path | None
    name: str | None
    job_name: str | None
    queue: str | None
    bank: str | None
    dependency: str | Sequence[str] | None
    begin_time: datetime.datetime | float | None
    requires: str | None
    attributes: Mapping[str, object] | None
    shell_options: Mapping[str, object] | None
    urgency: int | str | None
    flags: str | Sequence[str] | None


class SubmitKeywords(AllocationKeywords, total=False):
    """The keywords of :meth:`FluxInstance.submit`: those of an allocation, and those for the job's streams."""

    input: Path | None
    output: Path | None
    error: Path | None
    stdin: Path | None
    stdout: Path | None
    stderr: Path | None
    label_io: bool | None
    label: bool | None
    unbuffered: bool | None


# Keywords that are passed on to client.jobspec, each with the name that client.jobspec has for it.
_JOBSPEC_KEYWORDS = {
    "num_tasks": "tasks",
    "ntasks": "tasks",
    "nodes": "nodes",
    "num_nodes": "nodes",
    "cores_per_task": "cores_per_task",
    "gpus_per_task": "gpus_per_task",
    "exclusive": "exclusive",
    "time_limit": "duration",
    "duration": "duration",
    "environment": "environment",
    "cwd": "cwd",
    "name": "name",
    "job_name": "name",
    "queue": "queue",
    "bank": "bank",
    "input": "stdin",
    "output": "stdout",
    "error": "stderr",
    "label_io": "label",
    "unbuffered": "unbuffered",
}
# The names of client.jobspec are accepted as keywords, too, but errors do not suggest them.
_JOBSPEC_ALIASES = {name: name for name in ("tasks", "stdin", "stdout", "stderr", "label")}
_OTHER_KEYWORDS = ("env", "dependency", "begin_time", "requires", "attributes", "shell_options", "urgency", "flags")
_OTHER_NAMES = {
    "'num_tasks'": "n np procs processes size count ranks",
    "'cores_per_task'": "cores ncores cpus cpus_per_task cpu threads",
    "'gpus_per_task'": "gpus ngpus gpu",
    "'nodes'": "nnodes node hosts N",
    "'time_limit'": "time walltime timeout limit t runtime",
    "dependency=f'afterok:{job}'": "depends_on depends after dependencies afterok",
    "'cwd'": "working_dir workdir directory dir chdir",
    "'queue'": "partition",
    "'bank'": "account project",
    "'requires'": "constraint constraints properties",
    "one string, which a shell runs, or one list of words": "shell args arguments",
    "wait().check() and output(text=True)": "check capture_output text",
    "job.wait()": "wait watch block background",
    "submit(), once for each": "array cc copies repeat",
    "'urgency'": "priority",
}
"""Names that other batch systems and libraries use for these keywords."""

_NUMBERS = ("tasks", "nodes", "cores_per_task", "gpus_per_task", "urgency")
_STRINGS = ("name", "queue", "bank", "requires")
_BOOLEANS = ("exclusive", "label", "unbuffered")
_KINDS: dict[str, tuple[type, str]] = {
    **dict.fromkeys(_NUMBERS, (int, "an integer")),
    **dict.fromkeys(_STRINGS, (str, "a string")),
    **dict.fromkeys(_BOOLEANS, (bool, "True or False")),
}

_PATHS = ("cwd", "stdin", "stdout", "stderr")

_SHARED_TABLES = ("shell", "job")
"""The system attributes that several keywords fill. Others, such as the environment, are replaced as a whole."""


class Submission:
    """A jobspec to submit, with its ``urgency`` and ``flags``. Raises TypeError and ValueError for wrong keywords.

    The jobspec of a command shares no object with the arguments. ``resolve_cwd`` converts the value of ``cwd=``.
    """

    def __init__(
        self,
        command: Command | Mapping[str, Any] | HasJobspec,
        how: Mapping[str, Any],
        environ: Mapping[str, str] = os.environ,
        resolve_cwd: Callable[[str], str] = str,
    ) -> None:
        for name in how:
            if name not in _JOBSPEC_KEYWORDS and name not in _JOBSPEC_ALIASES and name not in _OTHER_KEYWORDS:
                hint = nearest(name, (*_JOBSPEC_KEYWORDS, *_OTHER_KEYWORDS), _OTHER_NAMES)
                raise TypeError(f"submit(): unknown keyword {name!r}: {hint}")
        how = {name: value for name, value in how.items() if value is not None}
        self.urgency: int = _checked("urgency", "urgency", how.get("urgency", URGENCY_DEFAULT))
        self.flag_names = _listed("flags", how)
        self.flags = _flags(self.flag_names)
        # A ``Jobspec`` of Flux's own bindings has the JSON object as an attribute.
        command = getattr(command, "jobspec", command)
        if isinstance(command, Mapping):
            extra = sorted(how.keys() - {"urgency", "flags"})
            if extra:
                raise TypeError(f"submit(): {extra[0]}=: a complete jobspec only accepts urgency= and flags=")
            self.jobspec = dict(command)
        else:
            if "cwd" in how:
                how = {**how, "cwd": resolve_cwd(_checked("cwd", "cwd", how["cwd"]))}
            self.jobspec = _jobspec(_argv(command), how, environ)


def _argv(command: Any) -> list[str]:  # noqa: ANN401 - of any type
    if isinstance(command, str):
        # Let a shell run a command that is a string, as FluxInstance.run() does.
        return ["/bin/sh", "-c", command]
    if not isinstance(command, (os.PathLike, Iterable)):
        raise TypeError(f"submit(): {command!r}: expected a command, such as submit(['echo', 'hello'])")
    words = [command] if isinstance(command, os.PathLike) else list(command)
    for word in words:
        if not isinstance(word, (str, os.PathLike)):
            raise TypeError(f"submit(): {word!r} in the command: expected a string or a path")
    if not words:
        raise ValueError("submit(): the command is empty")
    return [os.fspath(word) for word in words]


def _jobspec(argv: list[str], how: Mapping[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name, value in how.items():
        known = _JOBSPEC_KEYWORDS.get(name) or _JOBSPEC_ALIASES.get(name)
        if known is None:
            continue
        if known in values:
            raise TypeError(f"submit(): {name}= and another keyword for {known} are mutually exclusive")
        values[known] = _checked(name, known, value)
    if "env" in how:
        if "environment" in values:
            raise TypeError("submit(): env= and environment= are mutually exclusive")
        values["environment"] = {**environ, **_environment("env", how["env"])}
    values.setdefault("environment", environ)
    if "cwd" not in values:
        values["cwd"] = _working_directory()
    # Run one task on each node, as `flux submit -N` does. flux-core's from_command would refuse more nodes than
    # tasks.
    values.setdefault("tasks", max(values.get("nodes", 1), 1))
    jobspec = from_command(argv, **values)
    # A traceback may show the jobspec.
    jobspec["attributes"]["system"]["environment"] = Environment(values["environment"])
    if named := environ.keys() & how.get("env", how.get("environment", ())):
        set_attribute(jobspec, NAMED_VARIABLES, sorted(named))
    for path, value in _mapping("attributes", how).items():
        _add_attribute(jobspec, path, value)
    for path, value in _mapping("shell_options", how).items():
        _add_attribute(jobspec, f"system.shell.options.{path}", value)
    dependencies = [_dependency(text) for text in _listed("dependency", how)]
    if "begin_time" in how:
        dependencies.append({"scheme": "begin-time", "value": str(_timestamp(how["begin_time"]))})
    if dependencies:
        earlier = jobspec["attributes"]["system"].get("dependencies") or []
        set_attribute(
            jobspec, "dependencies", [*(each for each in earlier if each not in dependencies), *dependencies]
        )
    if "requires" in how:
        from pytest_flux.protocol.constraint import parse_constraint

        set_attribute(jobspec, "constraints", parse_constraint(_checked("requires", "requires", how["requires"])))
    return jobspec


def _add_attribute(jobspec: dict[str, Any], path: str, value: object) -> None:
    """Set an attribute to a copy of ``value``, but keep what keywords such as ``output=`` and ``name=`` have set."""
    value = copy_containers(value)
    system = jobspec["attributes"].get("system")
    top, *below = path.removeprefix("attributes.").removeprefix("system.").split(".")
    present = system.get(top) if top in _SHARED_TABLES and isinstance(system, dict) else None
    for name in below:
        present = present.get(name) if isinstance(present, dict) else None
    if isinstance(present, dict) and isinstance(value, dict):
        _merge(present, value)
    else:
        set_attribute(jobspec, path, value)


def _merge(table: dict[str, Any], added: dict[str, Any]) -> None:
    for name, value in added.items():
        if isinstance(table.get(name), dict) and isinstance(value, dict):
            _merge(table[name], value)
        else:
            table[name] = value


def _working_directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:
        text = "submit(): the working directory of this process has been deleted; pass cwd="
        raise FileNotFoundError(text) from None


def _checked(name: str, known: str, value: Any) -> Any:  # noqa: ANN401 - of any type
    if name == "urgency" and value in URGENCIES:
        return URGENCIES[value]
    if known in _KINDS:
        kind, words = _KINDS[known]
        # Check for bool separately: it is a subclass of int.
        if not isinstance(value, kind) or (isinstance(value, bool) and kind is int):
            raise TypeError(f"submit(): {name}={value!r}: expected {words}")
    if known == "environment":
        return _environment(name, value)
    if known == "duration" and isinstance(value, datetime.timedelta):
        return value.total_seconds()
    if known == "duration" and isinstance(value, str):
        try:
            parse_duration(value)
        except ValueError as error:
            hint = suggest_duration(value) or "; expected one number with a unit, such as '90m' or '1.5h'"
            raise ValueError(f"submit(): {name}={value!r}: {error}{hint}") from None
    if known == "duration" and (isinstance(value, bool) or not isinstance(value, (int, float, str))):
        raise TypeError(f"submit(): {name}={value!r}: expected seconds, a duration such as '8h', or a timedelta")
    if known in _PATHS and (not isinstance(value, (str, os.PathLike)) or "\n" in os.fspath(value)):
        hint = "for text, use submit('echo hello | cat')" if known == "stdin" else "see job.output()"
        raise TypeError(f"submit(): {name}={value!r}: expected the path of a file; {hint}")
    return os.fspath(value) if known in _PATHS else value


def _timestamp(moment: datetime.datetime | float) -> float:
    if isinstance(moment, datetime.datetime):
        if moment.tzinfo is None:
            raise ValueError(f"submit(): begin_time={moment}: expected a datetime with a time zone")
        return moment.timestamp()
    if not isinstance(moment, (int, float)):
        text = "expected a datetime with a time zone, or seconds since the epoch"
        raise TypeError(f"submit(): begin_time={moment!r}: {text}")
    return float(moment)


def _environment(name: str, values: Any) -> Mapping[str, str]:  # noqa: ANN401 - of any type
    if not isinstance(values, Mapping):
        raise TypeError(f"submit(): {name}=: expected a mapping, got {type(values).__name__}")
    for key, value in values.items():
        if not isinstance(key, str) or not isinstance(value, str):
            raise TypeError(f"submit(): {name}={{{key!r}: {value!r}}}: expected strings")
    return without_copied(values)


def _dependency(text: str) -> dict[str, str]:
    scheme, _, value = text.partition(":")
    # Every kind of dependency except singleton needs a value.
    if not value and scheme != "singleton":
        raise ValueError(f"submit(): dependency={text!r}: expected SCHEME:VALUE, such as 'afterok:ƒ2oLkTLb'")
    return {"scheme": scheme, "value": value}


def _flags(flags: Sequence[str]) -> int:
    result = 0
    for name in flags:
        if name not in SUBMISSION_FLAGS:
            raise ValueError(f"submit(): flags={name!r}: {nearest(name, tuple(SUBMISSION_FLAGS))}")
        result |= SUBMISSION_FLAGS[name]
    return result


def _listed(name: str, how: Mapping[str, Any]) -> Sequence[str]:
    value = how.get(name, ())
    if isinstance(value, str):
        return value.split(",")
    if name == "dependency" and (hasattr(value, "id") or isinstance(value, int)):
        raise TypeError(f"submit(): dependency={value!r}: add a scheme: dependency=f'afterok:{{job.id}}'")
    if isinstance(value, Iterable):
        # A generator can be read only once.
        value = list(value)
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise TypeError(f"submit(): {name}={value!r}: expected a string or a list of strings")
    return value


def _mapping(name: str, how: Mapping[str, Any]) -> Mapping[str, object]:
    value = how.get(name, {})
    if not isinstance(value, Mapping):
        raise TypeError(f"submit(): {name}={value!r}: expected a mapping from dotted paths to values")
    return value

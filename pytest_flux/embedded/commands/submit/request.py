"""Commands that submit jobs: their options, the parsed command line, and the jobspec for it."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from pytest_flux.client import jobspec as make
from pytest_flux.client.handle import present_time
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.commands.argument_values import json_or_text
from pytest_flux.embedded.commands.command import CommandError, explain
from pytest_flux.embedded.commands.dates import parse_date, parse_fsd
from pytest_flux.embedded.commands.submit.inheritance import filter_environment, filter_limits
from pytest_flux.embedded.extraction import split_path
from pytest_flux.embedded.text_file import parse_json, read_text
from pytest_flux.environment import site_environ
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol import changes
from pytest_flux.protocol.job_state import NAMED_VARIABLES
from pytest_flux.protocol.options import Option, OptionExit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.protocol.options import Options

    Jobspec = dict[str, Any]


COMMON = (
    Option("help", argument="TOPIC", optional=True, usage="Show this help and exit"),
    Option("bank", "B", "BANK", usage="Submit to this bank"),
    Option("queue", "q", "NAME", usage="Submit to this queue"),
    Option("time-limit", "t", "MIN|FSD", usage="Time limit: minutes, or with a unit, as 30s, 2d, 1.5h"),
    Option("urgency", argument="N", usage="Urgency: 0 to 31, hold, default (16), expedite"),
    Option("job-name", argument="NAME", usage="A name for the job"),
    Option("setopt", "o", "OPT[=VAL]", usage="Set a job shell option (default value: 1); ^OPT=FILE reads JSON"),
    Option("setattr", "S", "ATTR[=VAL]", usage="Set a job attribute, with the same syntax"),
    Option("add-file", argument="[NAME=]PATH", usage="Add a file to the job's {{tmpdir}}"),
    Option("dependency", argument="URI", usage="Start after another job or condition (RFC 26)"),
    Option("requires", argument="CONSTRAINT", usage="Require nodes that match this constraint (RFC 35)"),
    Option(
        "resources-shape",
        argument="SHAPE",
        usage="Resource shape (RFC 46), such as node=2/slot/core=4; replaces the other resource options",
    ),
    Option("resources-json", argument="FILE", usage="Read the jobspec's resources from a JSON file"),
    Option("begin-time", argument="+FSD|TIME", usage="Do not start before this time"),
    Option("env", argument="RULE", usage="NAME=VALUE sets, PATTERN copies, -PATTERN removes, ^FILE reads rules"),
    Option("env-remove", argument="PATTERN", usage="Remove variables from the environment"),
    Option("env-file", argument="FILE", usage="Read rules for the environment from a file"),
    Option("rlimit", argument="RULE", usage="NAME propagates a limit, NAME=VALUE sets it, -PATTERN excludes it"),
    Option("input", argument="FILENAME", usage="Read stdin from a file"),
    Option("output", argument="FILENAME", usage="Write stdout to a file"),
    Option("error", argument="FILENAME", usage="Write stderr to a file"),
    Option("unbuffered", "u", usage="Do not buffer input and output"),
    Option("label-io", "l", usage="Prefix output lines with the task rank"),
    Option("cwd", argument="DIRECTORY", usage="Run in this directory"),
    Option("flags", argument="FLAGS", usage="Submission flags: debug, waitable, novalidate"),
    Option("signal", argument="[SIG][@TIME]", usage="Signal before the time limit (USR1@60s); @0 replaces ALRM"),
    Option("dry-run", usage="Print the jobspec only"),
    Option("quiet", usage="Do not print the job's id"),
    Option("list-plugins", hidden=True),
    Option("debug-emulate", hidden=True),
    Option("dry", hidden=True),
    Option("require", argument="CONSTRAINT", hidden=True),
)
TASKS = (
    Option("taskmap", argument="URI", usage="Place tasks: block, cyclic, cyclic:N, manual:TASKMAP"),
    Option("nodes", "N", "N", usage="Number of nodes"),
    Option("exclusive", "x", usage="With --nodes, allocate nodes exclusively"),
    Option("ntasks", "n", "N", usage="Number of tasks"),
    Option("cores-per-task", "c", "N", usage="Cores per task"),
    Option("gpus-per-task", "g", "N", usage="GPUs per task"),
    Option("cores", argument="N", usage="Total number of cores; excludes the per-task options"),
    Option("tasks-per-node", argument="N", usage="Tasks per node"),
    Option("tasks-per-core", argument="N", usage="Tasks per core"),
    Option("gpus-per-node", argument="N", usage="GPUs per node"),
    Option(
        "mock",
        argument="FSD[,status=N][,exception=init|run]",
        usage="(pytest-flux) Simulate the job: it only takes time, then reports an exit code or exception",
        exact=True,
    ),
    Option("verbose", "v", usage="Increase verbosity on stderr; may be repeated"),
)
BULK = (
    Option("cc", argument="IDSET", usage="Submit a copy for each id, available as FLUX_JOB_CC and {cc}"),
    Option("bcc", argument="IDSET", usage="Like --cc, without setting FLUX_JOB_CC"),
    Option("wait-event", argument="NAME", usage="Wait for this event of each job"),
    Option("wait", usage="Wait for all jobs; the exit code is the highest"),
    Option("watch", usage="Print the output of all jobs"),
    Option("log", argument="FILE", usage="Print ids and messages to a file"),
    Option("log-stderr", argument="FILE", usage="Print messages to another file"),
    Option("progress", usage="Show a progress bar, on a terminal"),
    Option("jps", usage="With --progress, show jobs per second"),
)
NEST = (
    Option("add-brokers", argument="N", hidden=True),
    Option(
        "conf",
        argument="CONF",
        usage="Configure the instance: KEY=VALUE, a TOML or JSON file, or inline TOML or JSON",
    ),
    Option("broker-opts", argument="OPTS", usage="Pass options to the brokers"),
    Option("dump", argument="FILE", optional=True, usage="Dump the instance's KVS at the end"),
    Option("nslots", "n", "N", usage="Number of slots"),
    Option("cores-per-slot", "c", "N", usage="Cores per slot"),
    Option("gpus-per-slot", "g", "N", usage="GPUs per slot"),
    Option("nodes", "N", "N", usage="Number of nodes"),
    Option("exclusive", "x", usage="With --nodes, allocate nodes exclusively"),
    Option("broker-opt", argument="OPTS", hidden=True),
)


def _begin_time(text: str) -> str:
    return f"begin-time:{parse_date(text, present_time())}"


# Options that are short for others: ``--env-remove=X`` means ``--env=-X``. They are replaced while the command line
# is parsed, because the order of all ``--env`` options matters.
REWRITES: dict[str, tuple[str, Callable[[str], str]]] = {
    "env-remove": ("env", "-{}".format),
    "env-file": ("env", "^{}".format),
    "begin-time": ("dependency", _begin_time),
    "require": ("requires", str),
    "dry": ("dry-run", str),
    "wait": ("wait-event", lambda _: "clean"),
    "broker-opt": ("broker-opts", str),
}

_LIST_SEPARATOR = "::list::"
_MAY_BE_EMPTY = ("ntasks", "cores-per-task")
"""Options that an empty argument, as in ``-n "$UNSET"``, sets to the default. Other numbers must not be empty."""
_DROPPED_IN_BULK = ("add-file", "rlimit")
"""Of the options that amend a jobspec, flux-core applies only those that may have fields to the jobs of a bulk."""
_NOT_FILLED_IN = frozenset((*_DROPPED_IN_BULK, "define", "sep", "conf", "broker-opts"))
OWN_RESOURCES = ("resources-shape", "resources-json")


class Request:
    """A parsed command line: the arguments of options in their order, flags, and the job's command."""

    __slots__ = ("_known", "changed", "command", "flags", "values")

    def __init__(self, values: dict[str, list[str]], flags: Mapping[str, int], command: list[str]) -> None:
        self.values = values
        self.flags = flags
        self.command = command
        self.changed: frozenset[str] = frozenset()
        self._known: dict[tuple[str, ...], Any] = {}

    @classmethod
    def of(cls, options: Options, table: Sequence[Option]) -> Request:
        """Make a request from parsed options; ``table`` is the table of options."""
        names = [option.name for option in table if option.name]
        values = {name: options.all(name) for name in names if options.all(name)}
        return cls(values, {name: options.count(name) for name in names}, list(options.arguments))

    def has(self, name: str) -> bool:
        """Return whether the option was given."""
        return bool(self.flags.get(name))

    def count(self, name: str) -> int:
        """Return how many times the option was given."""
        return self.flags.get(name, 0)

    def get(self, name: str) -> str | None:
        """Return the last argument of the option."""
        values = self.values.get(name)
        return values[-1] if values else None

    def text(self, name: str, default: str) -> str:
        """Return the last argument of the option, even an empty one; ``default`` if there is none."""
        text = self.get(name)
        return default if text is None else text

    def directory(self) -> str:
        """Return the job's working directory."""
        cwd = self.get("cwd")
        return os.getcwd() if cwd is None else cwd

    def all(self, name: str) -> list[str]:
        """Return all arguments of the option."""
        return self.values.get(name, [])

    def once[T](self, name: str, read: Callable[[list[str]], T]) -> T:
        """Return ``read(arguments)`` for an option. Copies of this request reuse the result for equal arguments."""
        key = (name, *self.all(name))
        if key not in self._known:
            self._known[key] = read(self.all(name))
        known: T = self._known[key]
        return known

    def number(self, name: str) -> int | None:
        """Return the last argument of the option as a number. Raises ValueError."""
        text = self.get(name)
        if text is None or (not text and name in _MAY_BE_EMPTY):
            return None
        try:
            return int(text)
        except ValueError:
            raise ValueError(f"--{name}: invalid int value '{text}'") from None

    def filled(
        self, inputs: Sequence[str] = (), methods: Mapping[str, str] | None = None, **names: object
    ) -> Request:
        """Return a copy with values for fields such as ``{}``, ``{0.%}``, ``{cc}``. Mustache templates are kept.

        Raises OptionExit if there is no value for a field.
        """
        wrapped = [Input(text, methods or {}) for text in inputs]
        command: list[str] = []
        for word in self.command:
            try:
                filled = _fill(word, wrapped, names).split(_LIST_SEPARATOR)
            except IndexError, KeyError, ValueError:
                raise _refusal(f"Invalid replacement string in command: '{word}'") from None
            command += filled
        values: dict[str, list[str]] = {}
        changed = set()
        for name, given in self.values.items():
            if name in _DROPPED_IN_BULK and site_environ.has(changes.BULK_DROPS_OPTIONS):
                _explain_dropped(name)
                continue
            # An argument that a later one overrides may have invalid fields.
            texts = given if name in _LISTS or name in _NOT_FILLED_IN else given[-1:]
            if name in _NOT_FILLED_IN:
                values[name] = texts
            elif name in OWN_RESOURCES:
                values[name] = [_fill_resources(name, text, wrapped, names) for text in texts]
            else:
                values[name] = [_fill_option(name, text, wrapped, names) for text in texts]
            # flux-core also counts an option with a mustache template as changed.
            has_template = name in _ORDER and any("{{" in text or "}}" in text for text in texts)
            if values[name] != texts or name == "cc" or has_template:
                changed.add(name)
        copy = Request(values, self.flags, command)
        copy.changed = frozenset(changed)
        copy._known = self._known
        return copy

    def __str__(self) -> str:
        order = {name: place for place, name in enumerate(_ORDER)}
        names = sorted(self.changed, key=lambda name: order.get(name, len(order)))
        changes = [f"{_FORMS.get(name, f'--{name}=')}{self._shown(name)}" for name in names if self._shown(name)]
        return " ".join([*changes, *self.command])

    def _shown(self, name: str) -> str:
        values = self.values[name]
        return str(values) if name in _LISTS else values[-1]


_FORMS = {"queue": "-q", "bank": "-B", "ntasks": "-n", "nodes": "-N", "cores-per-task": "-c", "gpus-per-task": "-g"}
_FORMS |= {"time-limit": "-t", "setopt": "-o "}
_ORDER = (
    "queue bank ntasks nodes cores-per-task gpus-per-task cores tasks-per-node tasks-per-core gpus-per-node "
    "time-limit env urgency setopt setattr job-name input output error cc bcc log log-stderr dependency taskmap "
    "requires wait-event cwd flags begin-time signal"
).split()
"""The order in which flux-core prints the changed options."""
_LISTS = frozenset(("env", "setopt", "setattr", "dependency", "requires", "flags"))


class Input:
    """An input of `flux bulksubmit`. The field ``{0./}`` is its file name, ``{0.%}`` the input without extension."""

    # These names hide those of --define, so they are the same as in flux-core.
    __slots__ = ("methods", "string")

    def __init__(self, text: str, methods: Mapping[str, str]) -> None:
        self.string = text
        self.methods = methods

    def __str__(self) -> str:
        return self.string

    def __format__(self, spec: str) -> str:
        if spec:
            raise CommandError(f"unsupported format string for an input: write !s:{spec} instead of :{spec}")
        return self.string

    def __getattr__(self, name: str) -> object:
        if name == "%":
            return os.path.splitext(self.string)[0]
        if name == "/":
            return os.path.basename(self.string)
        if name == "//":
            return os.path.dirname(self.string)
        if name == "/%":
            return os.path.basename(os.path.splitext(self.string)[0])
        if name not in self.methods:
            raise CommandError(f"Unknown input string method '.{name}'")
        try:
            # The code comes from the user's own --define, as in flux-core.
            result = eval(self.methods[name], {"os": os, "sys": sys}, {"x": self.string})
        except Exception as error:  # noqa: BLE001, whatever that code raises
            raise CommandError(f"--define: {name}: {error} (x is '{self.string}')") from None
        return _LIST_SEPARATOR.join(result) if isinstance(result, list) else result


def _refusal(text: str) -> OptionExit:
    # Like Flux, begin the message with `flux`, not with the command's name.
    return OptionExit(1, f"flux: ERROR: {text}\n")


def _fill(text: str, inputs: Sequence[Input], names: Mapping[str, object]) -> str:
    if "{" not in text and "}" not in text:
        return text
    protected = text.replace("{{", "\0<").replace("}}", "\0>")
    try:
        filled = protected.format(*inputs, **names)
    except (AttributeError, TypeError) as error:
        # In ``{cc.x}`` and ``{cc[0]}``, cc is a number, which has no attributes or items.
        raise ValueError(f"{text}: {error}") from None
    return filled.replace("\0<", "{{").replace("\0>", "}}")


def _fill_option(name: str, text: str, inputs: Sequence[Input], names: Mapping[str, object]) -> str:
    shown = _FORMS.get(name, f"--{name}=")
    try:
        return _fill(text, inputs, names)
    except IndexError:
        raise _refusal(f"Invalid replacement index in {shown}{text}'") from None
    except KeyError as error:
        raise _refusal(f"Replacement key {error} not found in '{shown}{text}'") from None


_reported: set[str] = set()


def _report_resources(name: str) -> None:
    """Report an option once for all jobs. flux-core would ignore it, and request one node."""
    if name not in _reported:
        _reported.add(name)
        pedantic.mention("bulksubmit accepts more", option=f"--{name}")


def _explain_dropped(name: str) -> None:
    if name not in _reported:
        _reported.add(name)
        explain(
            f"since flux-core {changes.BULK_DROPS_OPTIONS.since}, `flux bulksubmit`, --cc and --bcc ignore --{name}; "
            "submit each job with its own `flux submit`"
        )


def _fill_resources(name: str, text: str, inputs: Sequence[Input], names: Mapping[str, object]) -> str:
    _report_resources(name)
    try:
        return _fill(text, inputs, names)
    except IndexError, KeyError, ValueError:
        # Braces are also part of a shape's own syntax, as in ``slot{task}/core``.
        return text


# The rest of this module makes a jobspec from the options.

_PER_TASK = ("ntasks", "cores-per-task", "gpus-per-task")
_PER_RESOURCE = ("tasks-per-node", "tasks-per-core", "gpus-per-node", "cores")


def nodes_of(request: Request) -> int | None:
    """Return the number of nodes. Raises ValueError."""
    if _has_own_resources(request):
        # ``apply_options`` will replace the resources. Until then, the jobspec needs a valid number of nodes.
        return 1
    return request.number("nodes")


def _has_own_resources(request: Request) -> bool:
    """Return whether the user gives complete resources, so that options for numbers of nodes etc. are ignored."""
    return bool(request.get("resources-shape") or request.get("resources-json"))


def _own_resources(request: Request) -> Any:  # noqa: ANN401, whatever the file holds: the broker checks it
    """Return the resources from --resources-shape or --resources-json. Raises ValueError."""
    shape, path = request.get("resources-shape"), request.get("resources-json")
    if shape and path:
        raise ValueError("--resources-shape and --resources-json cannot be used together")
    if shape:
        from pytest_flux.protocol.shape import parse_shape

        try:
            return parse_shape(shape)
        except ValueError as error:
            raise ValueError(f"--resources-shape: {error}") from None
    path = path or ""
    try:
        value = parse_json(read_text(path), path)
        return value["resources"] if isinstance(value, dict) else value
    except KeyError:
        raise ValueError(f"--resources-json: {path}: there are no 'resources'") from None
    except ValueError as error:
        raise ValueError(f"--resources-json: {error}") from None


def without_separator(words: list[str]) -> list[str]:
    """Remove the ``--`` between the options and the job's command, if there is one."""
    return words[1:] if words[:1] == ["--"] else words


def make_jobspec(request: Request) -> Jobspec:
    """Make the jobspec of `flux run`, `submit` and `bulksubmit`. Raises ValueError."""
    command = without_separator(request.command)
    if request.has("mock") and not command:
        command = list(make.MOCK_COMMAND)
    if not command:
        raise ValueError("job command and arguments are missing")
    numbers = {name: request.number(name) for name in (*_PER_TASK, *_PER_RESOURCE)}
    numbers["nodes"] = nodes_of(request)
    if numbers["tasks-per-node"] is not None and numbers["tasks-per-core"] is not None:
        raise ValueError("Do not specify both the number of tasks per node and per core")
    for name in ("tasks-per-node", "tasks-per-core"):
        number = numbers[name]
        if number is not None and number < 1:
            raise ValueError(f"--{name} must be >= 1")
    if numbers["gpus-per-node"] and not numbers["nodes"]:
        raise ValueError("--gpus-per-node requires --nodes")
    build = _per_resource if any(numbers[name] is not None for name in _PER_RESOURCE) else _per_task
    jobspec = build(request, command, numbers)
    apply_options(jobspec, request)
    if request.has("mock"):
        make.set_mock(jobspec, **make.parse_mock(request.get("mock") or ""))
    return jobspec


def _per_task(request: Request, command: list[str], numbers: dict[str, int | None]) -> Jobspec:
    nodes, tasks, exclusive = numbers["nodes"], numbers["ntasks"], request.has("exclusive")
    if not tasks and nodes:
        tasks, exclusive = nodes, True
    return make.from_command(
        command,
        tasks=tasks or 1,
        cores_per_task=numbers["cores-per-task"] or 1,
        gpus_per_task=numbers["gpus-per-task"] or 0,
        nodes=nodes,
        exclusive=exclusive,
        **_attributes(request),
    )


def _per_resource(request: Request, command: list[str], numbers: dict[str, int | None]) -> Jobspec:
    if numbers["ntasks"] is not None or numbers["cores-per-task"] is not None or numbers["gpus-per-task"]:
        raise ValueError("Per-resource options can't be used with per-task options. (See --help for details)")
    nodes, cores = numbers["nodes"], numbers["cores"]
    per = next((kind for kind in ("node", "core") if numbers[f"tasks-per-{kind}"] is not None), "")
    tasks = numbers[f"tasks-per-{per}"] if per else None
    return make.per_resource(
        command,
        cores=cores,
        nodes=nodes,
        tasks_per=per,
        tasks=tasks or 0,
        gpus_per_node=numbers["gpus-per-node"] or 0,
        exclusive=request.has("exclusive") or bool(nodes and cores is None),
        **_attributes(request),
    )


def _attributes(request: Request) -> dict[str, Any]:
    stdin = request.get("input")
    return {
        "cwd": request.directory(),
        "name": request.get("job-name"),
        "queue": request.get("queue"),
        "bank": request.get("bank"),
        "stdin": None if stdin is not None and is_idset(stdin) else stdin,
        "stdout": request.get("output"),
        "stderr": request.get("error"),
        "label": request.has("label-io"),
        "unbuffered": request.has("unbuffered"),
        "environment": {},
    }


def is_idset(text: str) -> bool:
    """Return whether the argument of ``--input`` is a set of task ranks, not a file."""
    try:
        decode_site_idset(text)
    except ValueError:
        return False
    return True


def apply_options(jobspec: Jobspec, request: Request) -> None:
    """Apply the common options of all jobs: environment, limits, dependencies, ... Raises ValueError."""
    if _has_own_resources(request):
        jobspec["resources"] = _own_resources(request)
    environment, templates, literal = request.once("env", lambda rules: filter_environment(rules, os.environ))
    jobspec["attributes"]["system"]["environment"] = dict(environment)
    if (named := literal & os.environ.keys()) and not request.has("dry-run"):
        from pytest_flux.protocol import job_spool

        # Only a test takes snapshots.
        if job_spool.VARIABLE in os.environ:
            make.set_attribute(jobspec, NAMED_VARIABLES, sorted(named))
    if templates:
        make.set_option(jobspec, "env-expand", dict(templates))
    limits = request.once("rlimit", filter_limits)
    if limits:
        make.set_option(jobspec, "rlimit", dict(limits))
    if request.get("signal"):
        _set_signal(jobspec, request.get("signal") or "")
    taskmap = request.get("taskmap")
    if taskmap is not None:
        make.set_option(jobspec, "taskmap", _uri(taskmap, "taskmap"))
    if request.all("dependency"):
        entries = [_uri(uri, "dependency") for uri in request.all("dependency")]
        make.set_attribute(jobspec, "dependencies", entries)
    if request.all("requires"):
        make.set_attribute(jobspec, "constraints", _constraint(" ".join(request.all("requires"))))
    for setting in request.all("setopt"):
        make.set_option(jobspec, *_key_and_value("--setopt", setting))
    limit = request.get("time-limit")
    if limit is not None:
        make.set_duration(jobspec, _time_limit(limit))
    for setting in request.all("setattr"):
        key, value = _key_and_value("--setattr", setting)
        make.set_attribute(jobspec, "attributes" + key if key.startswith(".") else key, value)
    for argument in request.all("add-file"):
        _add_file(jobspec, argument)
    if request.has("debug-emulate"):
        make.set_option(jobspec, "stop-tasks-in-exec", 1)


def _time_limit(text: str) -> float:
    """Parse a time limit, in minutes if it has no unit."""
    try:
        return float(text) * 60
    except ValueError:
        return parse_fsd(text)


def _set_signal(jobspec: Jobspec, text: str) -> None:
    from pytest_flux.embedded.commands.jobs.common import parse_signal

    name, _, time = text.partition("@")
    try:
        number = parse_signal(str(_try_number(name or "USR1")))
        left = _number(time or "60")
    except ValueError as error:
        raise ValueError(f"--signal={text}: {error}") from None
    if left == 0 and site_environ.has(changes.TIME_LIMIT_SIGNAL):
        make.set_attribute(jobspec, "exec.timelimit_signal", number)
    else:
        make.set_option(jobspec, "signal", {"signum": number, "timeleft": left})


def _number(text: str) -> float:
    try:
        return int(text) if text.isdigit() else float(text)
    except ValueError:
        return parse_fsd(text)


def _uri(text: str, name: str) -> dict[str, Any]:
    """Parse ``SCHEME[:VALUE][?KEY=VALUE&...]`` (RFC 26). As in any URI, ``#`` begins a fragment, which is dropped."""
    scheme, _, rest = text.partition(":")
    value, _, query = rest.partition("#")[0].partition("?")
    if (
        not scheme
        or not scheme[0].isalpha()
        or not scheme.replace("+", "").replace("-", "").replace(".", "").isalnum()
    ):
        raise ValueError(f'Invalid {name} URI "{text if ":" in text else text + ":"}"')
    if name == "dependency" and scheme == "after":
        sys.stderr.write("dependency scheme 'after' is deprecated, use 'afterstart'\n")
    entry: dict[str, Any] = {"scheme": scheme.lower(), "value": value}
    if query:
        from urllib.parse import parse_qs

        for key, values in parse_qs(query).items():
            numbers = [_try_number(value) for value in values]
            entry[key] = numbers if len(numbers) > 1 else numbers[0]
    return entry


def _try_number(text: str) -> int | float | str:
    for kind in (int, float):
        try:
            return kind(text)
        except ValueError:
            continue
    return text


def _constraint(text: str) -> dict[str, Any]:
    from pytest_flux.protocol.constraint import parse_constraint

    try:
        return parse_constraint(text)
    except ValueError as error:
        raise ValueError(f"--requires='{text}': {error}") from None


def _key_and_value(option: str, setting: str) -> tuple[str, Any]:
    key, equals, text = setting.partition("=")
    if key.startswith("^"):
        try:
            return key.lstrip("^"), parse_json(read_text(text), text)
        except ValueError as error:
            raise ValueError(f"{option}: {error}") from None
    return key, json_or_text(text) if equals else 1


def _add_file(jobspec: Jobspec, argument: str) -> None:
    name, _, data = argument.replace("\\n", "\n").partition("=")
    mode = 0o600
    if not data:
        if "\n" in name:
            raise ValueError("--add-file: file name missing")
        name, data = os.path.basename(name), name
    else:
        base, _, digits = name.partition(":")
        with suppress(ValueError):
            name, mode = base, int(digits, 8)
    parts = split_path(name)
    if name.startswith("/") or not parts or ".." in parts:
        raise ValueError(f"--add-file={argument}: invalid file name: {name}")
    name = "/".join(parts)
    if "\n" in data:
        make.add_file(jobspec, name, data, mode=mode)
        return
    try:
        make.add_path(jobspec, name, data)
    except OSError as error:
        raise ValueError(f"--add-file={argument}: {error}") from None

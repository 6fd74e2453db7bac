"""Process jobspecs at submission: frobnicators complete them, then validators check them.

flux-core starts Python workers for both (src/modules/job-ingest/pipeline.c). Here the plugins are functions, which
``[ingest.frobnicator]`` and ``[ingest.validator]`` select by name (flux-config-ingest(5)). Only the user's own
plugins run in workers (ingest_worker.py). The configuration may change at any time, so each submission checks whether
the settings are still valid.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Collection, Mapping
from copy import deepcopy
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.cli_plugins import find_cli_plugins, has_bindings
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.config_tables import has_own_plugins, queue_table, unpack_table
from pytest_flux.protocol.duration import format_duration, parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import MAX_GENERATOR
from pytest_flux.protocol.job_state import FLAG_NOVALIDATE
from pytest_flux.protocol.jobspec import all_resources, jobspec_counts, system_attributes, validate_jobspec
from pytest_flux.protocol.json_value import value_at

if TYPE_CHECKING:
    from pytest_flux.protocol.jobspec import Counts
    from pytest_flux.protocol.jobtap import Jobtap

_CORES_PER_NODE = 16
"""The cores in a node, as flux-core's plugin require-instance assumes if only a number of nodes is configured."""

Jobspec = dict[str, "Any"]


class _Worker(NamedTuple):
    """The settings for one kind of worker. ``command`` is None if no process is needed."""

    plugins: list[str]
    arguments: dict[str, str]
    is_disabled: bool
    command: list[str] | None


_DEFAULTS = {"frobnicator": ["defaults", "constraints"], "validator": ["jobspec"]}


def _read_worker(config: dict[str, Any], kind: str, arguments: Mapping[str, str]) -> _Worker:
    """Read the settings of one kind of worker. For the validator, job-ingest's ``arguments`` override ``config``."""
    table = config.get("ingest", {}).get(kind, {})
    if kind != "validator":
        arguments = {}
    configured = [plugin for text in table.get("plugins", []) for plugin in text.split(",")]
    plugins = _words(arguments, "validator-plugins") or configured or _DEFAULTS[kind]
    given = _words(arguments, "validator-args") or table.get("args", [])
    is_disabled = bool(table.get("disable")) or "disable-validator" in arguments
    pairs = (text.removeprefix("--").partition("=") for text in given)
    own = not is_disabled and (has_own_plugins(kind, plugins, given) or _validates_for_site(plugins))
    command = [f"--plugins={','.join(plugins)}", *given] if own else None
    return _Worker(plugins, {key: value for key, _, value in pairs}, is_disabled, command)


def _validates_for_site(plugins: list[str]) -> bool:
    """Whether the validator "jobspec" must call the ``validate`` method of submission plugins."""
    return "jobspec" in plugins and bool(find_cli_plugins(os.environ)) and has_bindings()


def check_arguments(arguments: Mapping[str, str]) -> None:
    """Check the arguments of the module job-ingest. Raises FluxError EINVAL if one is invalid."""
    limit = arguments.get("max-fluid-generator-id", "0")
    if not limit.isdecimal() or int(limit) > MAX_GENERATOR:
        raise FluxError(errno.EINVAL, f"max-fluid-generator-id={limit}: it must be a number up to {MAX_GENERATOR}")


def _words(arguments: Mapping[str, str], name: str) -> list[str]:
    return [word for word in arguments.get(name, "").split(",") if word]


def forget_arguments(arguments: dict[str, str]) -> None:
    """Remove the validator's settings from job-ingest's arguments, because a new configuration replaces them."""
    for name in ("validator-args", "validator-plugins", "disable-validator"):
        arguments.pop(name, None)


def describe_validator(config: dict[str, Any], arguments: Mapping[str, str]) -> str:
    """Return the line that the module job-ingest logs about the settings of its validator."""
    table = config.get("ingest", {}).get("validator", {})
    plugins, args = (
        arguments.get(f"validator-{name}", ",".join(table[name]) if name in table else "(null)")
        for name in ("plugins", "args")
    )
    disabled = bool(table.get("disable")) or "disable-validator" in arguments
    return f"configuring validator with plugins={plugins}, args={args} ({'disabled' if disabled else 'enabled'})"


class Pipeline:
    """Completes and checks jobspecs. ``hosts`` returns the host names of the instance.

    ``arguments`` are those of the module job-ingest, which override the configuration.
    """

    def __init__(
        self,
        config: dict[str, Any],
        arguments: Mapping[str, str],
        hosts: Callable[[], Collection[str]],
    ) -> None:
        self._config = config
        self._arguments = arguments
        self._hosts = hosts
        self._known: dict[str, _Worker] = {}
        self._known_table: object = None
        self._known_arguments: dict[str, str] = {}

    def _worker(self, kind: str) -> _Worker:
        table = self._config.get("ingest")
        if not self._known or table is not self._known_table or self._arguments != self._known_arguments:
            self._known_table, self._known_arguments = table, dict(self._arguments)
            self._known = {name: _read_worker(self._config, name, self._arguments) for name in _DEFAULTS}
        return self._known[kind]

    def worker_arguments(self, kind: str) -> list[str] | None:
        """The arguments for starting a worker process (ingest_worker.py); None if no worker is needed."""
        return self._worker(kind).command

    def process(self, kind: str, jobspec: Jobspec, flags: int) -> bool:
        """Complete a jobspec in place ("frobnicator") or check it ("validator").

        Return True if a plugin of the validator requests that the scheduler also checks whether the job can ever run.
        Raises FluxError or ProtocolError, in flux-core's words.
        """
        if kind == "frobnicator":
            self._frobnicate(jobspec)
            return False
        worker = self._worker("validator")
        if worker.is_disabled or flags & FLAG_NOVALIDATE:
            return False
        for plugin in worker.plugins:
            if plugin in ("jobspec", "schema"):
                validate_jobspec(jobspec, self._hosts(), site_environ.release())
            elif plugin == "require-instance":
                self._check_instance(jobspec, worker)
        return "feasibility" in worker.plugins

    def _frobnicate(self, jobspec: Jobspec) -> None:
        config = self._config
        is_needed = bool(config.get("queues") or config.get("policy", {}).get("jobspec", {}).get("defaults"))
        is_asked_for = bool(config.get("ingest", {}).get("frobnicator", {}).get("plugins"))
        if not (is_needed or is_asked_for):
            return
        worker = self._worker("frobnicator")
        if worker.is_disabled:
            return
        attributes = jobspec.get("attributes")
        if not isinstance(attributes, dict) or not isinstance(attributes.get("system"), dict):
            # The plugins need the object ``attributes.system``. If the jobspec lacks it, raise the validator's error.
            validate_jobspec(jobspec)
        for plugin in worker.plugins:
            {"defaults": apply_defaults, "constraints": apply_constraints}[plugin](config, jobspec)

    def _check_instance(self, jobspec: Jobspec, worker: _Worker) -> None:
        """Refuse a large job, unless the job starts an instance of Flux."""
        table = self._config.get("ingest", {}).get("validator", {}).get("require-instance", {})
        nodes, cores = (
            int(worker.arguments.get(f"require-instance-{name}", table.get(name, 0)))
            for name in ("minnodes", "mincores")
        )
        if nodes > 0 and cores == 0:
            cores = _CORES_PER_NODE * nodes
        counts = jobspec_counts(jobspec)
        is_large = (counts.nnodes and counts.nnodes >= nodes) or counts.nslots * counts.cores_per_slot >= cores
        if not is_large or "batch" in system_attributes(jobspec):
            return
        try:
            program, *arguments = jobspec["tasks"][0]["command"]
            if os.path.basename(program) == "flux" and arguments[:1] in (["broker"], ["start"]):
                return
        except LookupError, TypeError, ValueError:
            raise ProtocolError("a task has no command") from None
        limits = [f"{count} {what}" for count, what in ((nodes, "nodes"), (cores, "cores")) if count > 0]
        which = f"jobs >= {' or '.join(limits)}" if limits else "all jobs in this instance"
        text = f"Direct job submission disabled for {which}. Please use flux-batch(1) or flux-alloc(1)"
        raise FluxError(errno.EINVAL, text)


# Limits and defaults from ``[policy]`` and ``[queues]`` (RFC 33, "Policy Configuration"; flux-config-policy(5)).

_SIZES = ("nnodes", "ncores", "ngpus")


def _queue_table(config: dict[str, Any], queue: str | None) -> dict[str, Any]:
    return queue_table(config, queue) if queue is not None else {}


def apply_defaults(config: dict[str, Any], jobspec: dict[str, Any]) -> None:
    """Add the defaults of policy and queue to a jobspec (flux-core's frobnicator plugin ``defaults``).

    Raises FluxError EPERM if the queue is missing or unknown, because flux-core's frobnicator reports every error
    with EPERM.
    """
    queues = config.get("queues") or {}
    defaults = value_at(config, "policy", "jobspec", "defaults", "system") or {}
    system = jobspec["attributes"]["system"]
    queue = system.get("queue") or defaults.get("queue")
    if queue is None and queues:
        raise FluxError(errno.EPERM, "no queue specified")
    if queue is not None and queues:
        _check_queue(queues, queue)
    own = value_at(_queue_table(config, queue), "policy", "jobspec", "defaults", "system") or {}
    for name, value in {**defaults, **own}.items():
        if name == "duration":
            if not system.get("duration"):
                system["duration"] = parse_duration(value) if isinstance(value, str) else value
        elif name not in system:
            system[name] = deepcopy(value)


def apply_constraints(config: dict[str, Any], jobspec: dict[str, Any]) -> None:
    """Add the constraints of the job's queue to a jobspec (flux-core's frobnicator plugin ``constraints``).

    Raises FluxError EPERM for an unknown queue.
    """
    system = jobspec["attributes"]["system"]
    queue = system.get("queue")
    if not queue:
        return
    _check_queue(config.get("queues") or {}, queue)
    requires = _queue_table(config, queue).get("requires")
    if requires is not None:
        _constrain(system, list(requires))


def _check_queue(queues: dict[str, Any], queue: object) -> None:
    if not isinstance(queue, str) or queue not in queues:
        raise FluxError(errno.EPERM, f"Invalid queue '{queue}' specified")


def _constrain(system: dict[str, Any], properties: list[str]) -> None:
    present = system.get("constraints")
    if not present:
        system["constraints"] = {"properties": properties}
    elif isinstance(present.get("properties"), list):
        present["properties"] += [name for name in properties if name not in present["properties"]]
    else:
        system["constraints"] = {"and": [present, {"properties": properties}]}


def check_limits(config: dict[str, Any], jobtap: Jobtap, jobspec: dict[str, Any]) -> None:
    """Raise FluxError EINVAL, in flux-core's words, if a job requests more or less than the policy allows."""
    if not value_at(config, "policy", "limits") and not config.get("queues"):
        return
    queue = value_at(jobspec, "attributes", "system", "queue")
    where = f" for queue {queue}" if queue else ""
    try:
        counts = jobspec_counts(jobspec)
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, str(error)) from None
    if ".limit-job-size" in jobtap:
        for resource, parents in all_resources(jobspec):
            # The validator takes 0 and 1 for booleans, but this plugin does not.
            if type(resource.get("exclusive")) is int:
                raise FluxError(errno.EINVAL, f"level {len(parents)}: Expected true or false, got integer")
        _check_size(config, queue, counts, where)
    if ".limit-duration" in jobtap:
        _check_duration(_limit(config, queue, "duration"), counts.duration, where)


def _check_size(config: dict[str, Any], queue: str | None, counts: Counts, where: str) -> None:
    if not _limit(config, queue, "job-size") and not _limit(config, None, "job-size"):
        return
    asked = {
        "nnodes": counts.nnodes,
        "ncores": counts.nslots * counts.cores_per_slot,
        "ngpus": counts.nslots * counts.gpus_per_slot,
    }
    for bound, verb in (("max", "exceeds"), ("min", "is under")):
        for size in _SIZES:
            limit = _limit(config, queue, "job-size", bound, size)
            if not isinstance(limit, int) or limit < 0:
                continue
            if asked[size] > limit if bound == "max" else asked[size] < limit:
                text = f"requested {size} ({asked[size]}) {verb} policy limit of {limit}{where}"
                raise FluxError(errno.EINVAL, text)


def _limit(config: dict[str, Any], queue: str | None, *path: str) -> Any:  # noqa: ANN401
    own = value_at(_queue_table(config, queue), "policy", "limits", *path)
    return own if own is not None else value_at(config, "policy", "limits", *path)


def _check_duration(text: object, duration: float, where: str) -> None:
    if not isinstance(text, str):
        return
    limit = parse_duration(text)
    if limit and (duration > limit or not duration):
        requested = _short(duration) if duration else "unlimited"
        raise FluxError(
            errno.EINVAL, f"requested duration ({requested}) exceeds policy limit of {_short(limit)}{where}"
        )


def check_lifetime(jobtap: Jobtap, expiration: float, now: float, jobspec: dict[str, Any]) -> None:
    """Raise FluxError EINVAL if a job may run longer than the instance, which ends at ``expiration`` (0: never)."""
    if ".validate-duration" not in jobtap:
        return
    system = system_attributes(jobspec)
    try:
        # Check the type of the duration here, too, because the validator may be disabled.
        unpack_table("failed to unpack duration: ", system, {"duration": float}, strict=False)
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, str(error)) from None
    duration = system.get("duration", 0.0)
    if expiration and duration and not _fits(duration, expiration - now):
        left = _short(max(0.0, expiration - now))
        text = f"job duration ({_short(duration)}) exceeds remaining instance lifetime ({left})"
        raise FluxError(errno.EINVAL, text)


def _fits(duration: float, left: float) -> bool:
    """Whether to accept a time limit. In flux-core, some of the time that is ``left`` here would have passed."""
    # Dates in floating point are not exact to the microsecond.
    spare = round(left - duration, 5)
    if spare == 0:
        fact = f"a step has the time limit {format_duration(duration)}, which is all that its allocation has left"
        explain(f"{fact}, and never fits on flux-core; request a few seconds less, or omit the limit")
    elif 0 < spare < 1:
        # `flux job timeleft` rounds down, so its result looks the same as a limit that was meant to be shorter.
        pedantic.mention("a step may be as long as its allocation", duration=format_duration(duration))
    return spare > 0


def _short(seconds: float) -> str:
    """Format a duration with two significant digits, as in flux-core's errors."""
    full = format_duration(seconds)
    number = full.rstrip("mshd")
    return f"{float(number):.2g}{full[len(number) :]}" if number.replace(".", "").isdigit() else full

"""Checks the tables of an instance's configuration as flux-core's modules check them: flux-config(5).

flux-core reads each table with jansson's json_unpack_ex(), and shows its messages to the user. ``json_value.unpack``
has the same messages. A table that no module of flux-core checks is not checked here either.

``CHECKS`` has a function for each module. Tables that name files are checked where the files are read
(``embedded/broker/resource/config.py``).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping

from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import unpack, value_at

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    Config = dict[str, Any]


EXEC_METHODS = ("bulk-exec", "bgexec")
"""Values of ``exec.method``, the default first. Embedded brokers accept both, and start jobs in the same way."""

ALL_HOSTS = "all"
"""The value of ``queues.NAME.hosts`` that selects every node."""

_INT = 1 << 31
_LONGEST_QUEUE_WITH_HOSTS = 126
_UNFIT_PROPERTY = frozenset(" \t!&'\"`|()")


def unpack_table(prefix: str, table: object, kinds: dict[str, type], *, strict: bool = True) -> Config:
    """Check a table and return it, or an empty one if it is missing. Errors begin with ``prefix``."""
    if table is None:
        return {}
    try:
        unpack(table, kinds, strict=strict)
    except ProtocolError as error:
        raise ProtocolError(f"{prefix}{error}") from None
    assert isinstance(table, dict)
    return table


def _is_duration(value: object) -> bool:
    try:
        return isinstance(value, str) and parse_duration(value) >= 0
    except ProtocolError:
        return False


def _is_strings(value: object, banned: frozenset[str] = frozenset()) -> bool:
    return isinstance(value, list) and all(isinstance(text, str) and not banned & set(text) for text in value)


# -- [access]: connector-local


def check_access(config: Config) -> None:
    """Check ``[access]`` with its roles (flux-core's connector-local and librouter/roleconf.c)."""
    kinds: dict[str, type] = {
        "allow-guest-user": bool,
        "allow-root-owner": bool,
        "private-mode": bool,
        "roles": object,
    }
    table = unpack_table("error parsing [access] configuration: ", config.get("access"), kinds)
    roles = table.get("roles")
    if roles is None:
        return
    if not isinstance(roles, dict):
        raise ProtocolError("[access.roles] must be a table")
    for name, entry in roles.items():
        if name != "admin":
            raise ProtocolError(f"unknown role '{name[:80]}' in [access.roles]")
        unpack_table(f"[access.roles.{name}]: ", entry, {"users": object, "groups": object})
        for key in ("users", "groups"):
            if key in entry and not _is_strings(entry[key]):
                raise ProtocolError(f"[access.roles.{name}] {key} must be a string array")


# -- [heartbeat]


def heartbeat_settings(config: Config) -> tuple[float, float, int]:
    """Return the period, the timeout (-1 for none) and the warning threshold (flux-core's heartbeat.c)."""
    kinds: dict[str, type] = {"period": str, "timeout": str, "warn_thresh": int}
    table = unpack_table("error reading [heartbeat] config table: ", config.get("heartbeat"), kinds)
    for name in ("period", "timeout"):
        if name in table and not _is_duration(table[name]):
            raise ProtocolError(f"error parsing heartbeat.{name} FSD value")
    period, timeout = parse_duration(table.get("period", "2s")), parse_duration(table.get("timeout", "5m"))
    if period <= 0:
        raise ProtocolError("heartbeat.period must be a positive FSD value")
    if timeout == 0 or math.isinf(timeout):
        timeout = -1.0
    elif timeout < period * 2:
        raise ProtocolError("heartbeat.timeout must be >= 2*heartbeat.period, infinity, or 0")
    warn_thresh: int = table.get("warn_thresh", 3)
    if warn_thresh <= 0:
        raise ProtocolError("heartbeat.warn_thresh must be positive")
    return period, timeout, warn_thresh


def check_heartbeat(config: Config) -> None:
    """Check ``[heartbeat]``."""
    heartbeat_settings(config)


# -- [kvs]


def check_kvs(config: Config) -> None:
    """Check ``[kvs]`` (flux-core's kvs_checkpoint.c)."""
    kinds: dict[str, type] = {"checkpoint-period": str}
    table = unpack_table("error reading config for kvs: ", config.get("kvs"), kinds, strict=False)
    period = table.get("checkpoint-period")
    if period is not None and not _is_duration(period):
        raise ProtocolError(f"invalid checkpoint-period config: {period}")


# -- [policy], [queues], [job-manager], [ingest]


def check_policy(config: Config) -> None:
    """Check ``[policy]`` and ``[queues]`` (RFC 33, "Policy Configuration"; flux-core's conf_policy.c)."""
    default_queue = _check_policy(config.get("policy"), "policy")
    queues = config.get("queues")
    if queues is not None:
        if not isinstance(queues, dict):
            raise ProtocolError("error parsing [queues] config table: not a table")
        for name, entry in queues.items():
            _check_queue(name, entry)
        for name, entry in queues.items():
            _check_parent(name, entry, queues)
    if default_queue is not None and default_queue not in (queues or {}):
        raise ProtocolError(
            f"the [policy] config table defines a default queue {default_queue} that is not in [queues] table"
        )


def _check_queue(name: str, entry: object) -> None:
    prefix = f"error parsing [queues.{name}] config table: "
    if entry is None:
        raise ProtocolError(f"{prefix}Expected object, got null")
    entry = unpack_table(prefix, entry, {"policy": object, "requires": object, "parent": object, "hosts": object})
    if _check_policy(entry.get("policy"), f"queues.{name}.policy") is not None:
        raise ProtocolError(f"{prefix}'policy' must not define a default queue!")
    if "requires" in entry and not _is_strings(entry["requires"], _UNFIT_PROPERTY):
        raise ProtocolError(f"{prefix}'requires' must be an array of property strings (RFC 20)")
    if "hosts" in entry and (problem := _problem_with_hosts(name, entry)):
        raise ProtocolError(f"{prefix}{problem}")


def _problem_with_hosts(name: str, entry: Config) -> str:
    if not isinstance(entry["hosts"], str):
        return "'hosts' must be a string"
    if "requires" in entry:
        return "'hosts' and 'requires' are mutually exclusive"
    if "parent" in entry:
        return "a virtual queue must not set 'hosts'"
    if not entry["hosts"]:
        return "'hosts' must not be empty"
    if "^" in name or _UNFIT_PROPERTY & set(name):
        return "queue name is not a valid property string (RFC 20), which 'hosts' needs: rename the queue"
    if len(name.encode(errors="replace")) > _LONGEST_QUEUE_WITH_HOSTS:
        return f"the name of a queue with 'hosts' must have {_LONGEST_QUEUE_WITH_HOSTS} characters or less"
    return ""


def _check_parent(name: str, entry: Config, queues: Config) -> None:
    """Check an entry of ``[queues]`` that has a parent: a virtual queue, which shares its parent's resources."""
    if "parent" not in entry:
        return
    parent, prefix = entry["parent"], f"error parsing [queues.{name}] config table: "
    if not isinstance(parent, str):
        raise ProtocolError(f"{prefix}'parent' must be a string")
    if "scheduler" in (entry.get("policy") or {}):
        raise ProtocolError(f"{prefix}a virtual queue must not set 'policy.scheduler'")
    if "requires" in entry:
        raise ProtocolError(f"{prefix}a virtual queue must not set 'requires'")
    if parent == name:
        raise ProtocolError(f"{prefix}parent queue is itself")
    if parent not in queues:
        raise ProtocolError(f"{prefix}parent queue '{parent}' is not configured")
    if "parent" in queues[parent]:
        raise ProtocolError(f"{prefix}parent queue '{parent}' is itself a virtual queue")


def membership_property(queue: str) -> str:
    """The property of the hosts that a queue names (RFC 33, "Queue Membership and Resource Properties")."""
    return f"+{queue}"


def queue_hosts(config: Mapping[str, Any]) -> dict[str, str]:
    """The value of ``hosts`` for each queue that has one. The configuration need not have been checked."""
    queues = config.get("queues")
    if not isinstance(queues, dict):
        return {}
    return {name: table["hosts"] for name, table in queues.items() if isinstance(value_at(table, "hosts"), str)}


def queues_by_property(config: Config) -> Config:
    """The table ``[queues]``, with ``requires`` instead of ``hosts``."""
    return {name: by_property(name, table) for name, table in config["queues"].items()}


def by_property(name: str, table: Config) -> Config:
    """The table of a queue, with ``requires`` instead of ``hosts``."""
    if "hosts" not in table:
        return table
    return {"requires": [membership_property(name)]} | {key: value for key, value in table.items() if key != "hosts"}


def queue_table(config: Config, name: str) -> Config:
    """The settings of a queue: its table, with ``hosts`` as ``requires``. A virtual queue inherits its parent's."""
    queues = config.get("queues") or {}
    table = by_property(name, queues.get(name) or {})
    parent = table.get("parent")
    if parent is None:
        return table
    if parent not in queues:
        raise ProtocolError(f"queue '{name}': parent queue '{parent}' is not configured")
    return overlaid(by_property(parent, queues[parent]), table)


def queue_tables(config: Config) -> Config:
    """Map the name of each queue to its settings (see :func:`queue_table`)."""
    return {name: queue_table(config, name) for name in config.get("queues") or {}}


def overlaid(base: Config, over: Config) -> Config:
    """Merge ``over`` into ``base``, table by table."""
    result = dict(base)
    for name, value in over.items():
        below = result.get(name)
        result[name] = overlaid(below, value) if isinstance(value, dict) and isinstance(below, dict) else value
    return result


def _check_policy(policy: object, key: str) -> str | None:
    """Check a policy table; return the default queue that it defines."""
    kinds: dict[str, type] = {"jobspec": object, "limits": object, "access": object, "scheduler": object}
    policy = unpack_table(f"error parsing [{key}] config table: ", policy, kinds)
    default_queue = _check_defaults(policy.get("jobspec"), f"error parsing [{key}.jobspec] config table: ")
    _check_limits(policy.get("limits"), f"{key}.limits")
    prefix = f"error parsing [{key}.access] config table: "
    access = unpack_table(prefix, policy.get("access"), {"allow-user": object, "allow-group": object})
    for name in ("allow-user", "allow-group"):
        if name in access and not _is_strings(access[name]):
            raise ProtocolError(f"{prefix}'{name}' must be a string array")
    return default_queue


def _check_defaults(jobspec: object, prefix: str) -> str | None:
    jobspec = unpack_table(prefix, jobspec, {"defaults": dict})
    defaults = unpack_table(prefix, jobspec.get("defaults"), {"system": dict})
    system = unpack_table(prefix, defaults.get("system"), {"duration": object, "queue": object})
    if "duration" in system and not _is_duration(system["duration"]):
        raise ProtocolError(f"{prefix}'defaults.system.duration' is not a valid FSD")
    queue = system.get("queue")
    if "queue" in system and not isinstance(queue, str):
        raise ProtocolError(f"{prefix}'defaults.system.queue' is not a string")
    return queue


def _check_limits(limits: object, key: str) -> None:
    prefix = f"error parsing [{key}] config table: "
    limits = unpack_table(prefix, limits, {"job-size": object, "duration": object})
    if "duration" in limits and not _is_duration(limits["duration"]):
        raise ProtocolError(f"{prefix}'duration' is not a valid FSD")
    prefix = f"error parsing [{key}.job-size] config table: "
    sizes = unpack_table(prefix, limits.get("job-size"), {"min": object, "max": object})
    for bound in ("min", "max"):
        prefix = f"error parsing [{key}.{bound}] config table: "
        size = unpack_table(prefix, sizes.get(bound), {"nnodes": int, "ncores": int, "ngpus": int})
        if any(value < -1 for value in size.values()):
            raise ProtocolError(f"{prefix}values must be >= -1")


def check_job_manager(config: Config) -> None:
    """Check what flux-core's job-manager reads: policy, queues, ``[job-manager]``, ``[access]``."""
    check_policy(config)
    if "banks" in config or "bank-queues" in config:
        from pytest_flux.protocol.banks import decode_accounts

        decode_accounts(config)
    user_quotas(config)
    unpack_table("", config.get("access"), {"private-mode": bool}, strict=False)
    kinds: dict[str, type] = {"inactive-age-limit": str, "inactive-num-limit": int}
    table = unpack_table("job-manager.max-inactive-*: ", config.get("job-manager"), kinds, strict=False)
    if "inactive-age-limit" in table and not _is_duration(table["inactive-age-limit"]):
        raise ProtocolError("job-manager.inactive-age-limit: invalid FSD")
    if table.get("inactive-num-limit", -1) < -1:
        raise ProtocolError("job-manager.inactive-num-limit: must be >= 0")
    unpack_table("", table, {"stop-queues-on-restart": bool}, strict=False)
    if "housekeeping" in table:
        _check_housekeeping(table["housekeeping"], config.get("exec"))


def user_quotas(config: Config) -> dict[str, int]:
    """Check and return ``[accounting.quotas.user]``: the most that one user may hold of each resource type."""
    table = value_at(config, "accounting", "quotas", "user")
    if table is None:
        return {}
    if not isinstance(table, dict):
        raise ProtocolError("accounting.quotas.user must be a table")
    for kind, count in table.items():
        if type(count) is not int or count < 0:
            raise ProtocolError(f"accounting.quotas.user.{kind} must be a non-negative integer, got {count!r:.80}")
    return table


def _check_housekeeping(table: object, execution: object) -> None:
    kinds: dict[str, type] = {
        "command": object,
        "release-after": str,
        "use-systemd-unit": bool,
        "exit-on-first-error": bool,
    }
    unpack_table("job-manager.housekeeping: ", table, kinds)
    if not isinstance(table, dict):
        return
    if "release-after" in table and not _is_duration(table["release-after"]):
        raise ProtocolError("job-manager.housekeeping.release-after FSD parse error")
    if "command" not in table:
        if not isinstance(execution, dict) or not isinstance(execution.get("imp"), str):
            raise ProtocolError("job-manager.housekeeping implies IMP but exec.imp is undefined")
    elif not table["command"] or not _is_strings(table["command"]):
        raise ProtocolError("error creating housekeeping command")


def check_ingest(config: Config) -> None:
    """Check ``[ingest]`` (flux-core's job-ingest.c and pipeline.c)."""
    kinds: dict[str, type] = {"batch-count": int, "buffer-size": str}
    table = unpack_table("error reading [ingest] config table: ", config.get("ingest"), kinds, strict=False)
    if "buffer-size" in table:
        from pytest_flux.protocol.size import parse_size

        size = parse_size(table["buffer-size"])
        if size is None or size >= _INT:
            raise ProtocolError(f"Invalid buffer-size: '{table['buffer-size']}'")
    for name in ("validator", "frobnicator"):
        prefix = f"error parsing [ingest.{name}] config table: "
        kinds = {"args": object, "plugins": object, "disable": bool}
        worker = unpack_table(prefix, table.get(name), kinds, strict=False)
        for key in ("plugins", "args"):
            if key in worker and not _is_strings(worker[key]):
                raise ProtocolError(f"error in [ingest.{name}] {key} array")
        _check_worker(name, worker)


_PLUGINS = {
    "validator": ("feasibility", "jobspec", "require-instance", "schema"),
    "frobnicator": ("constraints", "defaults"),
}
_ARGUMENTS = ("require-version", "require-instance-minnodes", "require-instance-mincores")


def has_own_plugins(name: str, plugins: Iterable[str], arguments: Iterable[str]) -> bool:
    """Whether a worker ("frobnicator" or "validator") runs plugins of the user, or has arguments for such plugins."""
    for text in arguments:
        key, _, value = text.removeprefix("--").partition("=")
        if key not in _ARGUMENTS or not (_is_number(value) or (key, value) == ("require-version", "any")):
            return True
    return any(plugin not in _PLUGINS[name] for plugin in plugins)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 10


def _check_worker(name: str, worker: dict[str, Any]) -> None:
    """Check the arguments of plugins that are built in."""
    for text in worker.get("args", []):
        key, _, value = text.removeprefix("--").partition("=")
        if key == "require-version" and _is_number(value) and int(value) != 1:
            how = "low" if int(value) < 1 else "high"
            raise ProtocolError(f"[ingest.{name}]: Required jobspec version too {how}: {value} is not 1")
    sizes = worker.get("require-instance")
    if name == "validator" and sizes is not None:
        kinds: dict[str, type] = {"minnodes": int, "mincores": int}
        unpack_table("error parsing [ingest.validator.require-instance] config table: ", sizes, kinds)


# -- [exec]


def check_exec(config: Config) -> None:
    """Check ``[exec]`` (flux-core's job-exec.c and exec_config.c; flux-config-exec(5))."""
    kinds: dict[str, type] = {
        "max-start-delay-percent": float,
        "kill-timeout": str,
        "term-signal": str,
        "kill-signal": str,
        "max-kill-count": int,
        "max-kill-timeout": str,
    }
    table = unpack_table("Error reading [exec] table: ", config.get("exec"), kinds, strict=False)
    if table.get("max-kill-count", 1) <= 0:
        raise ProtocolError(f"invalid max-kill-count={table['max-kill-count']}")
    for name in ("kill-timeout", "kill-signal", "term-signal", "max-kill-timeout"):
        value = table.get(name)
        if value is not None and not (_is_signal(value) if name.endswith("signal") else _is_positive(value)):
            raise ProtocolError(f"invalid {name}: {value}")
    unpack_table("error reading config value exec.method: ", table, {"method": str}, strict=False)
    if table.get("method", EXEC_METHODS[0]) not in EXEC_METHODS:
        raise ProtocolError(f"unknown exec.method '{table['method']}'")
    _check_shells(table)


def _check_shells(table: dict[str, Any]) -> None:
    for name in ("job-shell", "imp", "service"):
        unpack_table(f"error reading config value exec.{name}: ", table, {name: str}, strict=False)
    properties = table.get("sdexec-properties", {})
    if not isinstance(properties, dict):
        raise ProtocolError("exec.sdexec-properties is not a table")
    for name, value in properties.items():
        if not isinstance(value, str):
            raise ProtocolError(f"exec.sdexec-properties.{name} is not a string")
    constrain = "sdexec-constrain-resources"
    unpack_table(f"error reading config value exec.{constrain}: ", table, {constrain: bool}, strict=False)
    barrier, last = "barrier-timeout", "shell-exit-timeout"
    unpack_table(f"error reading config value exec.{barrier}: ", table, {barrier: str}, strict=False)
    if barrier in table and not _is_duration(table[barrier]):
        raise ProtocolError(f"invalid duration '{table[barrier]}' specified for exec.{barrier}")
    unpack_table(f"error reading config value exec.{last}: ", table, {last: str}, strict=False)
    if last in table and table[last] != "none" and not _is_duration(table[last]):
        raise ProtocolError(f"invalid {last}: {table[last]}")
    unpack_table("", table.get("testexec"), {"allow-guests": bool}, strict=False)


def _is_positive(value: str) -> bool:
    return _is_duration(value) and parse_duration(value) > 0


def _is_signal(name: str) -> bool:
    import signal

    if name.isascii() and name.isdigit():
        return int(name) > 0
    return name in signal.Signals.__members__ or f"SIG{name}" in signal.Signals.__members__


# -- [job-list]


def check_job_list(config: Config) -> None:
    """Check ``[job-list]`` (flux-core's job-list/match.c)."""
    kinds: dict[str, type] = {"max_comparisons": int}
    table = unpack_table("error reading config for job-list: ", config.get("job-list"), kinds, strict=False)
    if table.get("max_comparisons", 0) < 0:
        raise ProtocolError("job-list.max_comparisons must be >= 0")


QUEUE_POLICIES = ("fcfs", "easy", "conservative")
"""Policies of the scheduler. The first one is the default here and the only one of flux-core's sched-simple."""


def check_scheduler(config: Config) -> None:
    """Check ``[sched-simple]``, an extension of pytest-flux. flux-core's module has arguments, but no such table."""
    kinds: dict[str, type] = {"queue-policy": str, "queue-depth": object}
    table = unpack_table("error reading config for sched-simple: ", config.get("sched-simple"), kinds)
    policy = table.get("queue-policy", QUEUE_POLICIES[0])
    if policy not in QUEUE_POLICIES:
        raise ProtocolError(f"sched-simple.queue-policy={policy!r}: expected one of {', '.join(QUEUE_POLICIES)}")
    depth = table.get("queue-depth", "unlimited")
    if depth != "unlimited" and (not isinstance(depth, int) or isinstance(depth, bool) or depth < 1):
        raise ProtocolError(
            f"sched-simple.queue-depth={depth!r} is invalid: must be a positive integer or 'unlimited'"
        )


CHECKS: dict[str, Callable[[Config], None]] = {
    "connector-local": check_access,
    "heartbeat": check_heartbeat,
    "kvs": check_kvs,
    "job-manager": check_job_manager,
    "job-ingest": check_ingest,
    "job-exec": check_exec,
    "job-list": check_job_list,
    "sched-simple": check_scheduler,
}
"""A check for each module of flux-core that reads configuration. Each raises ProtocolError with the reason."""


def queue_policies(config: Config, *, per_queue: bool = False) -> list[Any]:
    """The queue policies that a configuration sets for either scheduler, optionally with those of single queues."""
    keys = ("queue-policy", "queue-policy-per-queue") if per_queue else ("queue-policy",)
    tables = [config.get(name, {}) for name in ("sched-simple", "sched-fluxion-qmanager")]
    return [table[key] for table in tables for key in keys if key in table]

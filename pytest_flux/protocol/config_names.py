"""Find misspelled tables and keys, and values of the wrong type, in a broker's configuration (flux-config(5)).

A broker ignores unknown tables: ``[queue.debug]`` would start an instance without queues, and the test would fail far
from the cause. We cannot reject all unknown tables, because a site's modules may have tables of any name. So we
reject unknown names that are similar to known ones.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Mapping
from typing import Any

from pytest_flux.protocol.release import FOLLOWED

Type = tuple[type, ...]

_TABLE: Type = (Mapping,)
_TEXT: Type = (str,)
_TRUTH: Type = (bool,)
_NUMBER: Type = (int,)
_ARRAY: Type = (list, tuple)
_DURATION: Type = (str, int, float)
_ANY: Type = (object,)
_WORDS = {_TABLE: "a table", _TEXT: "text", _TRUTH: "true or false", _NUMBER: "an integer", _ARRAY: "a list"}
_WORDS[_DURATION] = "a duration"

_TABLES: dict[str, dict[str, Type]] = {
    "access": {
        "allow-guest-user": _TRUTH,
        "allow-root-owner": _TRUTH,
        "private-mode": _ANY,
        "roles": _TABLE,
    },
    "bootstrap": {
        "curve_cert": _TEXT,
        "default_bind": _TEXT,
        "default_connect": _TEXT,
        "default_port": _NUMBER,
        "enable_ipv6": _TRUTH,
        "hosts": _ARRAY,
    },
    "exec": {
        "barrier-timeout": _DURATION,
        "imp": _TEXT,
        "job-shell": _TEXT,
        "kill-signal": _ANY,
        "kill-timeout": _DURATION,
        "max-kill-count": _NUMBER,
        "max-kill-timeout": _DURATION,
        "max-start-delay-percent": _ANY,
        "method": _TEXT,
        "sdexec-constrain-resources": _ANY,
        "sdexec-properties": _TABLE,
        "sdexec-stop-timer-sec": _ANY,
        "sdexec-stop-timer-signal": _ANY,
        "service": _TEXT,
        "service-override": _ANY,
        "shell-exit-timeout": _DURATION,
        "term-signal": _ANY,
        "testexec": _TABLE,
    },
    "fake-resources": {},
    "heartbeat": {"period": _DURATION, "timeout": _DURATION, "warn_thresh": _NUMBER},
    "ingest": {
        "batch-count": _NUMBER,
        "buffer-size": _ANY,
        "frobnicator": _TABLE,
        "validator": _TABLE,
    },
    "job-list": {},
    "job-manager": {
        "epilog": _TABLE,
        "housekeeping": _TABLE,
        "inactive-age-limit": _DURATION,
        "inactive-num-limit": _NUMBER,
        "perilog": _TABLE,
        "plugins": _ARRAY,
        "prolog": _TABLE,
        "stop-queues-on-restart": _TRUTH,
    },
    "kvs": {"checkpoint-period": _DURATION, "gc-threshold": _NUMBER},
    "policy": {"access": _TABLE, "jobspec": _TABLE, "limits": _TABLE, "scheduler": _TABLE},
    "queues": {},
    "resource": {
        "config": _ARRAY,
        "exclude": _TEXT,
        "history": _ANY,
        "journal-max": _NUMBER,
        "no-update-watch": _TRUTH,
        "norestrict": _TRUTH,
        "noverify": _TRUTH,
        "path": _TEXT,
        "rediscover": _TRUTH,
        "scheduling": _TEXT,
        "verify": _ANY,
    },
    "sched-fluxion-qmanager": {},
    "sched-fluxion-resource": {},
    "sched-simple": {"queue-depth": _ANY, "queue-policy": _TEXT},
    "sdexec": {},
    "systemd": {"enable": _TRUTH, "sdbus-debug": _TRUTH, "sdexec-debug": _TRUTH},
    "tbon": {
        "child_rcvhwm": _NUMBER,
        "connect_timeout": _DURATION,
        "interface-hint": _TEXT,
        "tcp_user_timeout": _DURATION,
        "topo": _TEXT,
        "torpid_max": _DURATION,
        "torpid_min": _DURATION,
        "zmq_io_threads": _NUMBER,
        "zmqdebug": _ANY,
    },
}
_QUEUE: dict[str, Type] = {"hosts": _TEXT, "parent": _TEXT, "policy": _TABLE, "requires": _ARRAY}
_QUOTAS = ("accounting", "quotas", "user")
_RESOURCE_TYPES = ("node", "slot", "core", "gpu")
# An unknown name that is at least this similar to a known one counts as a typing error.
_NEAR = 0.75


def find_mistake(conf: Mapping[str, Any]) -> str:
    """Describe the first mistake in a configuration; '' if there is none."""
    for name, table in conf.items():
        if name not in _TABLES:
            if near := _near(name, _TABLES):
                return f"unknown table {name!r}: did you mean {near!r}?"
            continue
        if not isinstance(table, Mapping):
            return f"{name}={table!r}: expected a table"
        mistake = _in_queues(table) if name == "queues" else _in_table(name, table, _TABLES[name])
        if mistake:
            return mistake
    return _in_quotas(conf)


def explain_unknown_key(text: str) -> str:
    """Add the remedy to a broker's error if that is about an unknown key, which a newer Flux may accept."""
    if "left unpacked" not in text:
        return text
    return (
        f"{text}; pytest-flux knows the keys of flux-core {FOLLOWED}: check the spelling; if the key is newer, "
        "upgrade pytest-flux, or remove the key from your copy of the configuration if no test depends on it"
    )


def _in_quotas(conf: Mapping[str, Any]) -> str:
    """flux-accounting takes any name for a custom type of resource, so a misspelled quota would limit nothing."""
    table: Any = conf
    for depth, name in enumerate(_QUOTAS):
        for key, value in table.items():
            # At the top, a table such as [account] may belong to a site's own module.
            is_candidate = depth > 0 or (isinstance(value, Mapping) and "quotas" in value)
            if key != name and is_candidate and _near(key, [name]):
                return f"unknown table {'.'.join((*_QUOTAS[:depth], key))}: did you mean {name!r}?"
        table = table.get(name)
        if not isinstance(table, Mapping):
            return ""
    for key in table:
        if key not in _RESOURCE_TYPES and (near := _near(str(key).lower().replace("cpu", "core"), _RESOURCE_TYPES)):
            return f"unknown key {'.'.join(_QUOTAS)}.{key}: did you mean {near!r}?"
    return ""


def _near(name: object, known: Iterable[str]) -> str:
    """The known name of which ``name`` is probably a misspelling; '' if there is none."""
    return "".join(difflib.get_close_matches(str(name), known, n=1, cutoff=_NEAR))


def _in_queues(queues: Mapping[str, Any]) -> str:
    for queue, values in queues.items():
        if not isinstance(values, Mapping):
            return f"queues.{queue}={values!r}: expected a table"
        if mistake := _in_table(f"queues.{queue}", values, _QUEUE):
            return mistake
    return ""


def _in_table(name: str, table: Mapping[str, Any], known: Mapping[str, Type]) -> str:
    for key, value in table.items():
        if key in known:
            types = known[key]
            # Check for bool separately: it is a subclass of int.
            is_wrong = isinstance(value, bool) and not {bool, object} & {*types}
            if is_wrong or not isinstance(value, types):
                return f"{name}.{key}={value!r}: expected {_WORDS[types]}"
        elif near := _near(key, known):
            return f"unknown key {name}.{key}: did you mean {near!r}?"
    return ""

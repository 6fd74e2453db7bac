"""Fluxion's configuration tables and module arguments (flux-config-sched-fluxion-qmanager(5), -resource(5)).

We reject what Fluxion rejects. Fluxion falls back to fcfs for an unknown queue policy, and so do we, with an error in
the log. Settings that need a resource graph are rejected, or reported if they leave the decisions unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.fluxion.graph_options import GRAPH_KEYS, NEEDS_FLUXION
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.schedulers import FEASIBILITY, QMANAGER, RESOURCE

DEFAULT_QUEUE = "default"
"""The name of the only queue of an instance without a ``[queues]`` table."""

_NAMED_POLICIES = {
    "first": "policy=high node_centric=true stop_on_1_matches=true",
    "firstnodex": "policy=high node_centric=true node_exclusive=true stop_on_1_matches=true",
    "high": "policy=high",
    "hinode": "policy=high node_centric=true",
    "hinodex": "policy=high node_centric=true node_exclusive=true",
    "low": "policy=low",
    "lonode": "policy=low node_centric=true",
    "lonodex": "policy=low node_centric=true node_exclusive=true",
}
_POLICY_FLAGS = ("node_centric", "node_exclusive", "stop_on_1_matches")

_PARAMETERS = {
    "queue-params": ("queue-depth", "max-queue-depth"),
    "policy-params": ("reservation-depth", "max-reservation-depth"),
}
QUEUE_POLICIES = ("fcfs", "easy", "hybrid", "conservative")
_QUEUE_KEYS = ("queue-policy", "queue-params", "policy-params")
_KEYS = {
    RESOURCE: ("match-policy", "policy", *GRAPH_KEYS),
    FEASIBILITY: ("match-policy", "policy", *GRAPH_KEYS),
    QMANAGER: (*_QUEUE_KEYS, *(f"{key}-per-queue" for key in _QUEUE_KEYS)),
}

_QUEUE_DEPTH, _MAX_QUEUE_DEPTH = 32, 1_000_000
_HYBRID_RESERVATIONS, _MAX_RESERVATIONS = 64, 100_000


class MatchPolicy(NamedTuple):
    """The order in which resources are taken.

    High or low ids come first. With ``is_node_centric``, node ids outrank core ids. With ``is_exclusive``, jobs get
    whole nodes. With ``stops_early``, the search ends as soon as it has found enough.
    """

    name: str
    prefers_high: bool
    is_node_centric: bool
    is_exclusive: bool
    stops_early: bool


class QueuePolicy(NamedTuple):
    """How a queue is scheduled. A pass considers ``depth`` jobs, and reserves resources for ``reservations``.

    The jobs of its ``virtual_queues`` (RFC 33) are scheduled as its own.
    """

    name: str
    depth: int
    max_depth: int
    reservations: int
    queue_params: dict[str, str]
    policy_params: dict[str, str]
    virtual_queues: tuple[str, ...] = ()


def read_options(module: str, config: Mapping[str, Any], arguments: Mapping[str, str]) -> dict[str, str]:
    """Merge a module's table with its arguments, all values as strings. Raises ProtocolError for an unknown key."""
    table = config.get(module, {})
    if not isinstance(table, dict):
        raise ProtocolError(f"expected a table, got {table!r}")
    options = {**{key: _as_text(value) for key, value in table.items()}, **arguments}
    for key in options:
        # Fluxion accepts the names of its queues only as an argument, not in its table.
        if key not in _KEYS[module] and (module != QMANAGER or key != "queues" or key in table):
            raise ProtocolError(f"Unknown option ({key}). Valid options: {', '.join(_KEYS[module])}")
    return options


def _as_text(value: object) -> str:
    if isinstance(value, dict):
        return ",".join(f"{key}={json.dumps(inner)}" for key, inner in value.items())
    return value if isinstance(value, str) else json.dumps(value)


def match_policy(options: Mapping[str, str]) -> MatchPolicy:
    """Read the match policy from the options of the resource module. Raises ProtocolError."""
    # The last spelling wins, so that a module argument overrides the table.
    name = ["first", *(value for key, value in options.items() if key in ("match-policy", "policy"))][-1]
    if name in ("locality", "variation"):
        raise ProtocolError(f"match-policy={name}: {NEEDS_FLUXION}")
    terms = dict(term.partition("=")[::2] for term in _NAMED_POLICIES.get(name, name).split(" "))
    order = terms.pop("policy", None)
    if order not in ("high", "low") or terms.keys() - _POLICY_FLAGS or {*terms.values()} - {"true", "false"}:
        # Fluxion's manual page spells the last flag set_stop_on_1_matches, which Fluxion rejects.
        custom = f"'policy=low' or 'policy=high', followed by true or false for any of {', '.join(_POLICY_FLAGS)}"
        raise ProtocolError(f"Unknown match policy ({name})! Valid values: {', '.join(_NAMED_POLICIES)}; or {custom}")
    return MatchPolicy(name, order == "high", *(terms.get(flag) == "true" for flag in _POLICY_FLAGS))


def queue_policies(
    options: Mapping[str, str], config: Mapping[str, Any], warn: Callable[[str], None]
) -> dict[str, QueuePolicy]:
    """Read the options of qmanager, and return the policy of each queue, sorted by name. Raises ProtocolError."""
    parents = {name: table.get("parent") for name, table in (config.get("queues") or {}).items()}
    named = options.get("queues", "").split() or [name for name, parent in parents.items() if parent is None]
    queues = sorted(named or [DEFAULT_QUEUE])
    chosen = {queue: {key: options.get(key, "") for key in _QUEUE_KEYS} for queue in queues}
    for key in _QUEUE_KEYS:
        for entry in options.get(f"{key}-per-queue", "").split():
            queue, colon, value = entry.partition(":")
            if not colon:
                raise ProtocolError(f"{key}-per-queue: expected 'QUEUE:VALUE QUEUE:VALUE ...', got {entry!r}")
            if queue not in chosen or not named:
                raise ProtocolError(
                    f"{key}-per-queue: Unknown queue ({queue}). It must be in [queues], and not virtual"
                )
            if key == "queue-policy" and value not in QUEUE_POLICIES:
                warn(f"Unknown queuing policy ({value}) for queue ({queue})! Using that of the other queues")
            else:
                chosen[queue][key] = value
    policies = {}
    for queue, values in chosen.items():
        virtual = tuple(name for name, parent in parents.items() if parent == queue)
        policies[queue] = _queue_policy(values, warn)._replace(virtual_queues=virtual)
    return policies


def _queue_policy(values: Mapping[str, str], warn: Callable[[str], None]) -> QueuePolicy:
    name = values["queue-policy"] or "fcfs"
    queue_params, policy_params = _params(values, "queue-params"), _params(values, "policy-params")
    for key, params in (("queue-params", queue_params), ("policy-params", policy_params)):
        for unknown in params.keys() - _PARAMETERS[key]:
            warn(f"{key}: {unknown} is ignored, as in Fluxion. Valid names: {', '.join(_PARAMETERS[key])}")
    # Fluxion checks that a queue parameter is a number, but skips a policy parameter that is not.
    depths = {key: text for key, text in policy_params.items() if text.lstrip("+-")[:1].isdigit()}
    for key in _PARAMETERS["policy-params"]:
        if key in policy_params.keys() - depths:
            warn(f"policy-params: {key}={policy_params[key]} is ignored, as in Fluxion: expected an integer >= 1")
    max_depth = _depth(queue_params, "max-queue-depth", _MAX_QUEUE_DEPTH)
    depth = min(_depth(queue_params, "queue-depth", _QUEUE_DEPTH), max_depth)
    reservations = 0
    if name == "easy":
        reservations = 1
    elif name == "hybrid":
        reservations = _depth(depths, "reservation-depth", _HYBRID_RESERVATIONS)
        if reservations >= _depth(depths, "max-reservation-depth", _MAX_RESERVATIONS):
            reservations = _HYBRID_RESERVATIONS
    elif name == "conservative":
        reservations = _depth(depths, "max-reservation-depth", _MAX_RESERVATIONS)
    elif name != "fcfs":
        warn(f"Unknown queuing policy ({name})! Using fcfs. Valid values: {', '.join(QUEUE_POLICIES)}")
        name = "fcfs"
    return QueuePolicy(name, depth, max_depth, reservations, queue_params, policy_params)


def _params(values: Mapping[str, str], key: str) -> dict[str, str]:
    text = "".join(values[key].split())
    pairs = [pair.partition("=") for pair in text.split(",")] if text else []
    if not all(name and equals for name, equals, _ in pairs):
        raise ProtocolError(f"{key}: expected NAME=VALUE,NAME=VALUE,..., got {text!r}")
    return {name: value for name, _, value in pairs}


def _depth(params: Mapping[str, str], key: str, default: int) -> int:
    text = params.get(key, str(default))
    if not (text.isascii() and text.isdigit() and len(text) <= 10 and 0 < int(text) < 2**31):
        raise ProtocolError(f"invalid {key} {text}: expected an integer >= 1")
    return int(text)

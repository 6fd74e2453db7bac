"""Requests to every method of every service, with values that are hostile by type or by size. Seeded.

Methods and the fields that they read are found in the services themselves, so that new ones need no line here.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import json
import pkgutil
import random
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest_flux.embedded.broker.services
from pytest_flux.embedded.broker.core.service import Service
from tests.fuzz.work import NUMBERS, SETS, VALUES, Request

_FIELD = re.compile(r"""(?:field\(|json\(\)\.get\(|payload\.get\()\s*"([\w.-]+)"(?:,\s*(\w+))?""")

ENDINGS = frozenset(
    (
        *("shutdown.start", "state-machine.post", "overlay.disconnect-subtree", "overlay.disconnect-parent"),
        # These do what they say to modules, blobs, attributes and resources that the others need.
        *("module.remove", "module.load", "content-backing.sweep", "attr.rm", "attr.set", "resource.acquire-mute"),
        *(
            "connector-local.debug",
            "job-ingest.shutdown",
            "rexec.disconnect",
            "job-exec.override",
            "job-manager.exec-hello",
            "job-manager.sched-ready",
            "sched-simple.debug",
        ),
    )
)
"""Requests that are meant to end or to change the instance as a whole."""

_NAMES: dict[str, tuple[Any, ...]] = {
    "namespace": ("primary", "primary", "nosuch"),
    "key": ("a", "a.b", ".", "c", "resource.R"),
    "path": ("/dev/zero", "/no-such-path", "/", "/dev/full", "eventlog", "guest.output"),
    "flags": (0, 1, 2, 4, 8, 12, 16, 63, 256),
    "id": (1, 0, 2**62),
    "topic": ("x", "kvs.", "heartbeat.pulse", "kvs.namespace-primary-setroot", "job-purge-inactive", "shutdown"),
    "name": ("rank", "default", "x", "broker.online"),
    "mode": ("update", "overwrite", "auto"),
    "attrs": (["all"], ["state", "t_run"]),
    "targets": ("0", "1", "0-1"),
    "op": ("setbit", "clr", "set"),
    "command": ({"cmdline": ["true"], "opts": {}, "channels": [], "env": {}},),
    "cmd": ({"cmdline": ["true"], "opts": {}, "channels": [], "env": {}},),
    "ops": ([{"key": "a.b", "flags": 0, "dirent": {"ver": 1, "type": "val", "data": "eA=="}}],),
    "constraint": ({"states": ["active"]}, {"or": [{"userid": [0]}]}),
}
_TYPED: dict[str, tuple[Any, ...]] = {
    "str": ("x", "", "a" * 5000, *SETS),
    "int": NUMBERS,
    "float": NUMBERS,
    "bool": (True, False),
    "dict": ({}, {"a": {}}, {str(n): n for n in range(2000)}),
    "list": ([], [0] * 5000, [{}], ["x"] * 100),
}


class Method(NamedTuple):
    """A topic, and the names of its fields with the names of their types."""

    topic: str
    fields: tuple[tuple[str, str], ...]


@functools.cache
def methods() -> list[Method]:
    """All methods of all services, but those that are meant to end something."""
    package = pytest_flux.embedded.broker.services
    for module in pkgutil.iter_modules(package.__path__):
        importlib.import_module(f"{package.__name__}.{module.name}")
    found: dict[str, Method] = {}
    kinds = [Service]
    while kinds:
        kind = kinds.pop()
        kinds += kind.__subclasses__()
        if not kind.name or not kind.__module__.startswith(package.__name__):
            continue
        # What a handler passes on is read by other parts; the fields of its neighbours are a guess at those.
        others = tuple(_FIELD.findall(inspect.getsource(kind)))
        for name, (handler, *_) in kind._methods.items():
            topic = f"{kind.name}.{name}"
            if topic not in ENDINGS:
                own = tuple(_FIELD.findall(inspect.getsource(handler)))
                found[topic] = Method(topic, own or others)
    return sorted(found.values())


def hostile_requests(seed: int) -> Iterator[Request]:
    """Endless requests. Most fields are as they should be, so that the others are looked at."""
    chance = random.Random(seed)
    known = methods()
    while True:
        method = chance.choice(known)
        payload = {name: _value(name, kind, chance) for name, kind in method.fields if chance.random() < 0.95}
        if chance.random() < 0.05:
            payload["x"] = chance.choice(VALUES)
        text = json.dumps(payload, ensure_ascii=False)
        yield method.topic, text.encode("utf-8", "surrogatepass") + b"\0"


def _value(name: str, kind: str, chance: random.Random) -> Any:
    lot = chance.random()
    if lot < 0.45 and name in _NAMES:
        return chance.choice(_NAMES[name])
    if lot < 0.85 and kind in _TYPED:
        return chance.choice(_TYPED[kind])
    return chance.choice(chance.choice((VALUES, NUMBERS, SETS)))

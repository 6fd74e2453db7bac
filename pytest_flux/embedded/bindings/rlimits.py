"""Let Flux's Python files write -1 into a jobspec for a resource limit that is unlimited.

They copy the value from the module ``resource``. From Python 3.15 on, that is 2**64 - 1, which brokers reject.
"""

from __future__ import annotations

import resource
from collections.abc import Iterator
from types import ModuleType

from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.system.limits import UNLIMITED


def _getrlimit(kind: int) -> tuple[int, ...]:
    return tuple(UNLIMITED if limit == resource.RLIM_INFINITY else limit for limit in resource.getrlimit(kind))


def _replace_resource(module: ModuleType) -> Iterator[tuple[object, str, object]]:
    if vars(module).get("resource") is resource:
        signed = ModuleType("resource")
        vars(signed).update(vars(resource), RLIM_INFINITY=UNLIMITED, getrlimit=_getrlimit)
        yield module, "resource", signed


def keep_signed() -> None:
    """Give the module that reads the limits its own ``resource``, once it is imported."""
    if resource.RLIM_INFINITY != UNLIMITED:
        Replacements({"flux.job._utils": _replace_resource}).apply()

"""The modules that flux-core does not load with the setting ``personality``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.modules.table import FLUXION, MODULES

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.modules.table import Modules

_LOADED = {
    "minimal": set(),
    "kvs": {"content", "content-sqlite", "kvs", "kvs-watch", "heartbeat"},
    "job": {*MODULES, *FLUXION} - {"cron"},
}
"""What the scripts in ``embedded/libexec/`` load into flux-core."""


def apply_personality(name: str, modules: Modules) -> None:
    """Remove the modules that a personality lacks. Raises ValueError for an unknown name."""
    if name not in _LOADED:
        raise ValueError(f"broker.personality={name}: valid values: {', '.join(_LOADED)}")
    for module in modules.names():
        if module not in _LOADED[name]:
            modules.remove(module)

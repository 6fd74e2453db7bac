"""The modules that flux-core does not load with the setting ``personality``.

Tests have always been able to use them here, so they remain, and their use is reported. Pedantic mode removes them.
"""

from __future__ import annotations

from pytest_flux import pedantic
from pytest_flux.embedded.broker.modules.table import FLUXION, MODULES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.modules.table import Modules
    from pytest_flux.protocol.message import Message

_LOADED = {
    "minimal": set(),
    "kvs": {"content", "content-sqlite", "kvs", "kvs-watch", "heartbeat"},
    "job": {*MODULES, *FLUXION} - {"cron"},
}
"""What the scripts in ``embedded/libexec/`` load into flux-core."""

_NEVER_OF_PLUGIN = ("job-ingest.submit", "kvs.commit")
"""The plugin shares a connection with the fixture's methods, and looks at all services. It never sends these."""


class Personality:
    """Marks or removes the modules that a personality lacks. Raises ValueError for an unknown name."""

    def __init__(self, name: str, modules: Modules) -> None:
        if name not in _LOADED:
            raise ValueError(f"broker.personality={name}: valid values: {', '.join(_LOADED)}")
        self._name = name
        self._modules = modules
        for module in modules.names():
            if module in _LOADED[name]:
                continue
            if pedantic.is_enabled():
                modules.remove(module)
            else:
                modules.surplus.add(module)

    def check(self, request: Message, is_of_plugin: bool) -> None:
        """Report a client's request to a service that flux-core would not have."""
        if is_of_plugin and request.topic not in _NEVER_OF_PLUGIN:
            return
        service = (request.topic or "").partition(".")[0]
        if any(service in (name, *self._modules.builtin[name].services) for name in self._modules.surplus):
            pedantic.check("personalities have all services", service=service, personality=self._name)

"""`config`: the configuration of the brokers. Only rank 0 can change it; the other ranks copy it."""

from __future__ import annotations

import errno
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot.recovery import is_recovery
from pytest_flux.embedded.broker.core.rejected_tables import check_tables
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.modules.table import BUILTINS
from pytest_flux.embedded.pedantic.ignored import check_config
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.stdlog import LOG_CRIT, LOG_DEBUG, LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.modules.table import Modules
    from pytest_flux.protocol.message import Message

_HIDDEN = ("banks", "bank-queues", "bank-tree", "bank-projects", "pytest-flux")
"""A site keeps these facts outside its configuration. So clients do not see them, and they outlast a reload."""


def _visible(config: dict[str, Any], request: Request) -> dict[str, Any]:
    """The configuration that a client gets. A guest sees that of the site, as it was written."""
    if not request.is_owner and (changes := config.get("pytest-flux", {}).get("changes")):
        from pytest_flux.protocol.site_model import undo_changes

        config = undo_changes(config, changes)
    return {name: table for name, table in config.items() if name not in _HIDDEN}


class ConfigService(Service):
    """Reads and replaces ``config``, the object that all parts share.

    ``configure`` passes a new configuration to the other parts. ``modules`` are the loaded modules, which check the
    new configuration first. ``ask`` sends the new configuration to modules that run in their own processes.
    """

    name = "config"

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        attributes: Attributes,
        config: dict[str, Any],
        ask: Callable[[dict[str, Any], Callable[[FluxError | None], None]], None],
        configure: Callable[[dict[str, Any]], None],
        is_online: Callable[[], bool],
        modules: Modules,
    ) -> None:
        super().__init__(router, log)
        self._attributes = attributes
        self._config = config
        self._ask = ask
        self._configure = configure
        self._is_online = is_online
        self._modules = modules

    def follow(self, post: Callable[[str], None]) -> None:
        """Copy the parent's configuration, now and after each change.

        After the first copy, ``post`` is called with "sync-success" or "sync-fail", an event of the state machine.
        """
        waiting = [post]

        def taken(event: str) -> None:
            while waiting:
                waiting.pop()(event)

        self.router.rpc(
            "config.get", None, lambda message: self._take_from_parent(message, taken), upstream=True, streaming=True
        )

    def _take_from_parent(self, message: Message, taken: Callable[[str], None]) -> None:
        if message.errnum:
            error = FluxError(message.errnum, message.text())
            if not self._is_online():
                self.log(LOG_CRIT, f"parent update: {error.text or error.strerror}")
            taken("sync-fail")
            return
        config = self._with_hidden(message.json())
        if self._is_known(config):
            self.log(LOG_DEBUG, "parent update ignored: no change")
            taken("sync-success")
            return

        def done(error: FluxError | None) -> None:
            if error is not None:
                self.log(LOG_ERR, f"parent update: {error.text}")
                taken("sync-fail")
                return
            self.log(LOG_DEBUG, "parent update applied")
            taken("sync-success")

        self._take(config, done)

    def _with_hidden(self, config: dict[str, Any]) -> dict[str, Any]:
        return {name: self._config[name] for name in _HIDDEN if name in self._config} | config

    def _is_known(self, config: dict[str, Any]) -> bool:
        """Whether a configuration equals the current one. Compare the JSON, because 1 equals True in Python."""
        return json.dumps(config, sort_keys=True) == json.dumps(self._config, sort_keys=True)

    def _take(self, config: dict[str, Any], done: Callable[[FluxError | None], None]) -> None:
        """Check a configuration, apply it, and send it to the brokers that follow it.

        Modules that run in their own processes must accept the configuration first. ``done`` is called with None, or
        with the error if the configuration is refused.
        """
        from pytest_flux.embedded.broker.modules.config_check import TableError, check_tables
        from pytest_flux.embedded.broker.modules.recovery_config import restrict_config

        if is_recovery(self._attributes):
            restrict_config(config, lambda text: self.log(LOG_DEBUG, text))

        def asked(error: FluxError | None) -> None:
            if error is None:
                try:
                    self._configure(config)
                except FluxError as refusal:
                    error = refusal
            if error is None:
                # Change the content of the dictionary, because all parts of the broker share this object.
                self._config.clear()
                self._config.update(config)
                for request in list(self.held):
                    request.respond(_visible(config, request))
            done(error)

        try:
            check_tables(config, lambda name: name in BUILTINS or name in self._modules)
        except TableError as error:
            done(FluxError(errno.EINVAL, f"error updating {error.module}: {error}"))
            return
        self._ask(config, asked)

    @method("get", roles=ALL, waits=True)
    def get(self, request: Request) -> Answer | Later:
        """→ the whole configuration, ``{}`` if there is none. If streaming, again after each change.

        The owner's ``{banks: true}``, with which the plugin saves a shared instance, includes the hidden tables.
        """
        if not request.message.is_streaming:
            is_complete = request.is_owner and b'"banks"' in (request.message.payload or b"")
            return self._config if is_complete else _visible(self._config, request)
        request.respond(_visible(self._config, request))
        return self.hold(request)

    def _require_rank_0(self) -> None:
        if self.router.rank > 0:
            raise FluxError(errno.EINVAL, "configuration can only be changed on rank 0")

    @method("load")
    def load(self, request: Request) -> Later:
        """``{...}``: replace the configuration. EINVAL if a service refuses the new one."""
        config = request.json()
        self._require_rank_0()
        return self._change(request, config)

    @method("reload")
    def reload(self, request: Request) -> Answer | Later:
        """Read the configuration files again, if there are any."""
        self._require_rank_0()
        path = self._attributes.get("config.path")
        if path is not None:
            from pytest_flux.embedded.broker.core.config import ConfigError, load_config

            try:
                config = load_config(path)
            except ConfigError as error:
                raise FluxError(errno.EINVAL, f"Config file error: {error}") from None
            return self._change(request, config)
        return None

    def _change(self, request: Request, config: dict[str, Any]) -> Later:
        def done(error: FluxError | None) -> None:
            if error is None:
                request.respond()
            else:
                request.error(error.errnum, error.text)

        config = self._with_hidden(config)
        if changes := self._config.get("pytest-flux", {}).get("changes"):
            from pytest_flux.protocol.site_model import find_changes, undo_changes

            # A test may load an edited copy of what a guest sees. The site's own values would not work here.
            config = undo_changes(config, find_changes(self._config, undo_changes(self._config, changes)))
        if self._is_known(config):
            done(None)
        else:
            check_config(config, self._config)
            check_tables(config, self._config)
            self._take(config, done)
        return LATER

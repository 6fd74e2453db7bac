"""The state of Fluxion's three modules on rank 0."""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.fluxion.graph_options import check_graph_options, report_ignored
from pytest_flux.embedded.broker.fluxion.options import QueuePolicy, match_policy, queue_policies, read_options
from pytest_flux.embedded.broker.fluxion.scheduler import FluxionScheduler
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.schedulers import FLUXION_MODULES, OPTIONS_VARIABLES, QMANAGER, RESOURCE
from pytest_flux.protocol.stdlog import LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.jobs.alloc import Alloc
    from pytest_flux.embedded.broker.modules.table import Modules


class Fluxion:
    """The options of the loaded modules. As in Fluxion, a module reads its configuration only when it is loaded.

    Raises FluxError EINVAL if the configuration is invalid.
    """

    def __init__(self, modules: Modules, config: Mapping[str, Any], log: BrokerLog) -> None:
        self.options: dict[str, dict[str, str]] = {}
        self.match_policy = match_policy({})
        self.queue_policies: dict[str, QueuePolicy] = {}
        self.scheduler: FluxionScheduler | None = None
        self._modules = modules
        self._log = log
        for name in FLUXION_MODULES:
            if name in modules:
                self.open(name, config)

    def open(self, name: str, config: Mapping[str, Any]) -> None:
        """Read the options of a module that is being loaded. Raises FluxError."""
        if RESOURCE not in self._modules:
            raise FluxError(errno.ENOSYS, f"{name} requires the module {RESOURCE}: load that first")
        # Like Fluxion's rc1 task, the start of the instance reads the variable; a later `flux module load` does not.
        variable = OPTIONS_VARIABLES[name]
        words = os.environ.get(variable, "").split() if self._modules.is_implicit(name) else []
        source = f"{name} with {variable}" if words else name
        warn = partial(self._report_error, name)
        try:
            options = read_options(name, config, {**_decode_words(words), **self._modules.arguments(name)})
            if name == QMANAGER:
                self.queue_policies = queue_policies(options, config, warn)
            else:
                check_graph_options(options, warn)
                policy = match_policy(options)
                if name == RESOURCE:
                    report_ignored(name, options)
                    self.match_policy = policy
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, f"{source}: {error}") from None
        self.options[name] = options

    def _report_error(self, name: str, text: str) -> None:
        self._log.write(LOG_ERR, text, name)

    def attach(self, alloc: Alloc) -> None:
        """Make a new scheduler with the current options the job manager's built-in one."""
        alloc.builtin = self.scheduler = FluxionScheduler(self.match_policy, self.queue_policies, *alloc.wiring)


def _decode_words(words: list[str]) -> dict[str, str]:
    for word in words:
        if "=" not in word:
            raise ProtocolError(f"expected NAME=VALUE, got {word!r}")
    return dict(word.partition("=")[::2] for word in words)

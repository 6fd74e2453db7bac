"""What loading or removing a built-in module does to its subsystem. lazy_services.py handles its services."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.modules.table import Arguments, ModuleConfig
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.schedulers import FLUXION_MODULES, QMANAGER
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_INFO

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.saved_state import SavedState
    from pytest_flux.embedded.broker.subsystems import Subsystems


class ModuleLoader:
    """Create and drop subsystems for ``flux module load`` and ``flux module remove``."""

    def __init__(
        self,
        router: Router,
        attributes: Attributes,
        config: dict[str, Any],
        log: BrokerLog,
        subsystems: Subsystems,
        saved_state: SavedState,
    ) -> None:
        self._router = router
        self._attributes = attributes
        self._config = config
        self._log = log
        self._subsystems = subsystems
        self._existing = subsystems.existing
        self._saved_state = saved_state

    def open_module(self, name: str, arguments: Arguments) -> None:
        """Create the subsystem of a module now, instead of at the first request. FluxError if that fails."""
        if name == "heartbeat":
            self._subsystems.beat()
        if self._router.rank > 0:
            return
        self._check_table(name)
        if name == "content":
            self._subsystems.content.configure(arguments)
        elif name == "content-sqlite":
            self._saved_state.attach_database(arguments)
            backing = self._subsystems.content.backing
            modes = f"journal_mode={backing.journal_mode} synchronous={backing.synchronous}"
            self._log.write(LOG_DEBUG, f"{backing.path} ({backing.count()} objects) {modes}", name)
            self._attributes.set("content.backing-module", name)
        elif name == "kvs":
            merge = arguments.get("transaction-merge", "1")
            if not merge.isdecimal():
                raise FluxError(errno.EINVAL, f"invalid transaction-merge={merge}: expected 0 or 1")
            self._subsystems.kvs.merges = int(merge) != 0
            self._subsystems.kvs.begin(arguments.get("initial-rootref"))
        elif name == "resource":
            _ = self._subsystems.inventory
        elif name == "job-manager":
            _ = self._subsystems.manager
        elif name == "job-exec":
            from pytest_flux.embedded.broker.services.job_exec import check_arguments

            check_arguments(arguments)
            if self._existing.executor is not None:
                self._existing.executor.configure(ModuleConfig(self._config, "exec", arguments))
        elif name == "job-ingest":
            from pytest_flux.embedded.broker.jobs.pipeline import check_arguments as check_pipeline

            check_pipeline(arguments)
            self._subsystems.tell_validator(self._config, arguments)
        elif name in FLUXION_MODULES and self._subsystems.fluxion is not None:
            self._subsystems.fluxion.open(name, self._config)
        elif name == "sched-simple":
            from pytest_flux.embedded.broker.services.sched import read_depth

            depth = read_depth(self._subsystems.scheduler_options(self._config))
            self._log.write(LOG_INFO, f"ready: queue-depth={depth or 'unlimited'}", name)
            if "job-manager" in self._subsystems.modules:
                # Create the job manager now, so that its scheduler acquires the resources.
                _ = self._subsystems.manager

    def _check_table(self, name: str) -> None:
        """Check the configuration tables that a new module reads. Raises FluxError EINVAL.

        They may be invalid, because a reload of the configuration only checks the tables of loaded modules.
        """
        from pytest_flux.embedded.broker.modules.config_check import TableError, check_tables

        try:
            check_tables(self._config, lambda module: module == name)
        except TableError as error:
            raise FluxError(errno.EINVAL, str(error)) from None

    def drop_module(self, name: str) -> None:
        """Drop the subsystem of a module that was removed."""
        if name == "heartbeat" and self._existing.heart is not None:
            self._existing.heart.stop()
            self._existing.heart = None
        elif name == "content":
            self._saved_state.drop_content()
        elif name == "content-sqlite" and self._router.rank == 0:
            self._saved_state.detach_database()
        elif name == "kvs" and self._router.rank == 0:
            self._saved_state.drop_kvs()
        elif name == "resource":
            self._subsystems.cut_supply()
            if self._existing.inventory is not None:
                self._existing.inventory.destroy()
                self._existing.inventory = None
        elif name == "job-manager":
            self._subsystems.cut_supply()
            if self._existing.manager is not None:
                self._existing.manager.end()
            self._existing.manager = self._existing.executor = None
        elif name == "job-exec":
            # Keep the executor, because jobs may still be running after the module is removed.
            if self._existing.manager is not None:
                self._existing.manager.start.lose("disconnect")
        elif name in ("sched-simple", QMANAGER):
            self._subsystems.cut_supply()
            self._subsystems.connect()

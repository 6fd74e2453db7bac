"""The services of a broker that are created by their first request, and the loading and removal of their modules.

Until that request, a placeholder stands in the router. Ranks other than 0 mostly have relays that pass requests on
to rank 0. The state behind the services is in subsystems.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.core.service import LazyService
from pytest_flux.embedded.broker.modules.table import FLUXION, decode_arguments
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.schedulers import FEASIBILITY, QMANAGER, RESOURCE

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Service
    from pytest_flux.embedded.broker.module_loader import ModuleLoader
    from pytest_flux.embedded.broker.modules.process import ModuleProcess
    from pytest_flux.embedded.broker.subsystems import Subsystems
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor


class LazyServices:
    """The placeholders of all lazy services (``services``), and a factory for each service."""

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        log: BrokerLog,
        subsystems: Subsystems,
        loader: ModuleLoader,
        list_processes: Callable[[], Iterable[ModuleProcess]],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._attributes = attributes
        self._log = log
        self._subsystems = subsystems
        self._loader = loader
        self._list_processes = list_processes
        self._modules = subsystems.modules
        makers = self._makers_of_rank_0() if router.rank == 0 else self._makers_of_others()
        if subsystems.fluxion is not None:
            makers |= {name: self._fluxion_maker(name) for name in FLUXION}
        if router.rank == 0 and "banks" in subsystems.config:
            makers["accounting"] = self._make_accounting
        # A service such as `sched` has a placeholder for each module that can provide it.
        providers: dict[str, list[str | None]] = {}
        for name, module in self._modules.builtin.items():
            for service in (name, *module.services):
                providers.setdefault(service, []).append(name)
        self.services = [
            LazyService(name, router, make, provider)
            for name, make in makers.items()
            for provider in providers.get(name, [None])
        ]

    def enable(self) -> None:
        """Add the services of loaded modules to the router."""
        for lazy in self.services:
            if lazy.module is None or lazy.module in self._modules:
                lazy.enable()

    def close(self) -> None:
        """Stop the worker processes of services. Only job-ingest has any."""
        for lazy in self.services:
            if lazy.name == "job-ingest" and lazy.service is not None:
                lazy.service.end()

    # -- modules

    def load(self, name: str, arguments: Sequence[object]) -> None:
        """Load a module. Raises FluxError if it is already loaded, an argument is wrong, or it cannot start."""
        decoded = decode_arguments(name, arguments)
        self._modules.add(name, decoded)
        try:
            self._loader.open_module(name, decoded)
            self._enable(name)
        except FluxError:
            self.remove(name)
            raise

    def _enable(self, name: str) -> None:
        for lazy in self.services:
            if lazy.module == name:
                lazy.enable()
        self._subsystems.connect()

    def remove(self, name: str) -> None:
        """Remove a module. FluxError ENOENT if it is not loaded, EPERM if it cannot be removed."""
        executor = self._subsystems.existing.executor
        if name == "job-exec" and name in self._modules and executor is not None:
            executor.unload()
        self._modules.remove(name)
        if name == RESOURCE:
            # Fluxion's other modules exit when this one does.
            for dependent in filter(self._modules.__contains__, (QMANAGER, FEASIBILITY)):
                self.remove(dependent)
        for lazy in self.services:
            if lazy.module == name:
                lazy.disable()
        self._loader.drop_module(name)
        if name == "job-manager":
            # These services hold a reference to the job manager that has just been dropped.
            self._renew("job-exec", "job-info", "job-ingest", "job-list", "sched-simple", *FLUXION)

    def _renew(self, *names: str) -> None:
        for lazy in self.services:
            if lazy.module in names:
                lazy.renew()

    # -- services

    def _makers_of_rank_0(self) -> dict[str, Callable[[], Service]]:
        return {
            "content": self._make_content,
            "content-backing": self._make_content_backing,
            "content-sqlite": self._make_content_sqlite,
            "cron": self._make_cron,
            "feasibility": self._make_feasibility,
            "heartbeat": self._make_heartbeat,
            "job-exec": self._make_job_exec,
            "job-info": self._make_job_info,
            "job-ingest": self._make_job_ingest,
            "job-list": self._make_job_list,
            "job-manager": self._make_job_manager,
            "job-shell": self._make_job_shell,
            "kvs": self._make_kvs,
            "kvs-watch": self._make_kvs_watch,
            "resource": self._make_resource,
            "sched": self._make_sched,
            "sched-simple": self._make_sched_simple,
        }

    def _makers_of_others(self) -> dict[str, Callable[[], Service]]:
        return {
            "content": self._make_remote_content,
            "heartbeat": self._make_heartbeat,
            "job-shell": self._make_job_shell,
            "kvs": self._make_kvs_relay,
            "kvs-watch": self._make_kvs_watch_relay,
            "resource": self._make_remote_resource,
        }

    def _make_accounting(self) -> Service:
        from pytest_flux.embedded.broker.guests.accounting import AccountingService

        return AccountingService(self._router, self._log, self._subsystems.config)

    def _make_content(self) -> Service:
        from pytest_flux.embedded.broker.services.content import ContentService

        return ContentService(
            self._router, self._log, self._reactor, self._subsystems.content, self._write_first_checkpoint
        )

    def _make_content_backing(self) -> Service:
        from pytest_flux.embedded.broker.services.content import ContentBackingService

        return ContentBackingService(self._router, self._log, self._subsystems.content, self._write_first_checkpoint)

    def _write_first_checkpoint(self) -> None:
        """Write the first checkpoint. If scripts have loaded the modules, leave all checkpoints to the scripts."""
        if self._modules.is_implicit("kvs") and self._modules.is_implicit("content-sqlite"):
            self._subsystems.kvs.namespaces()
            self._subsystems.kvs.checkpoint()

    def _make_content_sqlite(self) -> Service:
        from pytest_flux.embedded.broker.services.content import ContentSqliteService

        return ContentSqliteService(self._router, self._log, self._subsystems.content)

    def _make_remote_content(self) -> Service:
        from pytest_flux.embedded.broker.services.content import RemoteContentService

        return RemoteContentService(self._router, self._log, self._attributes)

    def _make_kvs(self) -> Service:
        from pytest_flux.embedded.broker.services.kvs import KvsService

        if self._modules.is_implicit("resource"):
            # Create the inventory, because it writes the key resource.R. Clients may read this key before they send
            # any request to the resource service.
            _ = self._subsystems.inventory
        return KvsService(self._router, self._log, self._subsystems.kvs)

    def _make_kvs_watch(self) -> Service:
        from pytest_flux.embedded.broker.services.kvs import KvsWatchService

        return KvsWatchService(self._router, self._log, self._subsystems.kvs)

    def _make_kvs_relay(self) -> Service:
        from pytest_flux.embedded.broker.services.kvs import KvsRelayService

        return KvsRelayService(self._router, self._log)

    def _make_kvs_watch_relay(self) -> Service:
        from pytest_flux.embedded.broker.services.kvs import KvsWatchRelayService

        return KvsWatchRelayService(self._router, self._log)

    def _make_resource(self) -> Service:
        from pytest_flux.embedded.broker.services.resource import ResourceService

        return ResourceService(
            self._router, self._log, self._subsystems.inventory, lambda: self._modules.has_scheduler
        )

    def _make_remote_resource(self) -> Service:
        from pytest_flux.embedded.broker.services.resource import RemoteResourceService

        return RemoteResourceService(self._router, self._log)

    def _make_job_shell(self) -> Service:
        from pytest_flux.embedded.broker.services.job_exec import JobShellService

        return JobShellService(self._router, self._log, self._subsystems.shells)

    def _make_job_exec(self) -> Service:
        from pytest_flux.embedded.broker.services.job_exec import JobExecService

        return JobExecService(self._router, self._log, self._subsystems.executor, self._subsystems.exec_config)

    def _make_job_manager(self) -> Service:
        from pytest_flux.embedded.broker.services.job_manager import JobManagerService

        def load_library(plugin: str, request: Message) -> None:
            from pytest_flux.embedded.broker.modules.takeover import take_over

            take_over(self._router, self._modules, self._list_processes(), plugin, request)

        return JobManagerService(
            self._router, self._log, self._subsystems.run_jobs(), self._reactor.call_soon, load_library
        )

    def _make_job_ingest(self) -> Service:
        from pytest_flux.embedded.broker.services.job_ingest import JobIngestService

        arguments = self._modules.arguments("job-ingest")
        return JobIngestService(
            self._router, self._log, self._subsystems.run_jobs(), self._attributes, arguments, self._reactor
        )

    def _make_job_list(self) -> Service:
        from pytest_flux.embedded.broker.services.job_list import JobListService

        return JobListService(self._router, self._log, self._subsystems.run_jobs())

    def _make_job_info(self) -> Service:
        from pytest_flux.embedded.broker.services.job_info import JobInfoService

        return JobInfoService(self._router, self._log, self._subsystems.run_jobs(), self._subsystems.kvs)

    def _make_sched(self) -> Service:
        from pytest_flux.embedded.broker.services.sched import SchedService

        return SchedService(self._router, self._log, self._subsystems.run_jobs().alloc)

    def _make_cron(self) -> Service:
        from pytest_flux.embedded.broker.services.cron import SYNC, CronService

        arguments = SYNC if self._modules.is_implicit("cron") else self._modules.arguments("cron")
        self._subsystems.existing.cron = CronService(self._router, self._log, self._reactor, arguments)
        return self._subsystems.existing.cron

    def _make_sched_simple(self) -> Service:
        from pytest_flux.embedded.broker.services.sched import SchedSimpleService

        return SchedSimpleService(self._router, self._log, self._subsystems.run_jobs().alloc)

    def _fluxion_maker(self, name: str) -> Callable[[], Service]:
        def make() -> Service:
            from pytest_flux.embedded.broker.fluxion.services import SERVICES

            assert self._subsystems.fluxion is not None
            self._subsystems.run_jobs()
            return SERVICES[name](self._router, self._log, self._subsystems.fluxion)

        return make

    def _make_heartbeat(self) -> Service:
        from pytest_flux.embedded.broker.services.heartbeat import HeartbeatService

        return HeartbeatService(self._router, self._log, self._subsystems.heart)

    def _make_feasibility(self) -> Service:
        from pytest_flux.embedded.broker.services.sched import FeasibilityService

        return FeasibilityService(self._router, self._log, self._subsystems.run_jobs().alloc)


def preload() -> None:
    """Import the modules of rank 0's subsystems in the process from which brokers are forked. Raises ImportError."""
    import pytest_flux.embedded.broker.exec.job_exec
    import pytest_flux.embedded.broker.jobs.manager
    import pytest_flux.embedded.broker.jobs.supply
    import pytest_flux.embedded.broker.lifecycle.enclosing
    import pytest_flux.embedded.broker.lifecycle.startlog
    import pytest_flux.embedded.broker.resource.inventory
    import pytest_flux.embedded.broker.services.content
    import pytest_flux.embedded.broker.services.job_exec
    import pytest_flux.embedded.broker.services.job_info
    import pytest_flux.embedded.broker.services.job_ingest
    import pytest_flux.embedded.broker.services.job_list
    import pytest_flux.embedded.broker.services.job_manager
    import pytest_flux.embedded.broker.services.kvs
    import pytest_flux.embedded.broker.services.resource
    import pytest_flux.embedded.broker.services.sched  # noqa: F401

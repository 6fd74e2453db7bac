"""The subsystems of a broker that hold state, created on first use.

Most instances of a test suite run for a few milliseconds, with one job or none, so the KVS and the job manager are
not imported or created until a request needs them. The exception is a request to load a module (module_loader.py):
it creates the module's subsystem immediately, because the request must fail if that is impossible.

Rank 0 has the content store, the KVS, the job manager with its scheduler, the executor and the resource inventory.
Every rank has job shells. The services that expose them to clients are created by lazy_services.py. Three classes
work on the subsystems: saved_state.py opens and writes their data, module_loader.py loads and removes them, and
activity.py tells what their jobs are doing.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot.recovery import is_recovery, may_roll_back
from pytest_flux.embedded.broker.core import defaults
from pytest_flux.embedded.broker.modules.table import Arguments, ModuleConfig, Modules
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.job_state import RUNNING
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.message import encode_json
from pytest_flux.protocol.schedulers import QMANAGER
from pytest_flux.protocol.stdlog import LOG_DEBUG

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.exec.job_exec import JobExec
    from pytest_flux.embedded.broker.exec.shells import ShellRexec, Shells
    from pytest_flux.embedded.broker.fluxion.modules import Fluxion
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import JobTable
    from pytest_flux.embedded.broker.jobs.manager import BankRules, JobManager
    from pytest_flux.embedded.broker.jobs.supply import Supply
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.embedded.broker.kvs.content_store import ContentStore
    from pytest_flux.embedded.broker.lifecycle.enclosing import Enclosing
    from pytest_flux.embedded.broker.lifecycle.startlog import StartLog
    from pytest_flux.embedded.broker.resource.inventory import Inventory
    from pytest_flux.embedded.broker.services.cron import CronService
    from pytest_flux.embedded.broker.services.groups import GroupsService
    from pytest_flux.embedded.broker.services.heartbeat import Heart
    from pytest_flux.protocol.banks import Accounts
    from pytest_flux.reactor.reactor import Reactor

FIRST_BEAT = 2.0
"""Seconds until the heartbeat starts without a request. Most instances have ended by then."""


def _make_banks(accounts: Accounts, table: JobTable, events: Events) -> BankRules:
    from pytest_flux.embedded.broker.guests.banks import Banks

    return Banks(accounts, table, events)


def _is_changed(name: str, old: Mapping[str, Any], new: dict[str, Any]) -> bool:
    """Whether the new configuration drops or replaces a value of the table ``name``."""
    table = old.get(name)
    return isinstance(table, dict) and any(value_at(new, name, key) != value for key, value in table.items())


class Existing:
    """The subsystems that have been created so far. Look here to use one only if it exists."""

    content: ContentStore | None = None
    kvs: Kvs | None = None
    start_log: StartLog | None = None
    inventory: Inventory | None = None
    shells: Shells | None = None
    executor: JobExec | None = None
    manager: JobManager | None = None
    heart: Heart | None = None
    cron: CronService | None = None


class Subsystems:
    """The stateful subsystems of one broker. Each is a property that creates it on first use."""

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        config: dict[str, Any],
        log: BrokerLog,
        groups: GroupsService,
        modules: Modules,
    ) -> None:
        self.modules = modules
        self._reactor = reactor
        self._router = router
        self._attributes = attributes
        self._config = config
        self._log = log
        self._groups = groups
        self.existing = Existing()
        self._failed_ranks: set[int] = set()
        self._enclosing: Enclosing | None = None
        self._supply: Supply | None = None
        self.fluxion: Fluxion | None = None
        if router.rank == 0 and QMANAGER in modules.builtin:
            from pytest_flux.embedded.broker.fluxion import modules as fluxion

            self.fluxion = fluxion.Fluxion(modules, config, log)
        if router.rank == 0 and not modules.is_explicit:
            attributes.setdefault("content.backing-module", "content-sqlite")
            backing = attributes.get("content.backing-module")
            if backing != "content-sqlite":
                raise ValueError(f"content.backing-module={backing}: embedded brokers have content-sqlite only")
        elif router.rank == 0:
            # Until the module content-sqlite is loaded, keep blobs in memory.
            self.content.detach()

    @property
    def config(self) -> Mapping[str, Any]:
        """The present configuration of the broker."""
        return self._config

    def configure(self, config: dict[str, Any]) -> None:
        """Apply a new configuration, whose tables were checked, to the subsystems that exist."""
        self._create_before_change(config)
        if self.existing.manager is not None:
            self.existing.manager.configure(config)
            self._configure_scheduler(self.existing.manager, config)
            self.existing.manager.alloc.plan()
        if self.existing.inventory is not None:
            self.existing.inventory.configure(config)
        if self.existing.heart is not None:
            self.existing.heart.configure(config)
        elif "heartbeat" in config and "heartbeat" in self.modules:
            self.heart.configure(config)
        if self.existing.kvs is not None:
            self.existing.kvs.configure(config)
        if "job-ingest" in self.modules and not self.modules.is_implicit("job-ingest"):
            from pytest_flux.embedded.broker.jobs.pipeline import forget_arguments

            arguments = self.modules.arguments("job-ingest")
            forget_arguments(arguments)
            self.tell_validator(config, arguments)

    def _create_before_change(self, config: dict[str, Any]) -> None:
        """Create the subsystems that would have read the old configuration at the start of a real broker."""
        self.remember_resources()
        exclude = value_at(config, "resource", "exclude")
        if self._router.rank == 0 and exclude != value_at(self._config, "resource", "exclude"):
            explain(f"resource.exclude was changed to {exclude!r}, which needs `flux module reload resource`")
        if self._router.rank == 0 and "queues" in config:
            from pytest_flux.protocol.config_tables import queue_hosts

            if changed := dict(queue_hosts(config).items() - queue_hosts(self._config).items()):
                explain(f"queues.{min(changed)}.hosts was changed, which needs `flux module reload resource`")
        # The job manager loads plugins, and applies fake-resources.start-queues, only when it is created.
        is_affected = "job-manager" in self._config or _is_changed("fake-resources", self._config, config)
        if self._router.rank == 0 and "job-manager" in self.modules and is_affected:
            _ = self.manager

    def tell_validator(self, config: dict[str, Any], arguments: Arguments) -> None:
        """Log which validator job-ingest uses with these arguments."""
        from pytest_flux.embedded.broker.jobs.pipeline import describe_validator

        self._log.write(LOG_DEBUG, describe_validator(config, arguments), "job-ingest")

    # -- subsystems of rank 0

    @property
    def content(self) -> ContentStore:
        """The content store of the instance."""
        if self.existing.content is None:
            from pytest_flux.embedded.broker.kvs.content_store import open_store

            content = open_store(self._reactor, self._attributes, self._log)
            content.use(self.sqlite_options({}))
            self.existing.content = content
        return self.existing.content

    def sqlite_options(self, arguments: Arguments) -> Arguments:
        """The arguments of the module content-sqlite, merged with its table in the configuration."""
        table = self._config.get("content-sqlite", {})
        if not isinstance(table, dict):
            raise FluxError(errno.EINVAL, "[content-sqlite] is not a table")
        return {**{name.replace("max_", "max-"): str(value) for name, value in table.items()}, **arguments}

    @property
    def kvs(self) -> Kvs:
        """The key-value store of the instance."""
        if self.existing.kvs is None:
            from pytest_flux.embedded.broker.kvs import open_kvs

            self.existing.kvs = open_kvs(self._reactor, self.content, self._router, self._log, self._config)
            self.existing.kvs.may_roll_back = may_roll_back(self._attributes)
            if not self.modules.is_explicit and not is_recovery(self._attributes):
                from pytest_flux.embedded.broker.lifecycle.startlog import StartLog

                self.existing.start_log = StartLog(
                    self.existing.kvs, self._started, self._attributes.get("version") or ""
                )
        return self.existing.kvs

    @property
    def _started(self) -> float:
        return float(self._attributes.get("broker.starttime") or 0)

    @property
    def enclosing(self) -> Enclosing | None:
        """The enclosing instance, in which this one is a job; None if there is none or it cannot be reached."""
        if self._enclosing is None:
            from pytest_flux.embedded.broker.lifecycle.enclosing import find_enclosing

            self._enclosing = find_enclosing(self._reactor, self._attributes, self._log)
            if self._enclosing is not None and self._attributes.condensed_size:
                self._enclosing.watch_failures(self._note_failure)
        return self._enclosing

    def _note_failure(self, rank: int) -> None:
        # Thousands of nodes can fail together, and each request costs in proportion to the size of the instance.
        if not self._failed_ranks:
            self._reactor.call_soon(self._power_off)
        self._failed_ranks.add(rank)

    def _power_off(self) -> None:
        ranks, self._failed_ranks = self._failed_ranks, set()
        if ranks:
            self._router.rpc("resource.fake-power", {"ranks": encode_idset(ranks), "on": False})

    def drop_lost_nodes(self) -> None:
        """In a condensed instance, kill the tasks of lost nodes now, before a signal can reach them.

        The loss of a critical node arrives as the signal that ends the instance. Dead nodes run no signal handlers.
        """
        if self._enclosing is not None and self._attributes.condensed_size:
            self._failed_ranks.update(self._enclosing.offline_ranks())
            self._power_off()

    @property
    def inventory(self) -> Inventory:
        """The resources of the instance."""
        if self.existing.inventory is None:
            from pytest_flux.embedded.broker.resource.inventory import Inventory

            options = self.modules.arguments("resource")
            is_implicit = self.modules.is_implicit("resource")
            config = self._config
            # With ``hosts=``, real brokers cannot verify their resources.
            if "noverify" in options or "PYTEST_FLUX_NAMED_NODES" in os.environ:
                config = {**config, "resource": {**config.get("resource", {}), "noverify": True}}
            self.existing.inventory = Inventory(
                self._router.apparent_size,
                self._attributes,
                config,
                self._log,
                self._reactor.clock,
                self._groups,
                self.kvs,
                self.enclosing,
                powered_off=self._router.powered_off,
                since=self._started if is_implicit else self._reactor.clock.time(),
                is_strict=not is_implicit,
                force_up="monitor-force-up" in options or bool(self._attributes.condensed_size),
                keeps_history="notruncate" in options,
            )
        return self.existing.inventory

    def check_queue_hosts(self) -> None:
        """Raise FluxError if a queue names a host that the instance lacks, so that the instance does not start."""
        if "queues" in self._config:
            from pytest_flux.protocol.config_tables import queue_hosts

            if queue_hosts(self._config):
                self.remember_resources()

    def remember_resources(self) -> None:
        """On rank 0, create the inventory, which stores the resources in the KVS."""
        if self._router.rank == 0 and "resource" in self.modules and not is_recovery(self._attributes):
            _ = self.inventory

    @property
    def manager(self) -> JobManager:
        """The job manager. It does not run jobs until `run_jobs` is called. FluxError ENOSYS if it is not loaded."""
        if self.existing.manager is None and "job-manager" not in self.modules:
            raise FluxError(errno.ENOSYS, "the module job-manager is not loaded")
        if self.existing.manager is None:
            from pytest_flux.embedded.broker.jobs.manager import JobManager
            from pytest_flux.embedded.broker.jobs.store import KvsClient

            self.existing.manager = JobManager(
                self._reactor,
                self._router,
                self._log,
                self._config,
                KvsClient(self.kvs),
                is_recovery=is_recovery(self._attributes),
                environ=lambda: defaults.environ(self._attributes.get("rundir") or "", os.environ),
                make_banks=_make_banks,
            )
            self.kvs.before_reading = self.existing.manager.batch.flush
            self.existing.manager.purge.before_removal = self._archive_purged
            if "parent-kvs-namespace" in self._attributes:
                from pytest_flux.embedded.broker.jobs.archive import spool_jobs

                spool_jobs(self.existing.manager, self.kvs, self._attributes)
        return self.existing.manager

    def _archive_purged(self, jobids: list[int]) -> None:
        from pytest_flux.embedded.broker.jobs.archive import archive_purged

        archive_purged(self.kvs, self._attributes, self._log, jobids)

    @property
    def executor(self) -> JobExec:
        """The subsystem that runs the job manager's jobs."""
        if self.existing.executor is None:
            from pytest_flux.embedded.broker.exec.job_exec import JobExec

            config = self.exec_config
            self.existing.executor = JobExec(
                self._reactor, self._router, self._attributes, config, self.kvs, self._groups, self.shells, self._log
            )
        return self.existing.executor

    @property
    def exec_config(self) -> Mapping[str, Any]:
        """The configuration, with the arguments of the job-exec module merged into its ``[exec]`` table."""
        return ModuleConfig(self._config, "exec", self.modules.arguments("job-exec"))

    def run_jobs(self) -> JobManager:
        """The job manager, connected with the executor and the resources if their modules are loaded."""
        manager = self.manager
        self.connect()
        return manager

    def connect(self) -> None:
        """Connect the job manager with the executor and the resources if these are loaded."""
        manager = self.existing.manager
        if manager is None:
            return
        if "job-exec" in self.modules and not manager.start.has_executor:
            manager.start.use(self.executor)
        if "resource" not in self.modules:
            return
        manager.update.follow(self.inventory)
        if not self.modules.has_scheduler:
            self.inventory.allocated = manager.alloc.allocated
        elif self._supply is None:
            from pytest_flux.embedded.broker.jobs.supply import Supply

            if self.fluxion is not None and QMANAGER in self.modules:
                self.fluxion.attach(manager.alloc)
            self._configure_scheduler(manager, self._config)
            self._supply = Supply(self.inventory, manager.alloc, self._log)

    def _configure_scheduler(self, manager: JobManager, config: dict[str, Any]) -> None:
        from pytest_flux.embedded.broker.jobs.scheduler import QUEUE_DEPTH, UNLIMITED
        from pytest_flux.embedded.broker.services.sched import read_depth

        options = self.scheduler_options(config)
        manager.scheduler.window = read_depth(options)
        manager.scheduler.knows_parts = "test-hello-nopartial" not in options
        if options.get("log-level") == "debug":
            manager.scheduler.debug = lambda text: self._log.write(LOG_DEBUG, text, "sched-simple")
        else:
            manager.scheduler.debug = None
        depth = options.get("queue-depth", QUEUE_DEPTH)
        manager.scheduler.configure(options.get("queue-policy"), UNLIMITED if depth == "unlimited" else int(depth))

    def scheduler_options(self, config: dict[str, Any]) -> dict[str, Any]:
        """The arguments of the module sched-simple, merged with its table in the configuration."""
        return {**config.get("sched-simple", {}), **self.modules.arguments("sched-simple")}

    def cut_supply(self) -> None:
        """Take the resources away from the scheduler."""
        if self._supply is not None:
            self._supply.end()
            self._supply = None
            if self.existing.manager is not None:
                self.existing.manager.alloc.builtin = self.existing.manager.scheduler

    # -- subsystems of every rank

    @property
    def shells(self) -> Shells:
        """The job shells of this rank."""
        if self.existing.shells is None:
            from pytest_flux.embedded.broker.exec.shells import Shells

            self.existing.shells = Shells(
                self._reactor, self._router, self._attributes, self._config, self._make_shell_rexec
            )
        return self.existing.shells

    def _make_shell_rexec(self, userid: int) -> ShellRexec:
        from pytest_flux.embedded.broker.services.shell_rexec import ShellRexecService

        def environ() -> dict[str, str]:
            return defaults.environ(self._attributes.get("rundir") or "", os.environ)

        return ShellRexecService(self._router, self._log, self._reactor, self._attributes, environ, userid)

    @property
    def heart(self) -> Heart:
        """The heartbeat service: rank 0 sends heartbeats, the other ranks check them."""
        if self.existing.heart is None:
            from pytest_flux.embedded.broker.services.heartbeat import Heart

            period = self.modules.arguments("heartbeat").get("period")
            self.existing.heart = Heart(self._reactor, self._router, self._log, self._config, period)
        return self.existing.heart

    def beat(self) -> None:
        """Start the heartbeat now."""
        # The module may have been removed before its first heartbeat was due.
        if "heartbeat" in self.modules:
            _ = self.heart

    # -- start and end

    def begin_to_run(self) -> None:
        """Watch for lost ranks, and start the heartbeat. Called in the state "run"."""
        # Create the inventory before a rank is marked lost. Otherwise the inventory would not know this rank.
        self._groups.before_loss = self.remember_resources
        # Only rank 0 sends heartbeats. The other ranks check for missing ones, for the first time after five minutes.
        # Most instances have ended by then, so the other ranks create the service only if it is configured.
        if self.modules.is_implicit("heartbeat") and (self._router.rank == 0 or "heartbeat" in self._config):
            if self._reactor.clock.is_virtual or "heartbeat" in self._config:
                # Start immediately: a configured period may be shorter than the delay. And after a delay in real
                # time, the virtual times of heartbeats, and so event logs, would depend on the speed of the machine.
                self.beat()
            else:
                self._reactor.call_later(FIRST_BEAT, self.beat)

    def settle(self, done: Callable[[], None]) -> None:
        """End the running jobs, because the instance is about to end. Then call ``done``."""
        if "content.dump" in self._attributes:
            # The dump may have been requested after the start, as by `flux shutdown --dump`.
            self._reactor.call(self.remember_resources)
        self._groups.before_loss = None
        if self.existing.manager is not None and self.existing.manager.is_recovery:
            self.existing.manager.save_changes()
        if self.existing.manager is None or self.existing.manager.is_recovery or self.modules.is_explicit:
            # Do nothing: if rc1 loaded the job manager, rc1 also registered cleanup commands that end the jobs.
            done()
        else:
            # Tests often leave jobs to the end of their instance, and may assert that its log has no errors.
            self.existing.manager.settle(
                done, quiet="broker.rc2_none" in self._attributes or "jobid" in self._attributes
            )
            if running := [job.id for job in self.existing.manager.table.active.values() if job.state & RUNNING]:
                self._router.publish("shell-teardown", encode_json({"ids": running}))

    def close(self) -> None:
        """Stop the subsystems that run. ``SavedState.close`` then closes those that store data."""
        if self.existing.shells is not None:
            self.existing.shells.destroy()
        if self.existing.inventory is not None:
            self.existing.inventory.destroy()
        if self.existing.heart is not None:
            self.existing.heart.stop()

"""The subsystems of a broker that hold state, created on first use.

Most instances of a test suite run for a few milliseconds, with one job or none, so the KVS and the job manager are
not imported or created until a request needs them. The exception is a request to load a module (modules/table.py):
it creates the module's subsystem immediately, because the request must fail if that is impossible.

Rank 0 has the content store, the KVS, the job manager with its scheduler, the executor and the resource inventory.
Every rank has job shells. The services that expose them to clients are created by lazy_services.py.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot.recovery import is_in_place, is_recovery, may_roll_back, place, restore
from pytest_flux.embedded.broker.core import defaults
from pytest_flux.embedded.broker.modules.table import Arguments, ModuleConfig, Modules
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.blobref import DIGEST_SIZES
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.job_state import CLEANUP, RUNNING
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.message import encode_json
from pytest_flux.protocol.schedulers import FLUXION_MODULES, QMANAGER
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR, LOG_INFO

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
    from pytest_flux.embedded.reactor.reactor import Reactor
    from pytest_flux.protocol.banks import Accounts

FIRST_BEAT = 2.0
"""Seconds until the heartbeat starts without a request. Most instances have ended by then."""


def _make_banks(accounts: Accounts, table: JobTable, events: Events) -> BankRules:
    from pytest_flux.embedded.broker.guests.banks import Banks

    return Banks(accounts, table, events)


def _is_changed(name: str, old: Mapping[str, Any], new: dict[str, Any]) -> bool:
    """Whether the new configuration drops or replaces a value of the table ``name``."""
    table = old.get(name)
    return isinstance(table, dict) and any(value_at(new, name, key) != value for key, value in table.items())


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
        self._content: ContentStore | None = None
        self._kvs: Kvs | None = None
        self._start_log: StartLog | None = None
        self._failed_ranks: set[int] = set()
        self._enclosing: Enclosing | None = None
        self._inventory: Inventory | None = None
        self._shells: Shells | None = None
        self._executor: JobExec | None = None
        self._manager: JobManager | None = None
        self._supply: Supply | None = None
        self._heart: Heart | None = None
        self.cron: CronService | None = None
        self._is_played = False
        self._is_whole = True
        # Whether content-sqlite wrote all blobs before it was removed. If not, it can still do so when loaded again.
        self._is_written = True
        self._lasts = False
        # The root in the copy of a statedir, before the user could change it.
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

    def configure(self, config: dict[str, Any]) -> None:
        """Apply a new configuration, whose tables were checked, to the subsystems that exist."""
        self._create_before_change(config)
        if self._manager is not None:
            self._manager.configure(config)
            self._configure_scheduler(self._manager, config)
            self._manager.alloc.plan()
        if self._inventory is not None:
            self._inventory.configure(config)
        if self._heart is not None:
            self._heart.configure(config)
        elif "heartbeat" in config and "heartbeat" in self.modules:
            self.heart.configure(config)
        if self._kvs is not None:
            self._kvs.configure(config)
        if "job-ingest" in self.modules and not self.modules.is_implicit("job-ingest"):
            from pytest_flux.embedded.broker.jobs.pipeline import forget_arguments

            arguments = self.modules.arguments("job-ingest")
            forget_arguments(arguments)
            self._tell_validator(config, arguments)

    def _create_before_change(self, config: dict[str, Any]) -> None:
        """Create the subsystems that would have read the old configuration at the start of a real broker."""
        self._remember_resources()
        exclude = value_at(config, "resource", "exclude")
        if self._router.rank == 0 and exclude != value_at(self._config, "resource", "exclude"):
            explain(f"resource.exclude was changed to {exclude!r}, which needs `flux module reload resource`")
        # The job manager loads plugins, and applies fake-resources.start-queues, only when it is created.
        is_affected = "job-manager" in self._config or _is_changed("fake-resources", self._config, config)
        if self._router.rank == 0 and "job-manager" in self.modules and is_affected:
            _ = self.manager

    def _tell_validator(self, config: dict[str, Any], arguments: Arguments) -> None:
        from pytest_flux.embedded.broker.jobs.pipeline import describe_validator

        self._log.write(LOG_DEBUG, describe_validator(config, arguments), "job-ingest")

    # -- subsystems of rank 0

    @property
    def content(self) -> ContentStore:
        """The content store of the instance."""
        if self._content is None:
            from pytest_flux.embedded.broker.kvs.content_store import open_store

            content = open_store(self._reactor, self._attributes, self._log)
            content.use(self._sqlite_options({}))
            self._content = content
        return self._content

    def _sqlite_options(self, arguments: Arguments) -> Arguments:
        """The arguments of the module content-sqlite, merged with its table in the configuration."""
        table = self._config.get("content-sqlite", {})
        if not isinstance(table, dict):
            raise FluxError(errno.EINVAL, "[content-sqlite] is not a table")
        return {**{name.replace("max_", "max-"): str(value) for name, value in table.items()}, **arguments}

    @property
    def kvs(self) -> Kvs:
        """The key-value store of the instance."""
        if self._kvs is None:
            from pytest_flux.embedded.broker.kvs import open_kvs

            self._kvs = open_kvs(self._reactor, self.content, self._router, self._log, self._config)
            self._kvs.may_roll_back = may_roll_back(self._attributes)
            if not self.modules.is_explicit and not is_recovery(self._attributes):
                from pytest_flux.embedded.broker.lifecycle.startlog import StartLog

                self._start_log = StartLog(self._kvs, self._started, self._attributes.get("version") or "")
        return self._kvs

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
        if self._inventory is None:
            from pytest_flux.embedded.broker.resource.inventory import Inventory

            options = self.modules.arguments("resource")
            is_implicit = self.modules.is_implicit("resource")
            config = self._config
            # With ``hosts=``, real brokers cannot verify their resources.
            if "noverify" in options or "PYTEST_FLUX_NAMED_NODES" in os.environ:
                config = {**config, "resource": {**config.get("resource", {}), "noverify": True}}
            self._inventory = Inventory(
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
        return self._inventory

    @property
    def manager(self) -> JobManager:
        """The job manager. It does not run jobs until `run_jobs` is called. FluxError ENOSYS if it is not loaded."""
        if self._manager is None and "job-manager" not in self.modules:
            raise FluxError(errno.ENOSYS, "the module job-manager is not loaded")
        if self._manager is None:
            from pytest_flux.embedded.broker.jobs.manager import JobManager
            from pytest_flux.embedded.broker.jobs.store import KvsClient

            self._manager = JobManager(
                self._reactor,
                self._router,
                self._log,
                self._config,
                KvsClient(self.kvs),
                is_recovery=is_recovery(self._attributes),
                environ=lambda: defaults.environ(self._attributes.get("rundir") or "", os.environ),
                make_banks=_make_banks,
            )
            self.kvs.before_reading = self._manager.batch.flush
            self._manager.purge.before_removal = self._archive_purged
            if "parent-kvs-namespace" in self._attributes:
                from pytest_flux.embedded.broker.jobs.archive import spool_jobs

                spool_jobs(self._manager, self.kvs, self._attributes)
        return self._manager

    def existing_manager(self) -> JobManager | None:
        """The job manager if it has been created, and otherwise None."""
        return self._manager

    @property
    def executor(self) -> JobExec:
        """The subsystem that runs the job manager's jobs."""
        if self._executor is None:
            from pytest_flux.embedded.broker.exec.job_exec import JobExec

            config = self.exec_config
            self._executor = JobExec(
                self._reactor, self._router, self._attributes, config, self.kvs, self._groups, self.shells, self._log
            )
        return self._executor

    @property
    def config(self) -> Mapping[str, Any]:
        """The present configuration of the broker."""
        return self._config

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
        manager = self._manager
        if manager is None or self._is_played:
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

        options = self._scheduler_options(config)
        manager.scheduler.window = read_depth(options)
        manager.scheduler.knows_parts = "test-hello-nopartial" not in options
        if options.get("log-level") == "debug":
            manager.scheduler.debug = lambda text: self._log.write(LOG_DEBUG, text, "sched-simple")
        else:
            manager.scheduler.debug = None
        depth = options.get("queue-depth", QUEUE_DEPTH)
        manager.scheduler.configure(options.get("queue-policy"), UNLIMITED if depth == "unlimited" else int(depth))

    def _scheduler_options(self, config: dict[str, Any]) -> dict[str, Any]:
        return {**config.get("sched-simple", {}), **self.modules.arguments("sched-simple")}

    def _cut_supply(self) -> None:
        if self._supply is not None:
            self._supply.end()
            self._supply = None
            if self._manager is not None:
                self._manager.alloc.builtin = self._manager.scheduler

    def play_jobs(self) -> JobManager:
        """The job manager without executor and resources, for a caller that replaces them."""
        self._is_played = True
        return self.manager

    # -- subsystems of every rank

    @property
    def shells(self) -> Shells:
        """The job shells of this rank."""
        if self._shells is None:
            from pytest_flux.embedded.broker.exec.shells import Shells

            self._shells = Shells(self._reactor, self._router, self._attributes, self._make_shell_rexec)
        return self._shells

    def _make_shell_rexec(self, userid: int) -> ShellRexec:
        from pytest_flux.embedded.broker.services.shell_rexec import ShellRexecService

        def environ() -> dict[str, str]:
            return defaults.environ(self._attributes.get("rundir") or "", os.environ)

        return ShellRexecService(self._router, self._log, self._reactor, self._attributes, environ, userid)

    # -- start and end

    def find_state(self) -> None:
        """On rank 0, open the database of an earlier instance, or create a database if the statedir will be kept.

        Raises FluxError if the database cannot be used, so that the broker does not start.
        """
        attributes = self._attributes
        if attributes.get("content.hash") not in DIGEST_SIZES:
            raise FluxError(errno.EINVAL, f"unknown content.hash: {attributes.get('content.hash')}")
        if self._router.rank > 0 or self.modules.is_explicit:
            return
        if "content.restore" in attributes:
            from pytest_flux.embedded.broker.kvs.content_store import require_locks

            require_locks(attributes)
            restore(attributes, self._log)
        directory, volatile = place(attributes)
        database = f"{directory}/content.sqlite"
        exists = os.path.exists(database)
        if exists and not os.path.getsize(database):
            # Log the loss, because SQLite would use the file as a new database.
            self._log.write(LOG_ERR, f"{database} is empty: its data has been lost")
        if "content-sqlite" in self._config:
            # Open the store now, so that a mistake in its configuration fails the start.
            _ = self.content
        if exists and self._reactor.clock.is_virtual and "clock.start" not in attributes:
            self._continue_time()
        self._lasts = not volatile and bool(attributes.get("statedir"))
        if self._lasts:
            # Create the database now, as flux-core does. Then even an unused statedir can be recovered.
            _ = self.content.backing
        if exists or self._lasts:
            try:
                self.kvs.namespaces()
            except FluxError:
                # Leave no log of SQLite beside a database that we refuse.
                self.content.close()
                raise
        if is_in_place(attributes):
            self._open_in_place()
        if self._lasts and self._start_log is not None:
            # Write the log of starts to disk. If this run crashes, the next run finds a start without an end there.
            self.kvs.checkpoint()
            if self._start_log.has_crashed():
                self._log.write(LOG_INFO, "Flux was not shut down properly.  Data may have been lost.")

    def _open_in_place(self) -> None:
        from pytest_flux.embedded.broker.kvs.namespace import check_newest
        from pytest_flux.embedded.broker.kvs.transaction import SYNC

        problem = check_newest(self.content.checkpoints(), self.kvs.tree)
        root = self.kvs.namespace("primary").ref
        # Until the baseline includes the events of the restart, a periodic checkpoint would take them for a change.
        self.kvs.checkpoint_every(0)
        if problem is None:
            self.kvs.baseline = root
        else:
            self.kvs.commit([], flags=SYNC)

    def _continue_time(self) -> None:
        """Set a virtual clock to the time at which the earlier instance ended."""
        from pytest_flux.embedded.broker.clock.start import continue_time
        from pytest_flux.embedded.reactor.virtual_clock import VirtualClock

        clock = self._reactor.clock
        assert isinstance(clock, VirtualClock)
        continue_time(clock, self._attributes, self.content.checkpoints())

    def _remember_resources(self) -> None:
        if self._router.rank == 0 and "resource" in self.modules and not is_recovery(self._attributes):
            _ = self.inventory

    def begin_to_run(self) -> None:
        """Resume the jobs of an earlier run, and start the heartbeat. Called in the state "run"."""
        if self._lasts or "content.dump" in self._attributes:
            # Store the resources now, because a recovery needs them. Otherwise they are only stored when a client
            # asks for them, and perhaps no client does.
            self._remember_resources()
        # Create the inventory before a rank is marked lost. Otherwise the inventory would not know this rank.
        self._groups.before_loss = self._remember_resources
        if self._kvs is not None and self._kvs.baseline is not None and self._settled_root() != self._kvs.baseline:
            # An rc1 script has changed the statedir.
            self._kvs.baseline = None
        if self._kvs is not None and "job-manager" in self.modules and self._has_jobs(self._kvs):
            self._router.rpc("job-manager.getinfo", None, lambda _: None)
        if self._kvs is not None and is_in_place(self._attributes):
            # By then, the job manager has written the events of its restart.
            self._reactor.call_later(0, self._note_recovered_root)
        # Only rank 0 sends heartbeats. The other ranks check for missing ones, for the first time after five minutes.
        # Most instances have ended by then, so the other ranks create the service only if it is configured.
        if self.modules.is_implicit("heartbeat") and (self._router.rank == 0 or "heartbeat" in self._config):
            if self._reactor.clock.is_virtual or "heartbeat" in self._config:
                # Start immediately: a configured period may be shorter than the delay. And after a delay in real
                # time, the virtual times of heartbeats, and so event logs, would depend on the speed of the machine.
                self._beat()
            else:
                self._reactor.call_later(FIRST_BEAT, self._beat)

    def _note_recovered_root(self) -> None:
        if self.kvs.baseline is not None:
            self.kvs.baseline = self._settled_root()
        self.kvs.configure(self._config)

    def _settled_root(self) -> str | None:
        """The root of the KVS after all pending changes; None if it is too damaged to read."""
        try:
            self.kvs.settle()
            return self.kvs.namespace("primary").ref
        except FluxError:
            return None

    @staticmethod
    def _has_jobs(kvs: Kvs) -> bool:
        try:
            return bool(kvs.list("job"))
        except FluxError:
            # Ignore the error here. The first client that asks for jobs will get it.
            return False

    @property
    def is_busy(self) -> bool:
        """Whether processes of jobs are running."""
        return self._executor is not None and self._executor.is_busy

    @property
    def is_settled(self) -> bool:
        """Whether no job is being started or killed at the moment."""
        return self._executor is None or self._executor.is_settled

    def newest_job(self) -> int:
        """The id of the job that was submitted last, or 0."""
        if self._manager is None:
            return 0
        return self._manager.table.max_jobid

    def has_slow_kill(self) -> bool:
        """Whether a job that is being killed is slow to exit."""
        return self._executor is not None and self._executor.has_slow_kill()

    def killed_jobs(self) -> list[int]:
        """The ids of the jobs that are being killed."""
        if self._executor is None:
            return []
        return self._executor.killed_jobs()

    def has_active_jobs(self) -> bool:
        """Whether any job is pending or running."""
        return self._manager is not None and bool(self._manager.table.active)

    def live_jobs(self) -> list[int]:
        """The ids of the jobs that have yet to reach the state CLEANUP."""
        if self._manager is None:
            return []
        return [job.id for job in self._manager.table.active.values() if job.state < CLEANUP]

    def waits_for_site(self) -> bool:
        """Whether a job, other than those of simulated users, is waiting for resources, a prolog or an epilog."""
        if self._manager is None:
            return False
        jobs = self._manager.table.active.values()
        return any(job.is_queued or job.perilogs for job in jobs if job.userid not in SIMULATED_USERIDS)

    def count_job_events(self) -> int:
        """The number of events that all jobs have had so far."""
        return 0 if self._manager is None else self._manager.journal.count

    def shell_pids(self, *, spare: bool) -> list[int]:
        """The process ids of the shells of running jobs, or of those that are kept for future jobs."""
        return [] if self._shells is None else self._shells.pids(spare=spare)

    def helpers(self) -> set[object]:
        """The running commands of the site: cron tasks, prologs, epilogs and housekeeping."""
        scripts = () if self._manager is None else (self._manager.alloc.housekeeping, self._manager.perilog)
        return {helper for part in (*scripts, self.cron) if part is not None for helper in part.running}

    def settle(self, done: Callable[[], None]) -> None:
        """End the running jobs, because the instance is about to end. Then call ``done``."""
        if "content.dump" in self._attributes:
            # The dump may have been requested after the start, as by `flux shutdown --dump`.
            self._reactor.call(self._remember_resources)
        self._groups.before_loss = None
        if self._manager is not None and self._manager.is_recovery:
            self._manager.save_changes()
        if self._manager is None or self._manager.is_recovery or self.modules.is_explicit:
            # Do nothing: if rc1 loaded the job manager, rc1 also registered cleanup commands that end the jobs.
            done()
        else:
            # Tests often leave jobs to the end of their instance, and may assert that its log has no errors.
            self._manager.settle(done, quiet="broker.rc2_none" in self._attributes or "jobid" in self._attributes)
            if running := [job.id for job in self._manager.table.active.values() if job.state & RUNNING]:
                self._router.publish("shell-teardown", encode_json({"ids": running}))

    def _archive_purged(self, jobids: list[int]) -> None:
        from pytest_flux.embedded.broker.jobs.archive import archive_purged

        archive_purged(self.kvs, self._attributes, self._log, jobids)

    def _archive_jobs(self) -> None:
        """If this instance runs in a job, store its jobs with that job, where tests can inspect them later."""
        if self._router.rank == 0 and "parent-kvs-namespace" in self._attributes and not self.modules.is_explicit:
            from pytest_flux.embedded.broker.jobs.archive import archive_in_parent

            jobids = [] if self._manager is None else [*self._manager.table.inactive, *self._manager.table.active]
            archive_in_parent(self._kvs, self._attributes, self._log, jobids)

    def dump(self) -> None:
        """Archive jobs, log the end of the instance, and write the dump. If rc1 loaded the modules, rc3 does this."""
        self._archive_jobs()
        if self._start_log is not None:
            self._start_log.end(self._reactor.clock.time())
        if self._router.rank > 0 or "content.dump" not in self._attributes or self.modules.is_explicit:
            return
        from pytest_flux.embedded.broker.lifecycle.dumping import dump

        if self._inventory is not None:
            self._inventory.save()
        is_dumped = dump(lambda: self.kvs, self._attributes, self._log, self._reactor.clock)
        self._is_whole = is_dumped and self._is_whole

    def close(self) -> bool:
        """Close everything. Return False if data was lost, or the dump failed."""
        if self._shells is not None:
            self._shells.destroy()
        if self._inventory is not None:
            self._inventory.destroy()
        if self._heart is not None:
            self._heart.stop()
        if self._kvs is not None:
            self._is_whole = self._kvs.close() and self._is_whole
        if self._content is not None:
            self._content.close()
        return self._is_whole and self._is_written

    # -- modules

    def open_module(self, name: str, arguments: Arguments) -> None:
        """Create the subsystem of a module now, instead of at the first request. FluxError if that fails."""
        if name == "heartbeat":
            self._beat()
        if self._router.rank > 0:
            return
        self._check_table(name)
        if name == "content":
            self.content.configure(arguments)
        elif name == "content-sqlite":
            self.content.attach(self._sqlite_options(arguments))
            self._is_written = True
            backing = self.content.backing
            modes = f"journal_mode={backing.journal_mode} synchronous={backing.synchronous}"
            self._log.write(LOG_DEBUG, f"{backing.path} ({backing.count()} objects) {modes}", name)
            self._attributes.set("content.backing-module", name)
        elif name == "kvs":
            merge = arguments.get("transaction-merge", "1")
            if not merge.isdecimal():
                raise FluxError(errno.EINVAL, f"invalid transaction-merge={merge}: expected 0 or 1")
            self.kvs.merges = int(merge) != 0
            self.kvs.begin(arguments.get("initial-rootref"))
        elif name == "resource":
            _ = self.inventory
        elif name == "job-manager":
            _ = self.manager
        elif name == "job-exec":
            from pytest_flux.embedded.broker.services.job_exec import check_arguments

            check_arguments(arguments)
            if self._executor is not None:
                self._executor.configure(ModuleConfig(self._config, "exec", arguments))
        elif name == "job-ingest":
            from pytest_flux.embedded.broker.jobs.pipeline import check_arguments as check_pipeline

            check_pipeline(arguments)
            self._tell_validator(self._config, arguments)
        elif name in FLUXION_MODULES and self.fluxion is not None:
            self.fluxion.open(name, self._config)
        elif name == "sched-simple":
            from pytest_flux.embedded.broker.services.sched import read_depth

            depth = read_depth(self._scheduler_options(self._config))
            self._log.write(LOG_INFO, f"ready: queue-depth={depth or 'unlimited'}", name)
            if "job-manager" in self.modules:
                # Create the job manager now, so that its scheduler acquires the resources.
                _ = self.manager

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
        if name == "heartbeat" and self._heart is not None:
            self._heart.stop()
            self._heart = None
        elif name == "content" and self._content is not None:
            self._content.forget()
            self._is_whole = self._is_whole and self._is_written
        elif name == "content-sqlite" and self._router.rank == 0:
            self._is_written = self.content.detach() and self._is_written
        elif name == "kvs" and self._router.rank == 0:
            # Write a checkpoint: commands such as `flux dump --checkpoint` read the root of the KVS from it.
            try:
                self.kvs.namespaces()
            except FluxError:
                pass
            self._is_whole = self.kvs.end() and self._is_whole
        elif name == "resource":
            self._cut_supply()
            if self._inventory is not None:
                self._inventory.destroy()
                self._inventory = None
        elif name == "job-manager":
            self._cut_supply()
            if self._manager is not None:
                self._manager.end()
            self._manager = self._executor = None
        elif name == "job-exec":
            # Keep the executor, because jobs may still be running after the module is removed.
            if self._manager is not None:
                self._manager.start.lose("disconnect")
        elif name in ("sched-simple", QMANAGER):
            self._cut_supply()
            self.connect()

    def _beat(self) -> None:
        # The module may have been removed before its first heartbeat was due.
        if "heartbeat" in self.modules:
            _ = self.heart

    @property
    def heart(self) -> Heart:
        """The heartbeat service: rank 0 sends heartbeats, the other ranks check them."""
        if self._heart is None:
            from pytest_flux.embedded.broker.services.heartbeat import Heart

            period = self.modules.arguments("heartbeat").get("period")
            self._heart = Heart(self._reactor, self._router, self._log, self._config, period)
        return self._heart

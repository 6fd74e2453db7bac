"""One embedded broker: it creates its parts and connects them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.activity import Activity
from pytest_flux.embedded.broker.boot import tbon
from pytest_flux.embedded.broker.boot.bizcard import Bizcard
from pytest_flux.embedded.broker.boot.boot import Boot, BootError
from pytest_flux.embedded.broker.boot.recovery import is_recovery
from pytest_flux.embedded.broker.core import defaults
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.local import Client, LocalConnector
from pytest_flux.embedded.broker.core.log import BrokerLog
from pytest_flux.embedded.broker.core.router import Router
from pytest_flux.embedded.broker.core.service import Request, Service
from pytest_flux.embedded.broker.core.shortages import Shortages
from pytest_flux.embedded.broker.core.topology import Topology
from pytest_flux.embedded.broker.jobs.step_wait import StepWait
from pytest_flux.embedded.broker.lazy_services import LazyServices
from pytest_flux.embedded.broker.lifecycle.runat import Runat, owner_uri, program_environ
from pytest_flux.embedded.broker.lifecycle.state_machine import StateMachine
from pytest_flux.embedded.broker.module_loader import ModuleLoader
from pytest_flux.embedded.broker.modules.process import ModuleProcesses
from pytest_flux.embedded.broker.modules.table import Modules
from pytest_flux.embedded.broker.overlay.overlay import Overlay, TorpidWatch
from pytest_flux.embedded.broker.overlay.peers import Child
from pytest_flux.embedded.broker.saved_state import SavedState
from pytest_flux.embedded.broker.services.broker import (
    AttrService,
    BrokerService,
    EventService,
    LogService,
    RunatService,
    ShutdownService,
    StateMachineService,
)
from pytest_flux.embedded.broker.services.config import ConfigService
from pytest_flux.embedded.broker.services.connector import ConnectorService
from pytest_flux.embedded.broker.services.groups import GroupsService
from pytest_flux.embedded.broker.services.module import ModuleService
from pytest_flux.embedded.broker.services.overlay import OverlayService
from pytest_flux.embedded.broker.services.rexec import RexecService
from pytest_flux.embedded.broker.subsystems import Subsystems
from pytest_flux.environment import fake_node
from pytest_flux.environment.clock_socket import with_clock
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.message import USERID_UNKNOWN, Message, random_uuid
from pytest_flux.protocol.stdlog import LOG_CRIT, LOG_DEBUG, LOG_ERR, LOG_INFO
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.sockets import gethostname, socket

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.timekeeper import Timekeeper
    from pytest_flux.embedded.broker.core.node_socket import NodeSocket
    from pytest_flux.embedded.broker.departure import Departure
    from pytest_flux.embedded.broker.guests.role import Role


_WATCH = "PYTEST_FLUX_WATCH"
"""Environment variable with a path, for tests: brokers write a line to this file for each slow callback.

If it is set, callbacks are measured by processor time, which other programs do not affect; otherwise by elapsed time.
"""


class Broker:
    """A broker whose rank is known. It runs from ``start`` until its state machine stops the reactor.

    All parts share ``config``, the configuration: a new configuration replaces the content of this object.
    """

    def __init__(
        self,
        reactor: Reactor,
        attributes: Attributes,
        config: dict[str, Any],
        log: BrokerLog,
        boot: Boot,
        modules: Modules | None = None,
    ) -> None:
        self.reactor = reactor
        self.attributes = attributes
        self.config = config
        self.log = log
        self._boot = boot
        self._local: LocalConnector | None = None
        self._timekeeper: Timekeeper | None = None
        attributes.setdefault("hostname", gethostname())
        self._configure_binding(config)
        self.router = Router(random_uuid(), boot.rank, self._configured_topology(), reactor.call)
        attributes.set("broker.uuid", self.router.uuid)
        self.router.has_fake_nodes = attributes.has_fake_nodes
        self.router.condensed_size = attributes.condensed_size
        self._role = self._make_role()
        self.runat = Runat(reactor, attributes, log, self._phase_environ)
        self.overlay = Overlay(
            reactor,
            self.router,
            attributes,
            log,
            admits_children=lambda: self.state_machine.admits_children,
            parent_lost=lambda: self.state_machine.lose_parent(),  # noqa: PLW0108 - it does not exist yet
        )
        self._torpid = TorpidWatch(self.overlay, reactor, attributes)
        self.groups = GroupsService(self.router, log)
        self.state_machine = StateMachine(
            self, reactor, self.router, attributes, log, self.overlay, self.runat, self.groups
        )
        modules = modules or Modules(boot.rank)
        self.subsystems = Subsystems(reactor, self.router, attributes, config, log, self.groups, modules)
        self.state_machine.check_modules = self.subsystems.check_queue_hosts
        self._saved_state = SavedState(reactor, self.router, attributes, config, log, self.subsystems)
        loader = ModuleLoader(self.router, attributes, config, log, self.subsystems, self._saved_state)
        self._lazy = LazyServices(
            reactor, self.router, attributes, log, self.subsystems, loader, lambda: self._module_processes
        )
        self._step_wait = StepWait(reactor, self.router, self._waiting_pids, lambda: self.subsystems.existing.manager)
        self._departure: Departure | None = None
        self._add_services()
        self.overlay.on_change.append(self._child_changed)
        log.add_follower(self._logged)
        self._shortages = Shortages(attributes)
        reactor.note_errno = self._shortages.note
        reactor.on_error = self.report
        reactor.on_slow = self._report_slow
        self._slow_file = os.environ.get(_WATCH)
        if self._slow_file:
            reactor.stopwatch = time.thread_time
        self._saved_state.open()

    def _add_services(self) -> None:
        router, log, attributes, machine = self.router, self.log, self.attributes, self.state_machine
        self._log_service = LogService(router, log)
        self._state_service = StateMachineService(router, log, machine, self.reactor.clock)
        self._overlay_service = OverlayService(router, log, attributes, self.overlay, self.reactor.clock)
        self._shutdown = ShutdownService(router, log, machine, self._check_goodbye)
        self._module_processes = ModuleProcesses(
            self.reactor,
            router,
            log,
            attributes,
            self.config,
            self._program_environ,
            self._connect_child,
            lambda: machine.fail("panic"),
        )
        self._config_service = ConfigService(
            router,
            log,
            attributes,
            self.config,
            self._module_processes.configure,
            self._configure,
            lambda: machine.is_online,
            self.subsystems.modules,
        )
        self._rexec = RexecService(
            router, log, self.reactor, attributes, self.config, self.runat, self._program_environ
        )
        self._connector = ConnectorService(router, log)
        self._services: list[Service] = [
            self.groups,
            self._log_service,
            self._state_service,
            self._overlay_service,
            self._shutdown,
            self._rexec,
            AttrService(router, log, attributes),
            BrokerService(router, log),
            self._config_service,
            self._connector,
            EventService(router, log),
            ModuleService(
                router,
                log,
                self.subsystems.modules,
                self._lazy,
                lambda deferred: self.subsystems.run_jobs().alloc.defer(deferred=deferred),
                self._module_processes,
                self._service_names,
                self.reactor.clock,
            ),
            RunatService(router, log, self.runat),
        ]
        if self.reactor.clock.is_virtual:
            self._add_clock()
        for service in self._services:
            router.add_service(service.name, service.receive)
        self._lazy.enable()

    def open_requests(self) -> Iterator[Request]:
        """Yield the requests that services have not finished answering."""
        for service in (*self._services, *(lazy.service for lazy in self._lazy.services)):
            if service is not None:
                yield from service.open_requests()

    def pid_of(self, request: Message) -> int:
        """Return the process id of a request's sender, or 0 if it is not a client of this broker."""
        return 0 if self._local is None else self._local.pid_of(request)

    def requester_of(self, request: Message) -> int:
        """Like :meth:`pid_of`, but 0 for the connections of the fixture and the plugin."""
        if self._local is None or self._local.is_from_spared(request):
            return 0
        return self._local.pid_of(request)

    def is_from_observer(self, request: Message) -> bool:
        """Whether the sender of a request only watches a test in the background."""
        return self._local is not None and self._local.is_from_observer(request)

    def _service_names(self) -> set[str]:
        return {service.name for service in self._services} | {lazy.name for lazy in self._lazy.services}

    def _configure(self, config: dict[str, Any]) -> None:
        try:
            self._overlay_service.configure(config)
        except FluxError as error:
            raise FluxError(error.errnum, f"error updating overlay: {error.text}") from None
        self._connector.configure(config)
        self.subsystems.configure(config)
        self._configure_binding(config)

    def _configure_binding(self, config: dict[str, Any]) -> None:
        self.attributes.norestrict = value_at(config, "resource", "norestrict") is True

    def _connect_child(self, sock: socket, pid: int) -> Client:
        assert self._local is not None, "requests come from clients"
        return self._local.connect(sock, pid)

    def _add_clock(self) -> None:
        from pytest_flux.embedded.broker.clock.service import make_timekeeper
        from pytest_flux.embedded.broker.clock.timekeeper import Workload

        activity = Activity(self.subsystems.existing)
        workload = Workload(
            busy=lambda: self._rexec.is_busy or activity.is_busy,
            unsettled=lambda: not activity.is_settled,
            helpers=activity.helpers,
            roots=lambda: [*self._rexec.pids, *activity.shell_pids(spare=False)],
            spares=lambda: activity.shell_pids(spare=True),
            clients=self._waiting_pids,
            job_events=activity.count_job_events,
            has_jobs=activity.has_active_jobs,
            live_jobs=activity.live_jobs,
            newest_job=activity.newest_job,
            has_slow_kill=activity.has_slow_kill,
            killed_jobs=activity.killed_jobs,
            initial_program=self._initial_program,
            waits_for_site=activity.waits_for_site,
            is_leaving=self._is_leaving,
        )
        self._timekeeper, services = make_timekeeper(
            self.reactor, self.router, self.overlay, self.attributes, self.log, workload
        )
        self._services += services

    def _is_leaving(self) -> bool:
        return self._step_wait.is_waiting or (self._departure is not None and self._departure.is_delayed)

    def _waiting_pids(self) -> list[int]:
        return [] if self._local is None else self._local.waiting_pids()

    def _initial_program(self) -> int:
        """The process id of the initial program; 0 if it is not running."""
        return next((pid for phase, _, pid in self.runat.running() if phase == "rc2"), 0)

    def _configured_topology(self) -> Topology:
        tbon.configure(self.attributes, self.config)
        topology = tbon.topology(self.attributes, self._boot)
        tbon.describe(self.attributes, topology, self._boot.rank)
        return topology

    def _program_environ(self) -> dict[str, str]:
        """The environment of the programs that this broker starts."""
        own = defaults.environ(self.attributes.get("rundir") or "", os.environ)
        environ = with_clock(own, os.environ)
        environ = program_environ(environ, owner_uri(self.attributes), self.attributes.get("jobid"))
        return environ if self._role is None else environ | self._role.site_environ()

    def _phase_environ(self, phase: str) -> dict[str, str]:
        """The environment of a phase's programs. The initial program is the user's, all others are the owner's."""
        environ = self._program_environ()
        return environ if self._role is None or phase != "rc2" else self._role.user_environ(environ)

    def _rank_of_task(self, pid: int) -> int | None:
        return self.subsystems.shells.rank_of_task(pid)

    def _make_role(self) -> Role | None:
        if "guests.mode" not in self.attributes:
            return None
        from pytest_flux.embedded.broker.guests.role import Role

        return Role(self.attributes, self.config, self.router, self._rank_of_task)

    def _make_node_socket(self, path: str) -> NodeSocket | None:
        if "jobid" not in self.attributes or fake_node.HOST not in os.environ:
            return None
        from pytest_flux.embedded.broker.core.node_socket import NodeSocket

        return NodeSocket(path, os.environ[fake_node.HOST])

    # -- start

    def start(self) -> None:
        """Enter the first state. Everything else happens in callbacks of the reactor."""
        self.state_machine.start()

    # -- actions of the state machine (ports.Life)

    def load_builtins(self) -> None:
        """Open the sockets, connect to the parent, and listen for children."""
        try:
            parent_endpoint = self._meet_peers()
            if self.router.parent is not None:
                self.overlay.connect(parent_endpoint, self.state_machine.follow_parent)
            self._torpid.start()
            self.state_machine.post("builtins-success")
        except BootError as error:
            self._fail_to_load(str(error))
        except OSError as error:
            self._fail_to_load(f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror))

    def _fail_to_load(self, reason: str) -> None:
        self.log.write(LOG_ERR, f"error loading builtins: {reason}")
        self.state_machine.fail("builtins-fail")

    def _meet_peers(self) -> str:
        attributes, topology = self.attributes, self.router.topology
        rundir, uri = attributes.get("rundir") or "", attributes.get("local-uri") or ""
        # Open the socket before finalizing PMI, because the launcher lets clients connect once PMI is finalized.
        self._local = LocalConnector(
            uri.removeprefix("local://"),
            rundir,
            self.reactor,
            self.router,
            self.overlay,
            self.config,
            self._connector,
            lambda: self.state_machine.is_online,
            self._initial_program,
            self._role,
            self._make_node_socket(uri.removeprefix("local://")),
        )
        self._local.on_disconnect = self._step_wait.check
        self._connector.configure(self.config)
        endpoints = []
        # In recovery mode with configured hosts, brokers of the old instance may still be running. Do not let them
        # connect.
        if self.overlay.children and not (self._boot.hosts and is_recovery(self.attributes)):
            endpoints.append(tbon.endpoint(self._boot, self.router.rank, rundir))
            self.overlay.bind(endpoints[0], writes_secret=bool(self._boot.hosts))
            attributes.set("tbon.endpoint", endpoints[0])
        secret = os.urandom(16).hex() if self.router.rank == 0 else None
        card = Bizcard(attributes.get("hostname") or "", tuple(endpoints), secret=secret)
        cards = self._boot.exchange(card, topology)
        self.overlay.secret = cards.cards[0].secret
        if self.router.parent is not None:
            attributes.set("tbon.parent-endpoint", cards.parent_endpoint)
        attributes.setdefault("hostlist", cards.hostlist)
        return cards.parent_endpoint

    def follow_config(self, post: Callable[[str], None]) -> None:
        """Copy the parent's configuration, now and after each change.

        After the first copy, call ``post`` with "sync-success" or "sync-fail".
        """
        self._config_service.follow(post)

    def settle(self, done: Callable[[], None]) -> None:
        """End the running jobs, because the instance is about to end. Then call ``done``."""
        self.subsystems.settle(done)

    def state_changed(self, state: str) -> None:
        """Tell the parts of the broker that the broker has entered ``state``."""
        self._state_service.changed()
        if self._timekeeper is not None:
            self._timekeeper.state_changed(state)
        if state == "run":
            self._saved_state.resume()
            self.subsystems.begin_to_run()
        if state == "init" and self.router.rank == 0 and self.attributes.get("parent-uri"):
            enclosing = self.subsystems.enclosing
            if enclosing is not None:
                enclosing.introduce()
        if state == "goodbye":
            # Write the dump first: the archive must exist when the client that requested the shutdown gets its
            # answer.
            self._saved_state.dump()
            self._check_goodbye()

    def _check_goodbye(self) -> None:
        """On rank 0, leave the state goodbye once the client that requested the shutdown has its answer."""
        if self.router.rank == 0 and self.state_machine.state == "goodbye" and not self._shutdown.complete():
            self.state_machine.post("goodbye")

    def unload_builtins(self, done: Callable[[], None]) -> None:
        """End the processes of clients, close everything, then call ``done``. This is the broker's last action."""

        def close() -> None:
            self.close()
            done()

        self._module_processes.shut_down(lambda: self._rexec.shut_down(close))

    def close(self) -> None:
        """Kill the programs that are still running, and close everything that was opened."""
        for programs in (self._module_processes, self._rexec, self.runat):
            # Log errors and continue, because the KVS must still be written.
            self.reactor.call(programs.destroy)
        machine = self.state_machine
        left_behind = self.subsystems.modules.left_behind() if machine.state == "unload-builtins" else ()
        for name in left_behind:
            self.log.write(LOG_ERR, f"broker module '{name}' was not properly shut down")
        self._lazy.close()
        self.subsystems.close()
        if not self._saved_state.close() or left_behind:
            machine.exit_code = machine.exit_code or 1
        if self._local is not None:
            self._local.close()
        if self._timekeeper is not None:
            self._timekeeper.close()
        self.overlay.close()
        self._shortages.close()

    # -- errors

    def report(self, error: Exception, callback: object) -> None:
        """Log the exception of a callback.

        The exception ends the broker only if the callback is a method of this object or of the state machine.
        """
        if isinstance(error, OSError) and not isinstance(error, (BlockingIOError, FluxError)):
            # First, because even an import needs a descriptor.
            self._shortages.note(error.errno)
        import traceback

        text = "".join(traceback.format_exception(error)).rstrip()
        self.log.write(LOG_CRIT, f"{_name(callback)}: {text}")
        if getattr(callback, "__self__", None) in (self, self.state_machine):
            self.reactor.fail(error)

    def _report_slow(self, callback: object, arguments: tuple[object, ...], seconds: float) -> None:
        topics = [f" {argument.topic}" for argument in arguments if isinstance(argument, Message)]
        text = f"{_name(callback)}{''.join(topics)} took {format_duration(seconds)}"
        self.log.write(LOG_DEBUG, text)
        if self._slow_file:
            try:
                with open(self._slow_file, "a", encoding="utf-8") as file:
                    file.write(f"rank {self.router.rank}: {text}\n")
            except OSError:
                pass

    # -- signals

    def _note_signal(self, signum: int) -> None:
        if "jobid" in self.attributes:
            # A timer of the enclosing instance may have sent the signal. Our timers for that time go first, so that
            # a step reaches the time limit that it shares with its batch job.
            if self._timekeeper is not None:
                self._timekeeper.read_time()
            self.reactor.clock.run_due(self.reactor.call)
            self._step_wait.note_signal()
            self.state_machine.before_cleanup = self._step_wait.begin
        self.log.write(LOG_INFO, f"signal {signum}")

    def deadly_signal(self, signum: int) -> None:
        """Handle HUP, INT, QUIT, TERM or ALRM: abort the work of the present state."""
        self._note_signal(signum)
        self.subsystems.drop_lost_nodes()
        self.state_machine.kill(signum)

    def user_signal(self, signum: int) -> None:
        """Handle USR1 or USR2. Rank 0 passes the signal on to the jobs. Other ranks treat it as a deadly signal."""
        self._note_signal(signum)
        if self.router.rank > 0:
            self.state_machine.kill(signum)
            return
        self._delay_departure()

        def answered(message: Message) -> None:
            if message.errnum:
                text = message.text()
                reason = f"{text}: " if text else ""
                self.log.write(LOG_ERR, f"job-manager.killall: {reason}{os.strerror(message.errnum)}")

        everybody = {"dry_run": False, "userid": USERID_UNKNOWN, "signum": signum}
        self.router.rpc("job-manager.killall", everybody, answered)

    def _delay_departure(self) -> None:
        """A signal for a batch job has reached its other brokers too, and they shut down."""
        script = self._initial_program()
        has_jobs = all(name in self.subsystems.modules for name in ("job-manager", "job-exec", "resource"))
        has_others = self.overlay.online or self.attributes.condensed_size
        if "jobid" in self.attributes and has_others and script and has_jobs:
            from pytest_flux.embedded.broker.departure import Departure

            if self._departure is None:
                self._departure = Departure(self.reactor, self.router, self.groups, self.subsystems, script)
            self._departure.delay()

    # -- events from the parts

    def _child_changed(self, child: Child) -> None:
        self._overlay_service.changed(child)
        self.groups.set_torpid(child.rank, is_torpid=child.is_torpid)
        if not child.is_online:
            ranks = [child.rank, *self.router.topology.descendants(child.rank)]
            self.groups.lose(encode_idset(sorted(ranks)))
            made = [lazy.service for lazy in self._lazy.services if lazy.service is not None]
            for service in (*self._services, *made):
                service.forget_lost()
        self.state_machine.check_children()

    def _logged(self, line: bytes) -> None:
        self._log_service.appended(line)
        self._shutdown.appended(line)

    def forward_log(self, line: bytes) -> None:
        """Also send a severe log line of this rank to the parent."""
        if self.overlay.parent is not None:
            self.router.rpc("log.append", line, upstream=True)


def _name(callback: object) -> str:
    function = getattr(callback, "__func__", callback)
    return f"{getattr(function, '__module__', '')}.{getattr(function, '__qualname__', repr(callback))}"

"""The brokers of a session: start, watch and stop them, and compute the exit code of the session."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.launcher.command import announcement, broker_argv, broker_environ, copy_notice, with_conf_file
from pytest_flux.launcher.descendants import signal_descendants
from pytest_flux.launcher.directories.rundir import Rundir
from pytest_flux.launcher.directories.statedir import StatedirWatch
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.late_ranks import LateRanks
from pytest_flux.launcher.lifeline import Lifeline
from pytest_flux.launcher.spawn import Launch, Spawner
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.launcher.stopping import ExitReaper, Stopping
from pytest_flux.launcher.witness import Witness
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.reactor.listener import listen
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.sockets import socket, socketpair
from pytest_flux.system.stderr import report, write_error
from pytest_flux.system.unpatched import os, signal

if TYPE_CHECKING:
    from pytest_flux.launcher.control import ControlService
    from pytest_flux.launcher.pmi_service import PmiService

# Brokers that still run this many seconds after a failure of the session are killed.
_FAILURE_GRACE = 2.0


class _Broker:
    __slots__ = ("argv", "exit_code", "is_excused", "pid", "rank")

    def __init__(self, rank: int, argv: list[str]) -> None:
        self.rank = rank
        self.argv = argv
        self.pid = -1
        self.exit_code = 0
        self.is_excused = False


class Brokers:
    """All brokers of one session.

    ``rundir`` is their directory, and ``group`` the process group of rank 0; ``watches_group`` says that others may
    signal this group. ``lifeline`` tells the brokers when front and supervisor are dead. ``ended`` is called when no
    broker is left. ``found`` is called with directories outside of ``rundir`` that the session must remove.
    ``notify`` is called with ``booted RANK`` when a rank has finished its conversation with the PMI server and so
    accepts clients, with ``ended RANK CODE``, and with ``started RANK`` when a client has started a rank. Raises
    LaunchError.
    """

    def __init__(
        self,
        reactor: Reactor,
        spec: LaunchSpec,
        engine: Engine,
        rundir: str,
        group: int,
        lifeline: Lifeline,
        *,
        ended: Callable[[], None],
        found: Callable[[Rundir], None],
        notify: Callable[[str], object],
        watches_group: bool = False,
    ) -> None:
        spec = with_conf_file(spec, engine, rundir)
        if spec.recovery:
            from pytest_flux.launcher.recovery.recovery_copy import with_copied_statedir

            spec = with_copied_statedir(spec, engine, found)
        if spec.has_counts:
            from pytest_flux.launcher.counts import write_topology

            write_topology(spec, engine, rundir)
        size = spec.size or 0
        # Create the spawner first: it checks whether the limit of open files is high enough for all brokers.
        at_once = size if spec.start_mode == "all" else 1
        # Caliper writes its profile in an exit handler, which a forked broker does not run.
        is_wrapped = bool(spec.wrap) or spec.caliper_profile is not None
        if spec.sandbox is None:
            self._spawner = Spawner(engine, size, group, lifeline, wrap=is_wrapped, at_once=at_once)
        else:
            from pytest_flux.launcher.sandboxed import SandboxSpawner

            self._spawner = SandboxSpawner(spec, engine, group, lifeline, found)
        self._reactor = reactor
        self._spec = spec
        self._engine = engine
        self._found = found
        self._rundir = rundir
        self._group = group
        self._watches_group = watches_group
        self._witness: Witness | None = None
        self._suspended: list[_Broker] = []
        self._ended = ended
        self._notify = notify
        self._running: dict[int, _Broker] = {}
        self._exit_code = 0
        self._failed = False
        self._connections: dict[int, socket] = {}
        self._brokers: list[_Broker] = []
        for rank in range(size):
            argv = broker_argv(spec, engine, rank, rundir)
            self._brokers.append(_Broker(rank, argv))
            write_error(announcement(spec, argv, rank))
        write_error(copy_notice(spec, engine))
        leader = f"{rundir}/local-0"
        self._statedir = StatedirWatch(reactor, leader, found)
        self._stopping = Stopping(reactor, self, spec.exit_timeout, rundir, is_real=engine.kind == "system")
        self._reaper = ExitReaper(reactor, size, spec.exit_mode, spec.exit_timeout, self._expire)
        self._late_ranks = LateRanks(reactor, spec, engine, rundir, self._is_leader_in_pmi)
        self._pmi: PmiService | None = None
        self._control: ControlService | None = None
        self._listener: socket | None = None

    @property
    def exit_code(self) -> int:
        """The exit code of flux-start: 128 + n after signal n, 1 after a failure, else what the exit mode selects."""
        if self._stopping.signum:
            return 128 + self._stopping.signum
        return 1 if self._failed else self._exit_code

    def running(self) -> Collection[int]:
        """The ranks that are running."""
        return self._running.keys()

    def pids(self) -> list[int]:
        """Process ids in the order of ranks; -1 for ranks that are not running."""
        return [broker.pid for broker in self._brokers]

    def pid(self, rank: int) -> int:
        """Process id of a rank; -1 if it is not running. Raises LookupError if there is no such rank."""
        return self._broker(rank).pid

    def exit_code_of(self, rank: int) -> int:
        """Exit code of a rank that has ended, 128 + n if signal n killed it; 0 while it is running."""
        return self._broker(rank).exit_code

    def excuse(self, rank: int) -> None:
        """Let the running broker of a rank end without starting the exit timer."""
        self._broker(rank).is_excused = True

    def _broker(self, rank: int) -> _Broker:
        if not 0 <= rank < len(self._brokers):
            raise LookupError(f"no rank {rank} in an instance of size {len(self._brokers)}")
        return self._brokers[rank]

    def start_all(self) -> None:
        """Start all ranks, or only rank 0: the start mode decides. If a broker cannot be executed, end the others."""
        setting = "TMPDIR" if self._spec.rundir is None else self._spec.rundir_setting
        self._listener = listen(f"{self._rundir}/start", setting)
        self._reactor.on_readable(self._listener.fileno(), self._serve_control)
        wanted = self._brokers if self._spec.start_mode == "all" else self._brokers[:1]
        try:
            self._start(wanted)
        except LaunchError as error:
            self._fail(str(error))
            self.signal(signal.SIGTERM)
        if self._watches_group and self._running:
            self._start_witness()
        # Import this while the brokers are preparing their first message, so that the import delays nothing.
        from pytest_flux.launcher.pmi_service import PmiService

        # Our parent is the front, whose process id the user knows.
        front = os.getppid()
        self._pmi = PmiService(self._reactor, self._spec, front, self._abort, self._break_protocol, self._booted)
        for rank, connection in self._connections.items():
            self._pmi.serve(rank, connection)

    def _booted(self, rank: int) -> None:
        if rank == 0 and self._spec.wrap and not self._spec.has_custom_socket:
            self._stopping.wrapped_leader_booted()
        self._notify(f"booted {rank}")

    def _is_leader_in_pmi(self) -> bool:
        return self._pmi is not None and self._pmi.is_bootstrapping(0)

    def _start_witness(self) -> None:
        """Start the witness. It comes after rank 0, so that rank 0 has received every signal that it sees."""
        try:
            self._witness = Witness(self._reactor, self._group, self._suspend_followers)
        except OSError:
            # Without a witness, rank 0 may get a signal twice. That is better than no instance.
            return
        self._reactor.on_signal(signal.SIGCONT, self._resume_followers)

    def _serve_control(self) -> None:
        """Start the control service only when its first client connects, because most sessions have no client."""
        from pytest_flux.launcher.control import ControlService

        assert self._listener is not None
        self._control = ControlService(
            self._reactor, f"{self._rundir}/start", self._listener, self, verbose=self._spec.verbose >= 1
        )

    def start(self, rank: int) -> None:
        """Start a rank that is not running. Raises LaunchError if its broker cannot be executed."""
        self._start([self._broker(rank)])
        self._notify(f"started {rank}")

    def _start(self, brokers: list[_Broker]) -> None:
        channels = [socketpair() for _ in brokers]
        launches = []
        for broker, (_, theirs) in zip(brokers, channels, strict=True):
            environ = broker_environ(self._spec, self._engine, broker.rank, self._rundir, os.environ)
            launches.append(Launch(broker.rank, broker.argv, environ, theirs.fileno()))
            if broker.rank == 0 and self._engine.kind == "system":
                self._statedir.begin()
        try:
            self._spawner.spawn(launches)
        finally:
            for broker, launch, (ours, theirs) in zip(brokers, launches, channels, strict=True):
                theirs.close()
                if launch.pid > 0:
                    broker.pid, broker.is_excused = launch.pid, False
                    self._watch(broker, ours)
                    if broker.rank == 0:
                        self._stopping.leader_started()
                else:
                    ours.close()
                    if broker.rank == 0:
                        self._statedir.end(0)

    def _watch(self, broker: _Broker, connection: socket) -> None:
        if self._pmi is None:
            self._connections[broker.rank] = connection
        else:
            self._pmi.serve(broker.rank, connection)
        self._running[broker.rank] = broker
        self._late_ranks.started(broker.rank)
        self._reactor.on_child(broker.pid, partial(self._collect, broker), self._continue_uncontrolled)

    def close(self) -> None:
        """Close sockets and cancel timers."""
        self._statedir.close()
        self._stopping.close()
        self._reaper.cancel()
        self._late_ranks.cancel()
        self._disconnect()
        if self._control is not None:
            self._control.close()
        elif self._listener is not None:
            self._reactor.on_readable(self._listener.fileno(), None)
            self._listener.close()

    # -- job control

    def _is_uncontrolled(self, signum: int) -> bool:
        """Whether ^Z has suspended the process group of rank 0, which leads the session, so no shell resumes it.

        ^Z suspends every process group that is not orphaned. This group is not orphaned, because the parent of
        rank 0, this process, is in another group of the same session.
        """
        return signum != signal.SIGSTOP and os.getsid(0) == self._group

    def _continue_uncontrolled(self, status: int) -> None:
        if self._is_uncontrolled(os.WSTOPSIG(status)):
            os.killpg(self._group, signal.SIGCONT)

    def _suspend_followers(self, signum: int) -> None:
        """Pass ^Z on to the other ranks, which would otherwise give up on their silent parent."""
        if self._is_uncontrolled(signum):
            os.killpg(self._group, signal.SIGCONT)
            return
        self._suspended = [broker for broker in self._running.values() if broker.rank]
        for broker in self._suspended:
            os.kill(broker.pid, signum)

    def _resume_followers(self, signum: int) -> None:
        """Handle SIGCONT, which the front passes on when its group is resumed."""
        while self._suspended:
            if (pid := self._suspended.pop().pid) >= 0:
                os.kill(pid, signum)

    # -- when brokers end

    def _collect(self, broker: _Broker, status: int) -> None:
        assert self._pmi is not None
        self._pmi.finish(broker.rank)
        pid, broker.pid = broker.pid, -1
        del self._running[broker.rank]
        code = os.waitstatus_to_exitcode(status)
        if code and not self._failed:
            reason = signal.strsignal(-code) if code < 0 else f"exited with rc={code}"
            report(f"{broker.rank} (pid {pid}) {reason}")
        broker.exit_code = code if code >= 0 else 128 - code
        if self._spec.exit_mode == "any":
            self._exit_code = max(self._exit_code, broker.exit_code)
        elif broker.rank == 0:
            self._exit_code = broker.exit_code
        if broker.rank == 0:
            self._statedir.end(code)
            self._late_ranks.cancel()
        # Report the end of the broker before the control service answers its client, who may rely on the report.
        self._notify(f"ended {broker.rank} {broker.exit_code}")
        if self._control is not None:
            self._control.ended(broker.rank)
        if not broker.is_excused and (code or not self._stopping.is_patient):
            self._reaper.update(self._running)
        self._stopping.broker_ended(broker.rank, code)
        self._cancel_bootstrap()
        if not self._running:
            if self._witness is not None:
                self._witness.dismiss()
            self._ended()

    def _expire(self) -> None:
        killed = self.signal(signal.SIGKILL)
        report(f"Exit timeout: killed rank {encode_idset(killed)}")

    def _abort(self, rank: int, message: str) -> None:
        report(f"{rank}: PMI_Abort(){': ' if message else ''}{message}")
        self.signal(signal.SIGKILL)

    def _break_protocol(self, what: str) -> None:
        self._fail(f"channel_cb: {what}")

    def _fail(self, text: str) -> None:
        """End the session with an error. Close the PMI connections. Kill the brokers after they could report that."""
        if self._failed:
            return
        self._failed = True
        report(text)
        # Do not disconnect here: the PMI server may be the caller of this function.
        self._reactor.call_soon(self._disconnect)
        self._reactor.call_later(_FAILURE_GRACE, self.kill)
        if not self._running:
            self._reactor.call_soon(self._ended)

    def _disconnect(self) -> None:
        if self._pmi is not None:
            self._pmi.close()

    # -- stopping

    def stop(self, signum: int) -> None:
        """Shut the instance down in an orderly way. The second call kills the instance (see Stopping)."""
        self._stopping.request(signum, self._witness)
        self._late_ranks.cancel()
        self._cancel_bootstrap()

    def lift_timeouts(self) -> None:
        """Let the shutdown take any time, unless a broker fails. The owner of the session has a deadline."""
        self._stopping.lift_timeout()

    def _cancel_bootstrap(self) -> None:
        """During a stop, let nobody wait for a dead broker in the PMI barrier, where real brokers block signals."""
        if self._stopping.signum and any(broker.pid < 0 and broker.exit_code for broker in self._brokers):
            self._disconnect()

    def signal(self, signum: int) -> list[int]:
        """Send a signal to all running brokers, and return their ranks."""
        for broker in self._running.values():
            os.kill(broker.pid, signum)
        return sorted(self._running)

    def resume(self) -> None:
        """Resume every suspended process of the instance."""
        signal_descendants(signal.SIGCONT)

    def kill(self) -> None:
        """Kill every process of the instance."""
        self.when_safe_to_kill(lambda: signal_descendants(signal.SIGKILL))

    def when_safe_to_kill(self, then: Callable[[], None]) -> None:
        """Call ``then`` as soon as it is safe to kill rank 0 (see StatedirWatch)."""
        self.find_nested_directories()
        self._statedir.when_safe_to_kill(then)

    def find_nested_directories(self) -> None:
        """Report the directories that the brokers of batch jobs would leave behind if they were killed now."""
        # A sandbox has temporary directories of its own, and its jobs must not make us remove anything outside.
        if self._engine.kind == "system" and not self._spec.sandbox:
            from pytest_flux.launcher.directories.nested_directories import ask_nested_brokers

            for directory in ask_nested_brokers():
                self._found(directory)

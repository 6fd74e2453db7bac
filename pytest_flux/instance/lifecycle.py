"""The lifecycle of an instance: its processes, files and connections, from start to stop.

Users hold a FluxInstance, which owns a Lifecycle. The plugin works with the Lifecycle directly, because it needs
finer steps than users do: it starts and stops instances in the background, and reuses them for several tests.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux import _host, findings
from pytest_flux.client.control_connection import connect, find_owner_uri
from pytest_flux.client.timeouts import to_seconds
from pytest_flux.environment.login_node import SYSTEM_URI, log_out
from pytest_flux.feature_support import waiting
from pytest_flux.findings.log import FindingLog
from pytest_flux.instance import started_by
from pytest_flux.instance.brokers import BrokerHandle, Brokers
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.job_history import History as JobHistory
from pytest_flux.instance.log import InstanceLog, LogText, progress, startup_error, tail, without_shutdown
from pytest_flux.instance.old_releases import report_recovery_risk, report_reused_database, report_unsupported
from pytest_flux.instance.ownership import mark
from pytest_flux.instance.preparation import Preparation, prepare
from pytest_flux.instance.recovery import check_restored, recovery_advice
from pytest_flux.instance.settings import Settings
from pytest_flux.launcher.detached import DetachedSession
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.rundir import link_target
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.ownership.rule import STARTED_BY
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import write_ascii
from pytest_flux.system.unpatched import os, select, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.fault_injection.injector import Faults, History
    from pytest_flux.instance.programs.program import Program
    from pytest_flux.instance.run_command import RunCommand
    from pytest_flux.sandbox.view import Sandbox

_STOPPED_BY_US = 128 + 15
_LOST_PARENT = 1
# The interval, in seconds, between attempts to connect to a broker that does not report when it accepts clients.
_INTERVAL = 0.01
# The time, in seconds, within which a broker that no longer answers must exit.
_END_LIMIT = 5.0


class Lifecycle:
    """An instance that this process starts and stops. FluxInstance documents the arguments.

    ``environ`` replaces the environment of this process as the basis for that of the brokers. ``parent`` is the
    directory in which to create the run directory. ``command`` replaces the `flux` of embedded brokers.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        keep: bool = False,
        durable: bool = False,
        trace: bool = False,
        output: InstanceLog | None = None,
        lifeline: int | None = None,
        environ: Mapping[str, str] | None = None,
        parent: str | None = None,
        command: RunCommand | None = None,
    ) -> None:
        # In an ASCII locale, write job ids without the letter ƒ.
        write_ascii(not sys.getfilesystemencoding().startswith("utf"))
        self.settings = settings
        self.size = self.settings.size
        self.keep = self._keeps_errors = keep
        self.kept_at: str | None = None
        # The launches that have ended without an error, and whose directories were kept.
        self._kept: list[Preparation] = []
        self.output = output or InstanceLog()
        # Ranks that were killed on purpose (expected_ends), those of them that received SIGKILL (killed), and ranks
        # that are suspended by SIGSTOP.
        self.expected_ends: set[int] = set()
        # If the instance ends while the disk of rank 0 is full, rank 0 loses data and exits with an error. This error
        # is not reported.
        self.has_full_disk = False
        self.killed: set[int] = set()
        self.suspended: set[int] = set()
        self._durable = durable
        self._trace = trace
        self._lifeline = lifeline
        self._environ = environ
        self._parent = parent
        self._command = command
        # The length of the log at the moment when we began to stop the instance; None until then.
        self._stopped_at: int | None = None
        # The timeout after which we have killed an instance that was stopping.
        self._missed_timeout: float | None = None
        self._kind: str | None = None
        self._session: DetachedSession | None = None
        self._preparation: Preparation | None = None
        self._clients: dict[tuple[int, int, bool], Flux] = {}
        self._owner_uri: str | None = None
        self._variables: dict[str, str] | None = None
        self.faults: Faults | None = None
        # Whether earlier tests may have used the instance.
        self.is_reused = False
        self.history = JobHistory(lambda: self.client, lambda: [program.name for program in self.programs])
        self.history.find_sandbox = lambda: self.sandbox
        self.history.watches_scripts = lambda: self.settings.watch_scripts
        self.findings = FindingLog()
        self.programs: list[Program] = []
        self.is_of_fixture = False
        self._host = _host.current()
        # The source of the mark for new programs, if a test or fixture owns them.
        self.started_by: Callable[[], started_by.Mark] | None = None
        self.before_stop: Callable[[], None] = lambda: None
        # Called when the user starts the instance, and when the user stops it while it is running.
        self.after_start: Callable[[], None] = lambda: None
        self.before_orderly_stop: Callable[[], None] = lambda: None

    # -- start and stop

    def begin(self) -> None:
        """Start the instance without waiting for it. Raises InstanceError."""
        if self.output.is_closed:
            # The instance has run before: begin a new log.
            self._reset(InstanceLog())
        inherited = os.environ if self._environ is None else self._environ
        environ = {name: value for name, value in inherited.items() if name not in ("FLUX_URI", SYSTEM_URI)}
        log_out(environ)
        environ.pop(STARTED_BY, None)
        try:
            keep = self.keep or self._durable
            commands = self._command.directory if self._command is not None and self._command.exists() else None
            self._preparation = prepare(
                self.settings, environ, keep=keep, trace=self._trace, parent=self._parent, commands=commands
            )
            spec, output = self._preparation.spec, self.output.fileno()
            report_recovery_risk(spec, self._preparation.environ)
            report_reused_database(spec, self._preparation.environ)
            self._session = DetachedSession(spec, self._preparation.environ, output, lifeline=self._lifeline)
        except (LaunchError, OSError) as error:
            raise self._failure(str(error)) from None
        except BaseException:
            self._end()
            raise

    def wait_rundir(self) -> tuple[int, str]:
        """Wait until a starting instance has a rundir. Return the process id of its front process, and the rundir.

        Raises InstanceError.
        """
        assert self._session is not None
        try:
            return self._session.pid, self._session.wait_rundir(self.settings.timeout)
        except (LaunchError, TimeoutError) as error:
            self._session.kill()
            self._session = None
            raise self._failure(str(error) or "no rundir") from None

    def release(self) -> None:
        """Give up control of the instance, which continues to run."""
        session, self._session = self._session, None
        if session is not None:
            session.release()

    def start(self) -> None:
        """Start the instance, and wait until it is running. Raises InstanceError."""
        if self._session is None:
            self.begin()
        assert self._session is not None
        deadline = time.monotonic() + self.settings.timeout
        try:
            self._wait_for_clients(self._session, deadline)
            made = self.long_rundir if self.settings.rundir is None else self.directory
            if made is not None and self._preparation is not None:
                mark(made, self._session.pid, kept=self.keep)
            if self._session.link_target and self._preparation is not None:
                mark(os.path.dirname(self.rundir), self._session.pid, kept=False)
            self.client.rpc("state-machine.wait").get(max(deadline - time.monotonic(), 0))
            check_restored(self.settings, self.client)
        except (LaunchError, FluxError, OSError) as error:
            reason = str(error)
            if isinstance(error, TimeoutError):
                limit = self.settings.timeout
                reason = f"not running after {limit:g} s; to wait longer, pass timeout={2 * limit or 1:g}"
                reason += f"\n{progress(self.output.text(), self.size)}"
            elif not isinstance(error, LaunchError):
                # The broker is exiting, or has closed our connection. Ask the launcher for the reason.
                reason = _reason_of(self._session, reason)
            elif words := startup_error(self.output.text()):
                reason = f"{words}\n{reason}"
            self._close_connections()
            self._session.kill()
            self._session = None
            raise self._failure(reason) from None
        except BaseException:
            self.kill()
            raise
        self.record_jobs()
        for note in self._preparation.spec.notes if self._preparation is not None else ():
            findings.report(findings.Finding("site-setting", f"cluster: {note}"))

    def record_jobs(self, *, skip_existing: bool = False) -> None:
        """Start a new history of jobs."""
        self.history.begin(self.uri, self.engine(), exclusive=self.can_be_restored)
        if self.engine() is not None:
            self.findings.open(self.uri, exclusive=self.can_be_restored)
        if self.engine() != "embedded":
            with suppress(OSError):
                report_unsupported(self.client)
        if skip_existing:
            self.history.skip_existing(has_own_time=self.settings.clock is not None)
        _host.current().history_started(self)

    def engine(self) -> str | None:
        """The kind of broker, or None if that is unknown."""
        if self._kind is None:
            self._kind = find_engine(self.settings.broker, os.environ, dry_run=True).kind
        return self._kind

    def _wait_for_clients(self, session: DetachedSession, deadline: float) -> None:
        """Wait until rank 0 accepts clients. Raises LaunchError, TimeoutError."""
        if self.settings.personality != "system":
            session.wait_booted(0, deadline - time.monotonic())
            return
        # Retry until rank 0 accepts clients: the brokers of a system instance bootstrap from a file, not with PMI, so
        # the launcher does not know when they have booted.
        while True:
            session.check()
            try:
                if session.rundir is not None:
                    self.client.flush()
                    return
            except OSError:
                if time.monotonic() >= deadline:
                    raise TimeoutError from None
            select.select([session] if session.fileno() >= 0 else [], [], [], _INTERVAL)

    def stop(self) -> None:
        """Shut the instance down in an orderly way. Raises InstanceError if it ends with an error."""
        try:
            self.begin_stop()
        except BaseException:
            # The stop was interrupted. Kill the instance, so that it does not stay behind.
            self.kill()
            raise
        self.finish_stop()

    def begin_stop(self) -> None:
        """Begin an orderly shutdown without waiting for it."""
        self._close_connections()
        if self._session is not None:
            self._stopped_at = self.output.position()
            if self.started_by is None and self.is_running:
                started_by.report_daemons(self.rundir)
            self._session.terminate()

    def await_stop(self) -> int:
        """Wait for the shutdown that :meth:`begin_stop` has begun, and return the session's exit code."""
        assert self._session is not None
        try:
            return self._session.wait(self.settings.timeout)
        except TimeoutError:
            self._missed_timeout = self.settings.timeout
            return self._session.kill()
        except BaseException:
            # The wait was interrupted. Kill the instance, so that it does not stay behind.
            self.kill()
            raise

    def finish_stop(self) -> None:
        """Wait for the shutdown, and remove our files. Raises the same errors as :meth:`stop`."""
        if self._session is None:
            return
        session, code = self._session, self.await_stop()
        self._session = None
        failed = {rank: code for rank, code in self._unexpected(session.exit_codes).items() if code}
        if failed or (code not in (0, _STOPPED_BY_US) and not self._excused()):
            self.keep = self._keeps_errors
            what = _ended(failed, code)
            if (limit := self._missed_timeout) is not None:
                what += (
                    f", because it had not stopped after {limit:g} s; to wait longer, pass timeout={2 * limit or 1:g}"
                )
            raise InstanceError(f"{self._name()} {what}\n{self.log_tail()}{_kept(self._end())}")
        self._end_after_success()

    def kill(self) -> None:
        """Kill the instance immediately, without reporting an error."""
        self._close_connections()
        session, self._session = self._session, None
        if session is not None:
            try:
                if session.poll() is None and session.rundir is not None:
                    started_by.kill_programs(session.rundir, None if self.started_by is None else self.started_by())
            finally:
                session.kill()
        self._end_after_success()

    def _end_after_success(self) -> None:
        preparation = self._preparation
        if self._end() is not None and preparation is not None:
            self._kept.append(preparation)

    def settle_kept(self, *, keep: bool) -> None:
        """Keep or remove the directories that earlier stops have kept, except those of an error."""
        kept, self._kept = self._kept, []
        for preparation in () if keep else kept:
            preparation.finish("", keep=False)
            if self.kept_at == preparation.directory:
                self.kept_at = None

    def renew(self) -> None:
        """Kill the instance and prepare to start a new one."""
        self.kill()
        self.keep = self._keeps_errors
        self._reset(InstanceLog())

    def _reset(self, output: InstanceLog) -> None:
        self.output = output
        self._stopped_at = self._missed_timeout = None
        self.is_reused = False
        self.expected_ends.clear()
        self.has_full_disk = False
        self.killed.clear()
        self.suspended.clear()

    @property
    def can_be_restored(self) -> bool:
        """Whether the plugin may restore state that a test has changed."""
        return True

    def _excused(self) -> set[int]:
        """Ranks whose errors are not reported."""
        return self.expected_ends | ({0} if self.has_full_disk else set())

    def _unexpected(self, exit_codes: Mapping[int, int]) -> dict[int, int]:
        """Drop the exit codes of ranks that were killed on purpose, or that exited because they lost their parent."""
        excused = self._excused()
        first = min(excused, default=self.size)
        return {
            rank: code
            for rank, code in exit_codes.items()
            if rank not in excused and not (code == _LOST_PARENT and rank > first)
        }

    def _end(self) -> str | None:
        """Remove the files of the instance, or keep them and return their directory."""
        if self._preparation is not None:
            self.kept_at = self._preparation.finish(self.output.text() if self.keep else "", keep=self.keep)
            self._preparation = None
        self.output.close()
        return self.kept_at

    def _failure(self, reason: str) -> InstanceError:
        output = self.output.text()
        # The reason may already quote the only line of the log.
        text = recovery_advice(self.settings) + ("" if output.strip() in reason else tail(output))
        return InstanceError(f"{self._name()}: {reason}\n{text}{_kept(self._end())}")

    def _name(self) -> str:
        return f"instance of {self.size} broker" + "s" * (self.size > 1)

    @property
    def is_stopping(self) -> bool:
        """Whether processes of the instance may still run."""
        return self._session is not None and self._session.poll() is None

    @property
    def has_ended(self) -> bool:
        """Whether another process has ended the instance. For single brokers see :meth:`dead_brokers`."""
        return False

    def dead_brokers(self) -> dict[int, int]:
        """Exit codes, by rank, of the brokers that have ended."""
        if self._session is None:
            return {}
        self._session.poll()
        return dict(self._session.exit_codes)

    def failed_brokers(self) -> dict[int, int]:
        """Exit codes, by rank, of the brokers that have ended without being killed on purpose."""
        return self._unexpected(self.dead_brokers())

    def await_killed(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds until all brokers that received SIGKILL have ended."""
        deadline = time.monotonic() + timeout
        if self._session is None:
            return
        for rank in self.killed:
            try:
                self._session.wait_ended(rank, max(deadline - time.monotonic(), 0))
            except TimeoutError:
                return

    def is_leader_alive(self) -> bool:
        """Whether rank 0 is running. If it is about to exit, as after `flux shutdown`, wait for that."""
        if self._session is None or not self.is_stopping:
            return False
        self.await_killed(_END_LIMIT)
        try:
            if not self.is_suspended:
                with connect(self.uri, _END_LIMIT, as_owner=True) as flux:
                    flux.rpc("attr.get", {"name": "size"}).get(_END_LIMIT)
        except (OSError, InstanceError):
            with suppress(TimeoutError):
                self._session.wait_ended(0, _END_LIMIT)
        return 0 not in self.dead_brokers()

    # -- properties

    @property
    def fixture_host(self) -> _host.Host:
        """The session whose fixture holds the instance, even inside another session. Otherwise it does nothing."""
        return self._host if self.is_of_fixture else _host.NO_HOST

    @property
    def pid(self) -> int | None:
        """The ancestor of all processes of the instance; None unless this process has started it and must stop it."""
        return None if self._session is None else self._session.pid

    @property
    def directory(self) -> str | None:
        """The directory that was created for the instance and may be kept; None if there is none."""
        return self._preparation.directory if self._preparation is not None else None

    @property
    def statedir(self) -> str | None:
        """The directory with the instance's state; None if the state is lost when rank 0 ends."""
        settings = self._preparation.spec.setattrs if self._preparation is not None else ()
        named = [setting.partition("=")[2] for setting in settings if setting.startswith("statedir=")]
        return named[-1] if named else None

    @property
    def is_running(self) -> bool:
        """Whether the instance has been started and not stopped."""
        return self._session is not None and self._session.rundir is not None

    @property
    def is_suspended(self) -> bool:
        """Whether rank 0 is known to be suspended (SIGSTOP). Requests to it would only time out."""
        try:
            return self.brokers[0].is_suspended
        except (OSError, InstanceError):
            return False

    @property
    def rundir(self) -> str:
        """The directory of the instance's sockets, as URIs name it. This is a link if the path is too long."""
        if self._session is None or self._session.rundir is None:
            raise InstanceError("the instance is not running")
        return self._session.rundir

    @property
    def long_rundir(self) -> str:
        """The same directory, as the user knows it."""
        return (self._session and self._session.link_target) or link_target(self.rundir) or self.rundir

    @property
    def sandbox(self) -> Sandbox | None:
        """The sandbox of the running instance; None if the settings ask for none."""
        if not self.settings.sandbox:
            return None
        from pytest_flux.sandbox.view import Sandbox, directory_in

        return Sandbox(directory_in(self.rundir))

    @property
    def uri(self) -> str:
        """The FLUX_URI of this instance: the address at which rank 0 accepts clients."""
        return f"local://{self.rundir}/local-0"

    @property
    def brokers(self) -> Sequence[BrokerHandle]:
        """The brokers, by rank: to kill, stop, start and inspect."""
        return Brokers([BrokerHandle(self, rank) for rank in range(self.size)])

    @property
    def log(self) -> LogText:
        """The output of brokers and launcher so far."""
        return LogText(self.output.text())

    def log_since(self, position: int, started: float) -> str:
        """The output since ``position``. If we have stopped the instance, messages of a normal shutdown are left out.

        Only AttachedLifecycle uses ``started``.
        """
        if self._stopped_at is None:
            return self.output.text(position)
        # Filter only the messages since we began to stop the instance. An earlier SIGTERM in the log came from a
        # test.
        return self.output.text(position, self._stopped_at) + without_shutdown(self.output.text(self._stopped_at))

    def log_tail(self) -> str:
        """The last lines of each rank, and of the launcher."""
        return tail(self.log)

    # -- connections

    def patience(self, timeout: Timeout | None) -> float:
        """The time to wait, in seconds: ``timeout`` if given, else that of the settings."""
        return self.settings.timeout if timeout is None else to_seconds(timeout)

    @property
    def client(self) -> Flux:
        """The owner's connection to rank 0, created on first use. Each thread and each forked process has its own."""
        return self._connection(as_owner=True)

    @property
    def user_client(self) -> Flux:
        """Like :attr:`client`, with the rights of the tested code."""
        return self._connection(as_owner=self.owner_uri == self.uri)

    @property
    def owner_uri(self) -> str:
        """The URI at which programs have the owner's rights."""
        if self._owner_uri is None:
            self._owner_uri = find_owner_uri(self.uri)
        return self._owner_uri

    def _connection(self, *, as_owner: bool) -> Flux:
        key = (os.getpid(), threading.get_ident(), as_owner)
        if key in self._clients and self._clients[key].interrupted:
            self._clients.pop(key).close()
        if key not in self._clients:
            waiting.add_rundir(os.path.dirname(self.uri.removeprefix("local://")))
            self._clients[key] = connect(self.uri, self.settings.timeout, as_owner=as_owner)
        client = self._clients[key]
        # Update the time limit: tests that share an instance may have different ones.
        client.timeout = self.settings.timeout
        return client

    @property
    def fault_history(self) -> History:
        """The faults that have happened since :meth:`forget_faults` was called."""
        return [] if self.faults is None else self.faults.history

    def forget_faults(self, *, repair: bool = False) -> None:
        """Cause no more faults. With ``repair``, end the faults that still have an effect, such as drained nodes."""
        self.is_reused = self.is_reused or repair
        faults, self.faults = self.faults, None
        if faults is not None:
            faults.close()
            if repair:
                faults.end()

    def close_connection(self) -> None:
        """Close the connections of this thread. The next use creates a new one."""
        for as_owner in (True, False):
            client = self._clients.pop((os.getpid(), threading.get_ident(), as_owner), None)
            if client is not None:
                client.close()

    def _close_connections(self) -> None:
        self.before_stop()
        self.release_command()
        self._variables = self._kind = self._owner_uri = None
        self.forget_faults()
        self.findings.close()
        self.history.close()
        while self.programs:
            self.programs.pop().close()
        while self._clients:
            self._clients.popitem()[1].close()

    def update_command(self) -> None:
        """Tell the run's `flux` command that this process has entered or left the instance."""
        if self._command is not None:
            self._command.update_link()

    def release_command(self) -> None:
        """Stop being the current instance of the run's `flux` command, until the next program or job starts."""
        if self._command is not None and self.is_running:
            self._command.forget(self.uri)

    def job_environ(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return ``environ`` with the variables that jobs need for stand-in programs and nested instances."""
        if self._command is not None and self.settings.role == "guest":
            self._command.serve(self.uri)
        result = dict(environ)
        if result.get(SYSTEM_URI) != self.uri:
            log_out(result)
        if self.settings.scheduler or (self._preparation is not None and self._preparation.spec.scheduler):
            from pytest_flux.launcher.scheduler import SCHEDULER_VARIABLES

            inside = self.variables()
            result.update({name: inside[name] for name in SCHEDULER_VARIABLES if name in inside})
        result[STARTED_BY] = str(os.getpid()) if self.started_by is None else self.started_by().value
        if self.engine() != "embedded":
            from pytest_flux.client.environment import complete_for_real_brokers

            complete_for_real_brokers(result, self.variables())
        self.history.add_to(result)
        for program in self.programs:
            program.add_to(result)
        return result

    def variables(self) -> dict[str, str]:
        """The environment variables that the instance sets for programs that run inside it."""
        from pytest_flux.client.environment import ask_environment

        if self._variables is None:
            self._variables = ask_environment(self.client, self.settings.timeout)
        return self._variables


def _reason_of(session: DetachedSession, otherwise: str) -> str:
    """Why a session ended while it was starting; ``otherwise`` if it does not end soon."""
    try:
        session.wait(_END_LIMIT)
        session.check()
    except TimeoutError:
        return otherwise
    except LaunchError as error:
        return str(error)
    return otherwise


def _kept(directory: str | None) -> str:
    """The last lines of an error's text: where state and log are, if they were kept."""
    return f"\n--- kept ---\n{directory}" if directory else ""


def _ended(failed: dict[int, int], code: int) -> str:
    ranks = ", ".join(f"rank {rank} with exit code {failed[rank]}" for rank in sorted(failed))
    return f"ended: {ranks}" if failed else f"ended with exit code {code}"

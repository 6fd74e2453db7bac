"""One run of an instance's brokers, from a start to the next stop.

Each start creates a new BrokerRun, so nothing that was true of one run can be mistaken for the next. A run stays
readable after its stop. It knows nothing about tests, stand-ins or faults.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client.control_connection import connect, find_owner_uri
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.instance.broker_ends import BrokerEnds
from pytest_flux.instance.connections import Connections
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.log import InstanceLog, LogText, progress, startup_error, without_shutdown
from pytest_flux.instance.other_releases import report_recovery_risk, report_reused_database
from pytest_flux.instance.recovery import check_restored, report_damage
from pytest_flux.instance.rundir_owner import record_owner
from pytest_flux.launcher.broker_options import parse_attributes
from pytest_flux.launcher.detached import DetachedSession
from pytest_flux.launcher.directories.rundir import link_target
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.current_process import is_readable
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.preparation import Preparation
    from pytest_flux.instance.settings import Settings
    from pytest_flux.sandbox.view import Sandbox

_STOPPED_BY_US = 128 + 15
# The interval, in seconds, between attempts to connect to a broker that does not report when it accepts clients.
_INTERVAL = 0.01
# The time, in seconds, within which a broker that no longer answers must exit.
_END_LIMIT = 5.0
# The interval, in seconds, between requests to a rank 0 that is either starting or exiting.
_RECHECK = 0.5


class BrokerRun:
    """The processes, files and connections of one run. The brokers write to ``output``.

    ``get_settings`` returns the present settings, because tests that share an instance may differ in their timeouts.
    """

    def __init__(self, get_settings: Callable[[], Settings], output: InstanceLog) -> None:
        self._get_settings = get_settings
        self.output = output
        self.size = get_settings().size
        self.ends = BrokerEnds()
        self.connections = Connections()
        self.preparation: Preparation | None = None
        # Whether the start has succeeded, and whether the run has ended and given up its files.
        self.has_started = self.is_over = False
        # Whether earlier tests may have used this run.
        self.is_reused = False
        self._session: DetachedSession | None = None
        self._former_connections: list[Connections] = []
        self._kind: str | None = None
        self._owner_uri: str | None = None
        self._variables: dict[str, str] | None = None
        # The length of the log at the moment when we began to stop the brokers; None until then.
        self._stopped_at: int | None = None
        # What we know about the reasons for an error of the stop.
        self._causes: list[str] = []

    @property
    def timeout(self) -> float:
        """The timeout of the settings, in seconds."""
        return self._get_settings().timeout

    # -- starting

    def launch(self, preparation: Preparation, lifeline: int | None) -> None:
        """Start the brokers without waiting for them. Raises LaunchError and OSError."""
        self.preparation = preparation
        spec, environ = preparation.spec, preparation.environ
        report_recovery_risk(spec, environ)
        report_reused_database(spec, environ)
        report_damage(spec)
        self._session = DetachedSession(spec, environ, self.output.fileno(), lifeline=lifeline)

    def wait_rundir(self) -> tuple[int, str]:
        """Wait for the rundir, and return it after the front's process id. Raises LaunchError, TimeoutError."""
        assert self._session is not None
        return self._session.pid, self._session.wait_rundir(self.timeout)

    def wait_running(self, *, keep: bool, on_boot: Callable[[], None]) -> None:
        """Wait until the instance is running. Raises LaunchError with the reason.

        ``on_boot`` is called as soon as rank 0 accepts clients. ``keep`` says that the directory will be kept.
        """
        session, deadline = self._session, time.monotonic() + self.timeout
        assert session is not None
        try:
            self._wait_for_clients(session, deadline)
            self._mark_directories(session, keep=keep)
            on_boot()
            self.client.rpc("state-machine.wait").get(max(deadline - time.monotonic(), 0))
            check_restored(self._get_settings(), self.client)
            # Ask now, because rank 0 may not answer after a kill. Two brokers have only one possible tree.
            if self.size > 2:
                with suppress(FluxError):
                    self.ends.set_topology(self.client.rpc("overlay.topology", {"rank": 0}, nodeid=0).get())
        except (LaunchError, FluxError, OSError) as error:
            raise LaunchError(self._explain(error, session)) from None

    def _wait_for_clients(self, session: DetachedSession, deadline: float) -> None:
        """Wait until rank 0 accepts clients. Raises LaunchError, TimeoutError."""
        if self._get_settings().personality != "system":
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
            if session.fileno() >= 0:
                is_readable(session.fileno(), _INTERVAL)
            else:
                time.sleep(_INTERVAL)

    def _mark_directories(self, session: DetachedSession, *, keep: bool) -> None:
        made = self.long_rundir if self._get_settings().rundir is None else self.directory
        if made is not None:
            record_owner(made, session.pid, kept=keep)
        if session.link_target:
            record_owner(os.path.dirname(self.rundir), session.pid, kept=False)

    def _explain(self, error: Exception, session: DetachedSession) -> str:
        """Why the instance has not started."""
        if isinstance(error, TimeoutError):
            return f"not running after {_missed(self.timeout)}\n{progress(self.output.text(), self.size)}"
        if isinstance(error, LaunchError):
            words = startup_error(self.output.text())
            return f"{words}\n{error}" if words else str(error)
        # The broker is exiting, or has closed our connection. Ask the launcher for the reason.
        try:
            with suppress(TimeoutError):
                session.wait(_END_LIMIT)
            session.check()
        except LaunchError as reason:
            return str(reason)
        return str(error)

    # -- stopping

    def begin_stop(self, *, is_patient: bool) -> None:
        """Begin an orderly shutdown. If it ``is_patient``, ``exit_timeout`` does not apply to healthy brokers."""
        if self._session is None:
            return
        self._stopped_at = self.output.position()
        dead = self.dead_brokers()
        if self.is_running and 0 not in dead and not os.path.isdir(self.long_rundir):
            self._causes.append(f"its run directory {self.long_rundir} had been deleted")
        is_healthy = self.ends.is_healthy(dead)
        self.ends.note_stop(dead)
        self._session.terminate(has_deadline=is_patient and is_healthy and math.isfinite(self.timeout))

    def await_stop(self) -> int:
        """Wait for the shutdown, and kill the brokers after the timeout. Return the session's exit code."""
        assert self._session is not None
        try:
            return self._session.wait(self.timeout)
        except TimeoutError:
            self._causes.append(f"it had not stopped after {_missed(self.timeout)}")
            return self._session.kill()

    def judge_stop(self, code: int) -> str:
        """Give up a session that has exited with ``code``. Return a description of its error, if any."""
        # During the start, our SIGTERM may reach a broker that has no handler for it yet.
        normal = (0,) if self.has_started else (0, _STOPPED_BY_US)
        failed = {rank: code for rank, code in self.failed_brokers().items() if code not in normal}
        self._session = None
        if failed:
            problem = "ended: " + ", ".join(f"rank {rank} with exit code {failed[rank]}" for rank in sorted(failed))
        elif code not in (0, _STOPPED_BY_US) and not self.ends.is_disturbed:
            problem = f"ended with exit code {code}"
        else:
            return ""
        if self._causes:
            problem += f", because {' and '.join(dict.fromkeys(self._causes))}"
        return problem

    def kill(self) -> None:
        """Kill all processes immediately."""
        session, self._session = self._session, None
        if session is not None:
            session.kill()

    def release(self) -> None:
        """Give up control of the brokers, which continue to run."""
        session, self._session = self._session, None
        if session is not None:
            session.release()

    def close(self, *, keep: bool) -> str | None:
        """Close the log, and remove the files. With ``keep``, return their directory instead."""
        kept = None
        if self.preparation is not None and not self.is_over:
            kept = self.preparation.finish(self.output.text() if keep else "", keep=keep)
        self.is_over = True
        self.output.close()
        return kept

    # -- processes

    @property
    def pid(self) -> int | None:
        """The ancestor of all processes of the instance; None unless this process has started it and must stop it."""
        return None if self._session is None else self._session.pid

    @property
    def is_running(self) -> bool:
        """Whether the brokers have been started and not stopped."""
        return self._session is not None and self._session.rundir is not None

    @property
    def is_in_service(self) -> bool:
        """Whether the brokers are running and their stop has not begun. Nothing would close a later connection."""
        return self.is_running and self._stopped_at is None

    @property
    def is_stopping(self) -> bool:
        """Whether processes of the instance may still run."""
        return self._session is not None and self._session.poll() is None

    def engine(self) -> str | None:
        """The kind of broker, or None if that is unknown."""
        if self._kind is None:
            environ = outside_blocks() if self.preparation is None else self.preparation.environ
            self._kind = find_engine(self._get_settings().broker, environ, dry_run=True).kind
        return self._kind

    def dead_brokers(self) -> dict[int, int]:
        """Exit codes, by rank, of the brokers that have ended. After the stop, which has judged them, it is empty."""
        if self._session is None:
            return {}
        self._session.poll()
        return dict(self._session.exit_codes)

    def failed_brokers(self) -> dict[int, int]:
        """Exit codes, by rank, of the brokers that have ended without being killed on purpose."""
        return self.ends.unexpected(self.dead_brokers())

    def await_killed(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds until all brokers that received SIGKILL have ended."""
        deadline = time.monotonic() + timeout
        if self._session is not None:
            with suppress(TimeoutError):
                for rank in list(self.ends.killed):
                    self._session.wait_ended(rank, max(deadline - time.monotonic(), 0))

    def await_leader_exit(self) -> None:
        """If rank 0 no longer answers because it is about to exit, as after `flux shutdown`, wait for that."""
        assert self._session is not None
        try:
            with connect(self.uri, _END_LIMIT, as_owner=True) as flux:
                flux.rpc("attr.get", {"name": "size"}).get(_END_LIMIT)
        except OSError, InstanceError:
            with suppress(TimeoutError):
                self._session.wait_ended(0, _END_LIMIT)

    def has_lost_leader(self) -> bool:
        """Whether rank 0 has exited between our start and our stop. If it is shutting down, wait for its exit."""
        if self._session is None or not self.has_started:
            return False
        deadline = time.monotonic() + self.timeout
        # Ask repeatedly, because a restarted rank 0 that is still booting refuses clients too.
        while 0 not in self.dead_brokers():
            if 0 in self.ends.suspended or time.monotonic() > deadline or not self._may_be_leaving():
                return False
            # Do not stop the run yet: a signal would abort the scripts that save the state.
            with suppress(TimeoutError):
                self._session.wait_ended(0, _RECHECK)
                break
        return True

    def _may_be_leaving(self) -> bool:
        if 0 in self.ends.exiting:
            return True
        try:
            # This request fails once the shutdown has begun.
            self.client.rpc("state-machine.wait").get()
        except OSError as error:
            return not isinstance(error, TimeoutError)
        return False

    @property
    def leader_restarts(self) -> int:
        """How often rank 0 has been restarted by itself during this run."""
        return len(self._former_connections)

    def note_restart(self, rank: int) -> None:
        """Forget the former process of a rank."""
        self.ends.note_restart(rank, self.size)
        if rank == 0:
            # Other threads may still be using the dead connections, so close them only with the run.
            self._former_connections.append(self.connections)
            self.connections = Connections()

    # -- files

    @property
    def directory(self) -> str | None:
        """The directory that was created for the instance and may be kept; None if there is none."""
        return None if self.preparation is None or self.is_over else self.preparation.directory

    @property
    def statedir(self) -> str | None:
        """The directory with the instance's state; None if the state is lost when rank 0 ends, or has been lost."""
        if self.preparation is None:
            return None
        path = parse_attributes(self.preparation.spec.setattrs).get("statedir")
        if path is not None and self.is_over and not os.path.isdir(path):
            return None
        return path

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
        if not self._get_settings().sandbox:
            return None
        from pytest_flux.sandbox.view import Sandbox, directory_in

        return Sandbox(directory_in(self.rundir))

    @property
    def log(self) -> LogText:
        """The output of brokers and launcher so far."""
        return LogText(self.output.text())

    def log_since(self, position: int, started: float) -> str:
        """The output since ``position``. If we have stopped the instance, messages of a normal shutdown are left out.

        Only AttachedRun uses ``started``.
        """
        if self._stopped_at is None:
            return self.output.text(position)
        # Filter only the messages since we began to stop the instance. An earlier SIGTERM in the log came from a
        # test.
        return self.output.text(position, self._stopped_at) + without_shutdown(self.output.text(self._stopped_at))

    # -- connections

    @property
    def uri(self) -> str:
        """The FLUX_URI of this instance: the address at which rank 0 accepts clients."""
        return f"local://{self.rundir}/local-0"

    @property
    def owner_uri(self) -> str:
        """The URI at which programs have the owner's rights."""
        uri = self.uri
        if self._owner_uri is None:
            self._owner_uri = find_owner_uri(uri)
        return self._owner_uri

    @property
    def client(self) -> Flux:
        """The owner's connection to rank 0."""
        return self.connections.get(self.uri, self.timeout, as_owner=True)

    @property
    def user_client(self) -> Flux:
        """Like :attr:`client`, with the rights of the tested code."""
        return self.connections.get(self.uri, self.timeout, as_owner=self.owner_uri == self.uri)

    def variables(self) -> dict[str, str]:
        """The environment variables that the instance sets for programs that run inside it."""
        from pytest_flux.client.environment import ask_environment

        if self._variables is None or self.is_over:
            is_embedded = self.pid is not None and self.engine() == "embedded"
            self._variables = ask_environment(self.client, self.timeout, is_embedded=is_embedded)
        return self._variables

    def highest_jobid(self) -> float:
        """The highest job id in the state of the instance; infinite if there is no job manager to tell."""
        if self._get_settings().personality not in ("minimal", "kvs"):
            with suppress(OSError):
                return int(self.client.rpc("job-manager.getinfo", nodeid=0).get()["max_jobid"])
        return math.inf

    def disconnect(self) -> None:
        """Close the connections of all threads."""
        for connections in (*self._former_connections, self.connections):
            connections.close()


def _missed(timeout: float) -> str:
    return f"{timeout:g} s; to wait longer, pass timeout={2 * timeout or 1:g}"

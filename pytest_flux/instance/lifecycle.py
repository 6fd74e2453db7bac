"""The order in which an instance starts and stops, and the owners of its state.

Users hold a FluxInstance, which owns a Lifecycle. The plugin works with the Lifecycle directly, because it needs
finer steps than users do: it starts and stops instances in the background, and reuses them for several tests.

A test can span several runs of the brokers, and a run several tests. So each lifetime has an object of its own, which
is replaced instead of reset:

* ``run``: the processes, files and connections, from a start to the next stop.
* ``injected``: the stand-ins and faults. A stop only pauses those of a fixture's instance.
* ``history``: the jobs and rejections of one test in one run.
* ``epoch``: the identity of jobs, which lasts as long as the saved state has them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING

from pytest_flux import _host, findings
from pytest_flux.client.timeouts import to_seconds
from pytest_flux.environment import child_environment, machine_tmpdirs
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.environment.login_node import SYSTEM_URI, log_out
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.environment.stand_ins import shell_list
from pytest_flux.findings.log import FindingLog
from pytest_flux.instance import leftover_programs, peers, restart
from pytest_flux.instance.broker_run import BrokerRun
from pytest_flux.instance.brokers import BrokerHandle, Brokers
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.file_protection import FileProtection
from pytest_flux.instance.history.epochs import Epoch
from pytest_flux.instance.job_history import History
from pytest_flux.instance.log import InstanceLog, tail
from pytest_flux.instance.other_releases import report_release
from pytest_flux.instance.preparation import Preparation, prepare
from pytest_flux.instance.programs.offering import add_programs
from pytest_flux.instance.recovery import recovery_advice
from pytest_flux.instance.settings import Settings
from pytest_flux.instance.stand_ins_and_faults import StandInsAndFaults
from pytest_flux.launcher.recovery.saved_state import is_restart
from pytest_flux.launcher.scheduler import SCHEDULER_VARIABLES
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.fluid import wants_ascii, write_ascii
from pytest_flux.protocol.site_model import delays_in
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.instance.fault_injection.known_jobs import Selection
    from pytest_flux.instance.run_command import RunCommand

# The time, in seconds, within which a broker must exit after SIGKILL.
_KILL_LIMIT = 5.0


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
        # Write job ids as `flux jobs` does in this locale.
        write_ascii(wants_ascii(os.environ))
        self.settings = settings
        self.keep = self._keeps_errors = keep
        self.kept_at: str | None = None
        # The launches that have ended without an error, and whose directories were kept.
        self._kept: list[Preparation] = []
        self._durable = durable
        self._trace = trace
        self._lifeline = lifeline
        self._environ = environ
        self._parent = parent
        self._command = command
        self._host = _host.current()
        self.is_of_fixture = False
        self.findings = FindingLog()
        # The real time at which a block of environ() last ended, for the report of a failed test.
        self.environ_left_at = 0.0

        self.run = self._make_run(output or InstanceLog())
        self.injected = StandInsAndFaults()
        self._highest_saved: float = 0
        self.history = self._make_history()
        self.epoch = Epoch()
        self.file_protection = FileProtection()
        # The generator id in the job ids of embedded brokers, and whether it must stay 0 beside other instances.
        self.generator = 0
        self.keeps_job_ids = False
        self._has_run = False
        self._is_restart = False
        # What an orderly stop of this run must do first, if the instance saves its state.
        self.before_saving: list[Callable[[], None]] = []

        # The source of the mark for new programs, if a test or fixture owns them.
        self.started_by: Callable[[], leftover_programs.Mark] | None = None
        # If others use the instance too: names for the running test or fixture, and for all that have not ended.
        self.owners: Callable[[], list[str]] = list
        # The jobs that faults may select by name or number; None for all.
        self.selection: Selection | None = None

    def _make_run(self, output: InstanceLog) -> BrokerRun:
        return BrokerRun(lambda: self.settings, output)

    def _make_history(self) -> History:
        return History(
            lambda: self.client,
            list_stand_ins=lambda: [program.name for program in peers.stand_ins_for(self)],
            late_stand_ins=self._late_stand_ins,
            find_sandbox=lambda: self.run.sandbox,
            watches_scripts=lambda: self.settings.watch_scripts,
            highest_saved=self._highest_saved,
            leader_restarts=self.run.leader_restarts,
        )

    def _late_stand_ins(self, jobid: int) -> list[str]:
        """The names and paths that had no stand-in yet when a job was submitted."""
        return [
            name
            for name, program in self.injected.oldest_programs().items()
            if jobid in program._created.earlier_jobs
        ]

    # -- starting

    def begin(self) -> None:
        """Start a new run without waiting for it. Raises InstanceError."""
        self.run = self._make_run(InstanceLog() if self.run.output.is_closed else self.run.output)
        self.before_saving = []
        try:
            preparation = self._prepare()
            self._is_restart = is_restart(preparation.spec)
            self.run.launch(preparation, self._lifeline)
        except (LaunchError, OSError) as error:
            raise self._failure(str(error)) from None
        except BaseException:
            self._end()
            raise

    def _prepare(self) -> Preparation:
        environ = outside_blocks(self._environ)
        keep = self.keep or self._durable
        commands = self._command.directory if self._command is not None and self._command.exists() else None
        return prepare(self.settings, environ, keep=keep, trace=self._trace, parent=self._parent, commands=commands)

    def wait_rundir(self) -> tuple[int, str]:
        """Wait until a starting instance has a rundir. Return the process id of its front process, and the rundir.

        Raises InstanceError.
        """
        try:
            return self.run.wait_rundir()
        except (LaunchError, TimeoutError) as error:
            raise self._failure(str(error) or "no rundir") from None

    def start(self) -> None:
        """Start the instance unless it is running, and wait until it is. Raises InstanceError."""
        if self.pid is None:
            self.begin()
        try:
            self.run.wait_running(keep=self.keep, on_boot=self.injected.resume_programs)
            if not self.run.has_started:
                if self._is_restart:
                    restart.settle(self.run, keeps_faults=self.injected.faults is not None)
                self._begin_epoch()
        except LaunchError as error:
            self._disconnect()
            raise self._failure(str(error)) from None
        except BaseException:
            self.kill()
            raise
        self._enter_run(self.epoch.floor)
        assert self.run.preparation is not None
        for note in self.run.preparation.spec.notes:
            findings.report(findings.Finding("site-setting", f"cluster: {note}"))
        for note in self.run.preparation.spec.count_notes:
            findings.report(findings.Finding("site-count", f"cluster: {note}"))
        if self.engine() == "system" and (delays := delays_in(self.run.preparation.spec.conf)):
            fact = f"real brokers ignore {', '.join(delays)} in [pytest-flux]"
            findings.report(findings.Finding("site-setting", fact, 'use broker="embedded"'))

    def _begin_epoch(self) -> None:
        # Most first runs need no request, because no job is older than they are.
        highest = self.run.highest_jobid() if self._has_run or self._has_saved_state() else 0
        # The id is infinite without a job manager. If the test loads one, the times tell saved jobs from new ones.
        self._highest_saved = highest if math.isfinite(highest) else 0
        if self._has_run:
            self.epoch = Epoch(highest, self.epoch)
            self.injected.note_restart(highest)
        self._has_run = True

    def _has_saved_state(self) -> bool:
        settings = self.settings
        return bool(settings.recovery or settings.statedir or settings.attrs.keys() & {"statedir", "content.restore"})

    def _enter_run(self, highest_jobid: float | None) -> None:
        """Begin the records of a run that has just started. If it was running already, keep them.

        ``highest_jobid`` is that of the state in which new brokers have started; None if we have only connected.
        """
        if self.run.has_started:
            # A plugin may have been registered since the start.
            _host.current().history_started(self)
            return
        self.run.has_started = True
        self.record_jobs(skip_existing=highest_jobid is None)
        self.injected.resume_faults(highest_jobid)

    def record_jobs(self, *, skip_existing: bool = False) -> None:
        """Start a new history of jobs. It keeps the records of the jobs of wide fixtures."""
        earlier, history = self.history, self._make_history()
        history.take_records(earlier, self.fixture_host.jobs_of_fixtures(self))
        self.history = history
        earlier.close()
        self.history.begin(self.uri, self.engine(), exclusive=self.can_be_restored, earlier=earlier)
        if self.engine() is not None:
            self.findings.open(self.uri, exclusive=self.can_be_restored)
        report_release(self.run)
        if skip_existing:
            self.history.skip_existing(has_own_time=self.settings.clock is not None)
            self.file_protection = FileProtection()
        self.file_protection.record(self.run)
        _host.current().history_started(self)

    # -- stopping

    def stop(self, *, is_patient: bool = False) -> None:
        """Shut the instance down in an orderly way. Raises InstanceError if it ends with an error.

        If the stop ``is_patient``, only ``timeout`` limits it, and not ``exit_timeout``.
        """
        try:
            self._begin_stop(is_patient=is_patient)
        except BaseException:
            # The stop was interrupted. Kill the instance, so that it does not stay behind.
            self.kill()
            raise
        self.finish_stop()

    def begin_stop(self) -> None:
        """Begin an orderly shutdown without waiting for it."""
        self._begin_stop(is_patient=False)

    def _begin_stop(self, *, is_patient: bool) -> None:
        self._disconnect()
        actions, self.before_saving = self.before_saving, []
        if actions and self.pid is not None and self.may_respond:
            restart.prepare_saving(self.run, actions)
        if self.started_by is None and self.pid is not None and self.is_running:
            leftover_programs.report_daemons(self.rundir)
        self.run.begin_stop(is_patient=is_patient)

    def await_stop(self) -> int:
        """Wait for the shutdown that :meth:`begin_stop` has begun, and return the session's exit code."""
        try:
            return self.run.await_stop()
        except BaseException:
            # The wait was interrupted. Kill the instance, so that it does not stay behind.
            self.kill()
            raise

    def finish_stop(self) -> None:
        """Wait for the shutdown, and remove our files. Raises the same errors as :meth:`stop`."""
        if self.pid is None:
            return
        if problem := self.run.judge_stop(self.await_stop()):
            self.keep = self.keep or self._keeps_errors
            raise InstanceError(f"{self._name()} {problem}\n{tail(self.run.log)}{_kept(self._end())}")
        self._end_after_success()

    def kill(self) -> None:
        """Kill the instance immediately, without reporting an error."""
        self._disconnect()
        try:
            if self.run.is_stopping and self.is_running:
                leftover_programs.kill_programs(self.rundir)
        finally:
            self.run.kill()
        self._end_after_success()

    def renew(self) -> None:
        """Kill the instance, and prepare to start one that replaces it."""
        self.end_faults()
        self.injected.retire_faults()
        self.kill()
        self.keep = self._keeps_errors
        self.file_protection = FileProtection()

    def begin_teardown(self) -> None:
        """Begin the stop at the end of a fixture. It has ``timeout``, however short ``exit_timeout`` is."""
        try:
            self.end_use()
        finally:
            self._begin_stop(is_patient=True)

    def end_use(self) -> None:
        """End the stand-ins and faults, because the instance's fixture gives it up."""
        self.host.before_disconnect(self)
        self.end_faults()
        injected, self.injected = self.injected, StandInsAndFaults()
        injected.end()

    def end_faults(self, *, of_fixtures: bool = True) -> None:
        """End the faults and conditions of an instance that will not be restored. Their effects end with it."""
        self.injected.retire_faults()

    def forget_faults(self, *, repair: bool = False) -> None:
        """Cause no more faults. With ``repair``, also end those that still have an effect, for the next test."""
        self.run.is_reused |= repair
        self.injected.forget_faults(repair=repair)

    def _disconnect(self) -> None:
        """Let go of everything that needs the brokers."""
        if self.is_of_fixture:
            self.host.before_disconnect(self)
            self.injected.pause()
        else:
            self.end_use()
        self.release_command()
        self.findings.close()
        self.history.close()
        self.run.disconnect()

    def _end(self) -> str | None:
        """Remove the files of the instance, or keep them and return their directory."""
        if not self.run.is_over:
            kept = self.run.close(keep=self.keep)
            if self.run.preparation is not None:
                self.kept_at = kept
        return self.kept_at

    def _end_after_success(self) -> None:
        preparation = None if self.run.is_over else self.run.preparation
        if self._end() is not None and preparation is not None:
            self._kept.append(preparation)

    def settle_kept(self, *, keep: bool) -> None:
        """Keep or remove the directories that earlier stops have kept, except those of an error."""
        kept, self._kept = self._kept, []
        if keep:
            return
        for preparation in kept:
            preparation.finish("", keep=False)
            if self.kept_at == preparation.directory:
                self.kept_at = None

    def _failure(self, reason: str) -> InstanceError:
        """Clean up after a failed start, and return its error."""
        self.run.kill()
        text, output = recovery_advice(self.settings), self.run.output.text()
        # The reason may already quote the only line of the log.
        if output.strip() not in reason:
            text += tail(output)
        return InstanceError(f"{self._name()}: {reason}\n{text}{_kept(self._end())}")

    def _name(self) -> str:
        return "instance of 1 broker" if self.run.size == 1 else f"instance of {self.run.size} brokers"

    # -- the kind of instance

    @property
    def can_be_restored(self) -> bool:
        """Whether the plugin may restore state that a test has changed."""
        return True

    @property
    def has_ended(self) -> bool:
        """Whether another process has ended the instance. For single brokers, see ``run.dead_brokers``."""
        return False

    @property
    def host(self) -> _host.Host:
        """The session whose fixture holds the instance, or else the innermost session."""
        return self._host if self.is_of_fixture else _host.current()

    @property
    def fixture_host(self) -> _host.Host:
        """The session whose fixture holds the instance, even inside another session. Otherwise it does nothing."""
        return self._host if self.is_of_fixture else _host.NO_HOST

    # -- the present run

    @property
    def pid(self) -> int | None:
        """The front process, if this process has started the instance and must stop it; otherwise None."""
        return self.run.pid

    @property
    def is_running(self) -> bool:
        """Whether the brokers have been started and not stopped."""
        return self.run.is_running

    @property
    def rundir(self) -> str:
        """The directory of the instance's sockets."""
        return self.run.rundir

    @property
    def uri(self) -> str:
        """The FLUX_URI of the instance."""
        return self.run.uri

    @property
    def client(self) -> Flux:
        """The owner's connection to rank 0."""
        return self.run.client

    def engine(self) -> str | None:
        """The kind of broker, or None if that is unknown."""
        return self.run.engine()

    def close_connection(self) -> None:
        """Close the connections of this thread. The next use creates a new one."""
        self.run.connections.close_own()

    def timeout_or_default(self, timeout: Timeout | None) -> float:
        """The time to wait, in seconds: ``timeout`` if given, else that of the settings."""
        return self.settings.timeout if timeout is None else to_seconds(timeout)

    @property
    def brokers(self) -> Sequence[BrokerHandle]:
        """The brokers, by rank: to kill, stop, start and inspect. The handles follow restarts."""
        return Brokers([BrokerHandle(self, rank) for rank in range(self.run.size)])

    @property
    def is_suspended(self) -> bool:
        """Whether rank 0 is known to be suspended (SIGSTOP). Requests to it would only time out."""
        try:
            return self.brokers[0].is_suspended
        except OSError, InstanceError:
            return False

    @property
    def may_respond(self) -> bool:
        """Whether a request is worth sending: rank 0 is not known to have exited, or to be stopping or suspended."""
        return self.run.is_in_service and 0 not in self.run.dead_brokers() and not self.is_suspended

    def is_leader_alive(self) -> bool:
        """Whether rank 0 is running. If it is about to exit, as after `flux shutdown`, wait for that."""
        if not self.run.is_stopping:
            return False
        self.run.await_killed(_KILL_LIMIT)
        if not self.is_suspended:
            self.run.await_leader_exit()
        return 0 not in self.run.dead_brokers()

    # -- the environment of programs

    def enter_block(self, add_variables: Callable[[Mapping[str, str]], dict[str, str]]) -> ExitStack:
        """Let a script's plain commands reach the instance until the result is closed. In tests, the plugin does."""
        return ExitStack()

    def enter_until_stop(self) -> None:
        """Like :meth:`enter_block`, but until :meth:`leave`."""

    def leave(self) -> None:
        """Undo :meth:`enter_until_stop`, because the script has stopped the instance."""

    def update_command(self) -> None:
        """Tell the `flux` command of the pytest run that this process has entered or left the instance."""
        if self._command is not None:
            self._command.update_link()

    def release_command(self) -> None:
        """Stop being the current instance of that command, until the next program or job starts."""
        if self._command is not None and self.is_running:
            self._command.forget(self.uri)

    def present_owners(self) -> list[str]:
        """The owners whose jobs get a new stand-in, the running one first; empty if the brokers are ours."""
        return [] if self.pid is not None else list(dict.fromkeys([*self.owners(), str(os.getpid())]))

    def program_environ(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Like :meth:`job_environ`, for a program outside jobs. A copy of the result also finds later stand-ins."""
        result = self.job_environ(environ)
        if directory := self.injected.listing.late_directory(self.run, *self.present_owners()[:1]):
            child_environment.contribute(result, "late", directory)
        return result

    def job_environ(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return ``environ`` with the variables that jobs need for stand-in programs and nested instances."""
        if self._command is not None and self.settings.role == "guest":
            self._command.serve(self.uri)
        result = dict(environ)
        if result.get(SYSTEM_URI) != self.uri:
            log_out(result)
        if self.settings.scheduler or (self.run.preparation is not None and self.run.preparation.spec.scheduler):
            inside = self.run.variables()
            result.update({name: inside[name] for name in SCHEDULER_VARIABLES if name in inside})
        result[STARTED_BY] = str(os.getpid()) if self.started_by is None else self.started_by().value
        if self.engine() != "embedded":
            from pytest_flux.client.environment import complete_for_real_brokers

            complete_for_real_brokers(result, self.run.variables())
        machine_tmpdirs.add_to(result, _host.current().facts().base_directory)
        self.history.add_to(result)
        self.injected.listing.add_to(result, self.run)
        if owners := self.present_owners():
            result[shell_list.OWNER] = owners[0]
        add_programs(result, self.injected.programs)
        return result


def _kept(directory: str | None) -> str:
    """The last lines of an error's text: where state and log are, if they were kept."""
    return f"\n--- kept ---\n{directory}" if directory else ""

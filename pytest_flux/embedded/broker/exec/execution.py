"""One running job, as rank 0 sees it: its shells, its logs, and its result.

``State`` lists the states of a job. The job starts a shell on each rank of R, and waits for the shells at two
barriers. Tasks only start when all shells are ready. And the end of a task only has consequences when all tasks have
started. The barriers are independent of the state, because they also matter while a job is being ended: if a shell
was told to run before an exception was raised, it still reports its start afterwards, and ``shell.start`` must still
be logged.

A job ends in one of three ways:

* All its shells exit: RUNNING -> OVER. If the shells could not start, the job is OVER without having been RUNNING. If
  the leading shell is killed before others, the event ``shell-exit`` lists the remaining shells, and an exception is
  raised.
* A user or the job manager raises a fatal exception: any state -> ENDING. If tasks may be running, they get signals
  until they end; otherwise the shells are killed directly. Then all shells exit, and the job is OVER. If the leading
  shell exits before others, the event ``shell-exit`` is logged immediately and lists them.
* A shell fails. The first failure determines the job's status. Its reason is sent to the job manager, with a request
  to raise an exception. So the job ends in the second way; or in the first way if all shells exit before the
  exception.

In flux-core, job-exec (on rank 0) and the leading shell divide this work. This module writes the events of both, in
the order in which flux-core writes them. What must stay true: ``complete`` and ``done`` are logged once, after
everything else. Only then are resources released, and later reports from shells have no effect.
"""

from __future__ import annotations

import os
import signal
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.exec.ending import (
    ExitPolicy,
    KillLadder,
    LimitWarning,
    is_time_limit,
    kill_config,
    time_limit_signal,
)
from pytest_flux.embedded.broker.exec.fake_nodes import ProcessLimit
from pytest_flux.embedded.broker.exec.guest import Guest, Streams
from pytest_flux.embedded.broker.exec.limit_report import report_limit
from pytest_flux.embedded.broker.exec.messages import (
    Command,
    Credit,
    CreditRequest,
    Destroy,
    Die,
    ExceptionNote,
    Exited,
    Finish,
    GaveUp,
    Kill,
    Log,
    OutputLines,
    PmiBarrier,
    Proctable,
    ProctableRequest,
    Ready,
    Report,
    Run,
    Running,
    StdinData,
    TaskExit,
    TasksDone,
    Write,
)
from pytest_flux.embedded.broker.exec.options import WARNING, ShellFailure, failure_of, shell_options
from pytest_flux.embedded.broker.exec.placement import LimitExceeded, Placement, place
from pytest_flux.embedded.broker.exec.pmi import Exchanges
from pytest_flux.embedded.broker.exec.shells import Link, Shells, service_name
from pytest_flux.embedded.broker.exec.terminal import SESSION, terminal_options
from pytest_flux.embedded.broker.jobs.start import Work
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.fluid import f58_for, kvs_namespace
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.proctable import Process, encode_proctable
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.wait_status import exit_code, signal_text

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor


class State(Enum):
    """The states of a job's execution."""

    NEW = auto()
    """The initial state."""
    RECORDING = auto()
    """The event ``start`` is being written to disk, which must happen before a shell is started."""
    PREPARING = auto()
    """Shells make all preparations that can fail."""
    LAUNCHING = auto()
    """Shells are starting their tasks."""
    RUNNING = auto()
    """All tasks have started."""
    ENDING = auto()
    """A fatal exception was raised: the tasks are being killed."""
    OVER = auto()
    """Everything has ended."""


_AFTER = {
    State.NEW: {State.RECORDING, State.OVER},
    State.RECORDING: {State.PREPARING, State.ENDING, State.OVER},
    State.PREPARING: {State.LAUNCHING, State.ENDING, State.OVER},
    State.LAUNCHING: {State.RUNNING, State.ENDING, State.OVER},
    State.RUNNING: {State.ENDING, State.OVER},
    State.ENDING: {State.OVER},
    State.OVER: set[State](),
}
"""The states that may follow each state."""


def method_of(config: Mapping[str, Any]) -> str:
    """The configured ``exec.method``: "bgexec" or "bulkexec". Here, both methods run jobs in the same way."""
    return "bgexec" if value_at({**config}, "exec", "method") == "bgexec" else "bulkexec"


class Execution:
    """One running job. Raises ProtocolError if R is invalid."""

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        config: Mapping[str, Any],
        kvs: Kvs,
        shells: Shells,
        work: Work,
        log: Callable[[str], None],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._debug = log
        self._attributes = attributes
        self._config = config
        self._method = method_of(config)
        self._work = work
        self.userid = work.userid
        self._options = shell_options(work.jobspec)
        self._resources = ResourceSet.decode(work.resources)
        self._expiration = self._resources.expiration
        self._state = State.NEW
        self._guest = Guest(kvs, reactor, work)
        self._streams = Streams(self._guest, self._log)
        self._shells = shells
        self._ranks = list(self._resources)
        self._leader = self._ranks[0]
        self._critical = set(self._ranks)
        self._links: dict[int, Link] = {}
        # The nodes of a condensed job that have no shell, and have not been lost.
        self._without_shell: set[int] = set()
        self._not_ready: set[int] = set()
        self._not_running: set[int] = set()
        self._exchanges = Exchanges()
        self._statuses: dict[int, int] = {}
        # The shells that have neither ended nor reported the end of their tasks.
        self._with_tasks: set[int] = set()
        self._is_leader_done = False
        self._early_exit: TaskExit | None = None
        self._has_task_ended = False
        self._given_up: GaveUp | None = None
        self._exception_status: int | None = None
        self._failure: ShellFailure | None = None
        self._placement: Placement | None = None
        self._limits = kill_config(config)
        self._ladder = KillLadder(reactor, self._limits, self._kill, self._kill_shells, self._abandon)
        self._exit_policy: ExitPolicy | None = None
        self._warning: LimitWarning | None = None
        self._pids: dict[int, list[int]] = {}
        self._is_debugged = False
        self._timer: Timer | None = None
        self._has_logged_exit = False

    @property
    def is_settled(self) -> bool:
        """Whether no shell is starting or ending: all tasks are running, have ended, or are being held back."""
        return self._state in (State.RUNNING, State.OVER) or races.holds_step(races.steps.START, self._work.job_id)

    @property
    def is_being_killed(self) -> bool:
        """Whether the job has had a fatal exception, and its shells have yet to exit."""
        return self._state is State.ENDING

    @property
    def is_slow_to_exit(self) -> bool:
        """Whether the job is being killed, and has used a good part of its kill timeout."""
        return self.is_being_killed and self._ladder.is_slow

    @property
    def needs_module(self) -> bool:
        """Whether the job's shells cannot outlive the module job-exec."""
        return self._method != "bgexec" and self._state is not State.OVER

    @property
    def is_recoverable(self) -> bool:
        """Whether the job goes on if the module job-exec is loaded again (RFC 50)."""
        return self._method == "bgexec" and not self._not_running

    def _host_of(self, rank: int) -> str:
        return self._attributes.host_in(self._resources, rank)

    def _enter(self, state: State) -> None:
        if state not in _AFTER[self._state]:
            raise AssertionError(f"a job in {self._state.name} cannot enter {state.name}")
        self._state = state

    def _command(self, command: Command) -> None:
        for link in list(self._links.values()):
            link.command(command)

    # -- start

    def admit(self, limit: ProcessLimit) -> bool:
        """Count the job's processes on fake nodes. If they are too many, fail the job and return False."""
        try:
            self._placement = limit.admit(self._work, self._resources)
        except LimitExceeded as excess:
            self._report_limit(excess)
            self._guest.log("init")
            self._fail_to_start(excess.text)
            return False
        return True

    def _report_limit(self, excess: LimitExceeded) -> None:
        report_limit(self._attributes, self._work.job_id, excess.text)

    def _link_shells(self) -> None:
        ranks, placement = self._ranks, self._placement
        if placement is not None and placement.condensed:
            ranks = sorted({ranks[placement.taskmap.node_of(task)] for task in placement.condensed})
            self._without_shell = set(self._ranks).difference(ranks)
        for rank in ranks:
            self._links[rank] = Link(self._router, self._shells, rank, self._work.job_id, self._report, self.lose)
        self._not_ready, self._not_running, self._with_tasks = set(ranks), set(ranks), set(ranks)

    def begin(self, lost: Sequence[int] = ()) -> None:
        """Start the shells, unless the job has ``lost`` nodes."""
        self._link_shells()
        self._guest.log("init")
        if self._mock_exception == "init":
            self._fail_to_start("mock init exception generated")
            return
        self._guest.log("starting")
        if lost:
            # flux-core posts no `start` event, and ends the shells of the other nodes with SIGTERM.
            status = signal.SIGTERM if len(lost) < len(self._ranks) else 1 << 8
            self._fail_to_start(f"node failure on {self._host_of(lost[0])} (rank {lost[0]})", status)
            return
        self._enter(State.RECORDING)
        time_limit = max(self._expiration - self._resources.starttime, 0.0)
        self._work.callbacks.started(
            lambda: races.delay(races.steps.START, self._work.job_id, self._start_shells, time_limit)
        )

    def _test_option(self, name: str) -> object:
        """The value of an option for flux-core's tests: ``attributes.system.exec.METHOD.NAME`` in the jobspec."""
        return value_at(self._work.jobspec, "attributes", "system", "exec", self._method, name)

    @property
    def _mock_exception(self) -> object:
        return self._test_option("mock_exception")

    def _fail_to_start(self, note: str, status: int = 1 << 8) -> None:
        """Raise an exception and end the job before any shell is started."""
        self._enter(State.OVER)
        self._fail(note)
        self._work.callbacks.finished(status)
        self._guest.log("done")
        self._guest.end(self._work.release)

    def _start_shells(self) -> None:
        if self._state is State.OVER:
            return
        if self._state is State.ENDING:
            for rank in self._links.keys() - self._statuses.keys():
                self._shell_ended(rank, signal.SIGKILL)
            return
        self._enter(State.PREPARING)
        try:
            self._placement = self._placement or place(self._work.jobspec, self._resources, self._options)
            self._streams.configure(self._options)
            self._exit_policy = ExitPolicy(self._reactor, self._options, self._doomed)
        except Exception as error:  # noqa: BLE001 - see failure_of
            # Keep this failure until all shells are ready. If a shell reports a failure before that, only the shell's
            # report counts.
            self._failure = failure_of(error)
            if isinstance(error, LimitExceeded):
                self._report_limit(error)
        ntasks = self._placement.ntasks if self._placement is not None else 0
        self._streams.begin(self._options, ntasks)
        for rank, link in list(self._links.items()):
            if rank not in self._statuses:
                link.start(self._work, self._resources, self._placement)
        if self._mock_exception == "starting":
            self._fail("mock starting exception generated")

    def _initialized(self) -> None:
        """Called when all shells are ready."""
        service = service_name(self._work.userid, self._work.job_id)
        context: dict[str, object] = {"service": service, "leader-rank": self._leader, "size": len(self._ranks)}
        terminal = terminal_options(self._options)
        if terminal is not None and terminal.interactive:
            context["pty"] = SESSION
            if terminal.capture:
                context["capture"] = 1
        self._guest.log("shell.init", context)
        if self._state is State.PREPARING:
            self._enter(State.LAUNCHING)
        try:
            if self._failure is not None:
                raise self._failure
            self._warning = LimitWarning(self._reactor, self._options, self._log, self._kill)
            self._warning.arm(self._expiration)
        except Exception as error:  # noqa: BLE001 - see failure_of
            failure = failure_of(error)
            for level, text, component in failure.messages:
                self._log(level, text, component)
            self._links[self._leader].command(Die(failure.text, component=failure.component))
            return
        self._command(Run())

    def _all_running(self) -> None:
        """Called when all tasks have started."""
        assert self._placement is not None
        if self._state is State.LAUNCHING:
            self._enter(State.RUNNING)
        if self._method == "bgexec":
            self._guest.log("recoverable")
        blocks = [list(block) for block in self._placement.taskmap.blocks]
        self._guest.log("shell.start", {"taskmap": {"version": 1, "map": blocks}})
        self._send_proctable()
        if self._early_exit is not None:
            early, self._early_exit = self._early_exit, None
            self._task_ended(early)

    # -- reports of shells

    def _report(self, rank: int, report: Report) -> None:
        if isinstance(report, OutputLines):
            self._streams.put_out(*report)
        elif isinstance(report, CreditRequest):
            # Grant all requested credits, because rank 0 has already stored or queued the output that the shell sent
            # before this request.
            self._links[rank].command(Credit(report.credits))
        elif isinstance(report, Ready):
            self._not_ready.discard(rank)
            if not self._not_ready:
                self._stop_timer()
                self._initialized()
            elif self._timer is None:
                self._arm(self._barrier_timeout, self._hangs_at_start)
        elif isinstance(report, Running):
            self._pids[rank] = report.pids
            self._not_running.discard(rank)
            if not self._not_running:
                self._all_running()
        elif isinstance(report, TaskExit):
            self._task_ended(report)
        elif isinstance(report, TasksDone):
            self._with_tasks.discard(rank)
            self._is_leader_done |= rank == self._leader
            self._check_finish()
        elif isinstance(report, PmiBarrier):
            for released, exchange in self._exchanges.enter(rank, report, len(self._links)).items():
                self._links[released].command(exchange)
        elif isinstance(report, StdinData):
            self._pass_on(report)
        elif isinstance(report, ProctableRequest):
            self._is_debugged = True
            self._send_proctable()
        elif isinstance(report, ExceptionNote):
            self._raise(report.note)
        elif isinstance(report, GaveUp):
            if self._given_up is None:
                # Several shells may report the same failure. Only the first report counts.
                self._given_up = report
                self._raise(report.note, report.wait_status)
        elif isinstance(report, Exited):
            if os.WIFSIGNALED(report.status) and self._state is not State.ENDING:
                self._shell_killed(rank, report.status)
            self._shell_ended(rank, report.status)

    # -- shells that hang

    @property
    def _barrier_timeout(self) -> float:
        of_job = self._test_option("barrier-timeout")
        return float(of_job) if isinstance(of_job, (int, float)) else self._limits.barrier

    def _arm(self, seconds: float, function: Callable[[], None]) -> None:
        if seconds > 0:
            # Use real time: shells are real processes, and a jump of virtual time must not make them look hung.
            self._timer = self._reactor.call_later(seconds, function)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _hangs_at_start(self) -> None:
        """Called when shells were not ready in time: end the job, and drain the nodes of these shells."""
        if self._state in (State.ENDING, State.OVER):
            return
        ranks, count = encode_idset(self._not_ready), len(self._not_ready)
        reason = f"job {f58_for(self._work.job_id, os.environ)} start timeout: possible node hang"
        self._router.rpc("resource.drain", {"targets": ranks, "reason": reason, "mode": "update"}, lambda _: None)
        where = f"(rank{'s' if count > 1 else ''} {ranks})"
        self._fail(f"start barrier timeout waiting for {count}/{len(self._ranks)} nodes {where}")

    def _hangs_at_end(self) -> None:
        """Called when shells have not exited in time after the end of all tasks."""
        if self._state in (State.ENDING, State.OVER):
            return
        active = [rank for rank in self._active if rank != self._leader]
        hosts = encode_hostlist(map(self._host_of, active))
        where = f"{hosts} (rank{'s' if len(active) > 1 else ''} {encode_idset(active)})"
        limit = format_duration(self._limits.shell_exit)
        self._fail(f"job shells still active on {where} {limit} after leader shell exit")
        for rank in active:
            # The tasks of these shells have ended, so killing the shells only loses unwritten output.
            self._links[rank].command(Destroy(int(signal.SIGTERM)))

    def _fail(self, note: str) -> None:
        """End the job with an exception."""
        self._work.callbacks.exception("exec", 0, note)

    def _log(self, level: int, message: str, component: str) -> None:
        if any(value_at(self._options, "output", stream, "path") for stream in ("stdout", "stderr")):
            self._links[self._leader].command(Log(level, message, component))
        else:
            # Write to the log directly, because the leading shell may have ended.
            self._guest.log_output(level, message, component)

    def _task_ended(self, ended: TaskExit) -> None:
        if self._leader in self._statuses:
            # As in flux-core, ignore the end of a task if the leading shell has already ended.
            return
        if self._not_running and self._state is not State.ENDING:
            # Other shells may not have started their tasks yet, so handle this task's end after the start barrier.
            self._early_exit = self._early_exit or ended
        elif self._exit_policy is not None and not self._has_task_ended and self._placement is not None:
            self._has_task_ended = True
            info = ended.info
            self._guest.log("shell.task-exit", info)
            shell = self._placement.taskmap.node_of(info["rank"])
            host = self._host_of(self._placement.ranks[shell])
            self._exit_policy.check(self._program, "task", info["rank"], host, info["wait_status"])
            if self._placement.ntasks == 1:
                # All tasks have ended, so cancel the time limit. The job's terminal may still wait for a client, and
                # that wait has no limit.
                self._exit_policy.stop()

    @property
    def _program(self) -> str:
        return str(self._work.jobspec["tasks"][0]["command"][0])

    def _doomed(self, note: str, code: int, status: int | None) -> None:
        self._links[self._leader].command(Die(note, code, "task-exit", status))

    def _send_proctable(self) -> None:
        """Send the process table if clients have asked for it, and all tasks have started."""
        if not self._is_debugged or self._not_running or self._placement is None:
            return
        self._is_debugged = False
        processes = [
            Process(task, rank, pid, self._host_of(rank) if self._attributes.has_fake_nodes else "")
            for shell, rank in enumerate(self._placement.ranks)
            if rank in self._pids
            for (task, _), pid in zip(self._placement.started_tasks(shell), self._pids[rank], strict=False)
        ]
        self._links[self._leader].command(Proctable(encode_proctable(processes, self._program)))

    def _pass_on(self, data: StdinData) -> None:
        try:
            self._streams.take_input(*data)
        except ShellFailure as failure:
            self._links[self._leader].command(Die(failure.text, component=failure.component))
            return
        self._command(Write(data.io))

    # -- signals and exceptions

    def _kill(self, signum: int) -> None:
        self._command(Kill(signum))

    def _kill_shells(self, signum: int) -> None:
        # Shells pass all signals on to their tasks, except SIGKILL.
        self._command(Destroy() if signum == signal.SIGKILL else Kill(signum))

    def _abandon(self, limit: str) -> None:
        """End the job without the shells that cannot be killed, and drain their nodes."""
        job_id = f58_for(self._work.job_id, os.environ)
        self._debug(f"job {job_id} exceeded {limit}. Draining active ranks")
        reason = f"unkillable user processes for job {job_id}"
        drain = {"targets": encode_idset(self._active), "reason": reason, "mode": "update"}
        self._router.rpc("resource.drain", drain, lambda _: self._command(Destroy()))

    @property
    def _active(self) -> list[int]:
        """The ranks whose shells have not ended."""
        return [rank for rank in self._links if rank not in self._statuses]

    def stats(self) -> dict[str, object]:
        """The information about a job that ``flux module stats job-exec`` shows."""
        critical = [shell for shell, rank in enumerate(self._ranks) if rank in self._critical]
        return {
            "implementation": self._method,
            "ns": kvs_namespace(self._work.job_id),
            "critical_ranks": encode_idset(critical),
            "multiuser": 0,
            "has_namespace": 1,
            "exception_in_progress": int(self._state is State.ENDING),
            "started": int(self._state not in (State.NEW, State.RECORDING)),
            "running": int(self._state is State.RUNNING),
            "finalizing": 0,
            "expiration": self._expiration,
            "kill_timeout": self._ladder.timeout,
            "kill_count": self._ladder.count,
            "kill_shell_count": self._ladder.shell_count,
            "timelimit_signal": time_limit_signal(self._work.jobspec),
            "total_shells": len(self._ranks),
            "active_shells": len(self._active),
            "active_ranks": encode_idset(self._active),
        }

    def _raise(self, note: str, status: int | None = None) -> None:
        """Send the request ``job-manager.raise`` to raise a fatal exception."""
        request: dict[str, Any] = {"id": self._work.job_id, "type": "exec", "severity": 0, "note": note}
        if status is not None:
            request["wait_status"] = status
        self._router.rpc("job-manager.raise", request, lambda _: None)

    def terminate(self, kind: str, wait_status: int | None) -> None:
        """Called when a fatal exception was raised. ``wait_status`` is that of the failed task, if there is one."""
        if self._state is State.OVER:
            return
        if self._exception_status is None:
            self._exception_status = wait_status
        if self._state is not State.ENDING:
            self._enter(State.ENDING)
        signum = kill_config(self._config).term_signal
        if is_time_limit(kind, self._expiration, self._reactor.clock.time()):
            signum = time_limit_signal(self._work.jobspec)
        if self._not_ready:
            # The shells have not started their tasks, and ignore signals until then. So kill the shells directly.
            self._command(Destroy(int(signum)))
            return
        self._ladder.start(signum)

    def destroy(self, note: str) -> None:
        """Fail the job with exit code 1, and kill its shells and tasks without a grace period."""
        if self._exception_status is None:
            self._exception_status = 1 << 8
        self._fail(note)
        self._command(Destroy())

    def expiration(self, expiration: float) -> None:
        """Called when the time limit has changed."""
        self._expiration = expiration
        if self._warning is not None:
            self._warning.arm(expiration)

    # -- end

    def set_critical(self, shells: set[int]) -> None:
        """From now on, the job ends if a shell in ``shells`` is lost, and continues if any other shell is lost."""
        self._critical = {rank for shell, rank in enumerate(self._ranks) if shell in shells}

    def lose(self, rank: int) -> None:
        """Called when a node with a shell of this job was lost."""
        link = self._links.get(rank)
        if (link is None and rank not in self._without_shell) or rank in self._statuses or self._state is State.OVER:
            return
        self._without_shell.discard(rank)
        if link is not None:
            link.cut()
        shell, host = bisect_left(self._ranks, rank), self._host_of(rank)
        text = f"node failure on {host} (shell rank {shell})"
        if rank in self._critical:
            if rank != self._leader:
                self._log(WARNING, text, "exception")
            if self._state is not State.ENDING:
                self._enter(State.ENDING)
                self._fail(f"node failure on {host} (rank {rank})")
        else:
            self._work.callbacks.exception("node-failure", 2, text)
            if self._exit_policy is not None:
                self._exit_policy.check(self._program, "shell", shell, host, None)
        if link is not None:
            self._not_ready.discard(rank)
            self._not_running.discard(rank)
            self._shell_ended(rank, 0)

    def _shell_killed(self, rank: int, status: int) -> None:
        """Called when the process of a shell was killed.

        Before the first barrier, this ends the job, because the other shells are waiting for this one (flux-core's
        job-exec/bulkexec.c). After the barrier, the other shells continue without it (shell/exception.c).
        """
        shell, host = self._ranks.index(rank), self._host_of(rank)
        if rank in self._not_ready:
            self._fail(f"{host} (ranks {rank}) terminated before first barrier")
            return
        if rank == self._leader:
            # `_leader_ended` handles the end of the leading shell.
            return
        self._log(WARNING, f"shell rank {shell} (on {host}): {signal_text(os.WTERMSIG(status))}", "exception")
        if rank in self._not_running:
            self._not_running.discard(rank)
            if not self._not_running:
                self._all_running()
        if self._exit_policy is not None:
            self._exit_policy.check(self._program, "shell", shell, host, None)

    def _check_finish(self) -> None:
        """Let the leading shell exit when its tasks and all other shells have ended.

        Until then the leading shell logs messages, and can end the job if another shell hangs.
        """
        if not self._is_leader_done or self._with_tasks:
            return
        if self._active == [self._leader]:
            self._links[self._leader].command(Finish())
        elif self._timer is None:
            # All tasks have ended. As flux-core does, set a time limit for the exit of the other shells.
            self._arm(self._limits.shell_exit, self._hangs_at_end)

    def _shell_ended(self, rank: int, status: int) -> None:
        self._statuses[rank] = status
        self._with_tasks.discard(rank)
        self._check_finish()
        if self._leader in self._statuses and not self._has_logged_exit and self._state is not State.OVER:
            self._leader_ended(self._statuses[self._leader], self._active)
        if len(self._statuses) == len(self._links):
            self._complete()

    def _leader_ended(self, status: int, active: list[int]) -> None:
        """Called when the leading shell has exited. Remaining shells cannot continue without it for long."""
        self._has_logged_exit = True
        context: dict[str, object] = {"rank": self._leader, "wait_status": status}
        if active:
            context["active_ranks"] = encode_idset(active)
        self._guest.log("shell-exit", context)
        if active and os.WIFSIGNALED(status) and self._state is not State.ENDING:
            note = f"shell rank 0 (on {self._host_of(self._leader)}): {signal_text(os.WTERMSIG(status))}"
            self._fail(note)

    def _complete(self) -> None:
        if self._state is State.OVER:
            return
        is_doomed = self._state is State.ENDING
        self._enter(State.OVER)
        self._ladder.stop()
        self._stop_timer()
        if self._exit_policy is not None:
            self._exit_policy.stop()
        if self._warning is not None:
            self._warning.cancel()
        status = max(self._statuses.values())
        if is_doomed:
            # A job that was ended by an exception has failed, even if all its tasks returned 0. That can happen with
            # the option ``exit-timeout``.
            status = status or 1 << 8
            if self._exception_status is not None:
                status = exit_code(self._exception_status) << 8
            elif self._given_up is not None and self._given_up.wait_status is not None:
                status = exit_code(self._given_up.wait_status) << 8
        self._streams.end()
        if self._streams.needs_owner and self._attributes.get("guests.mode") == "report":
            from pytest_flux.embedded.broker.core.owner_rights import report

            report("more than 10 MiB of a job's output in the KVS")
        self._guest.log("complete", {"status": status})
        self._work.callbacks.finished(status)
        self._guest.log("done")
        self._guest.end(self._work.release)

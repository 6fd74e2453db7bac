"""All running jobs, on rank 0: the executor of the job manager (flux-core's job-exec), and mock jobs."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.core import owner_rights
from pytest_flux.embedded.broker.exec.ending import is_time_limit, time_limit_signal
from pytest_flux.embedded.broker.exec.execution import Execution, method_of
from pytest_flux.embedded.broker.exec.fake_nodes import ProcessLimit
from pytest_flux.embedded.broker.exec.guest import Guest
from pytest_flux.embedded.broker.exec.jobspec_types import mistakes_for_exec
from pytest_flux.embedded.broker.exec.shared_files import SharedFiles
from pytest_flux.embedded.broker.exec.shells import signal_for
from pytest_flux.embedded.broker.jobs.start import Work, full_jobspec, signed_environment
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import f58_for, kvs_key
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_state import OUR_MOCK
from pytest_flux.protocol.json_value import unpack, value_at
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR
from pytest_flux.protocol.wait_status import exit_code
from pytest_flux.reactor.clock import Timer

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.ports import Groups
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.exec.shells import Shells
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.start import Callbacks
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_SHELL = "flux-shell"
_METHOD_OPTIONS = {
    "service": str,
    "mock_exception": str,
    "sdexec-test-expected-cpus": str,
    "test-constrained-resources": int,
    "barrier-timeout": float,
}
"""Options in a jobspec, below the name of the method."""

_HARMLESS = frozenset(
    getattr(signal, f"SIG{name}") for name in ("CHLD", "CONT", "URG", "WINCH", "STOP", "TSTP", "TTIN", "TTOU")
)
"""Signals that do not end a process that has no handler for them (signal(7))."""

# Mock jobs, which run no program: ``attributes.system.exec.test`` of a jobspec (flux-core's job-exec/testexec.c).


def is_mock(jobspec: dict[str, Any]) -> bool:
    """Whether a jobspec describes a mock job, even if its settings are invalid."""
    execution = value_at(jobspec, "attributes", "system", "exec")
    return isinstance(execution, dict) and "test" in execution


_TEST: dict[str, type] = {
    "run_duration": str,
    "override": int,
    "reattach_finish": int,
    "wait_status": int,
    "mock_exception": str,
}


class MockExecution:
    """A mock job, with the same methods as Execution. Without a valid duration, the job runs until its time limit.

    ``report_error`` logs an error. ``host_of`` returns the host name of a rank.
    """

    is_recoverable = True

    def __init__(
        self,
        reactor: Reactor,
        kvs: Kvs,
        work: Work,
        test: Any,  # noqa: ANN401 - of any type, if the jobspec is wrong
        host_of: Callable[[int], str],
        report_error: Callable[[str], None],
        *,
        is_forbidden: bool = False,
    ) -> None:
        self._is_forbidden = is_forbidden
        self._work = work
        self._host_of = host_of
        self.userid = work.userid
        self._expiration = float(work.resources["execution"].get("expiration", 0.0))
        self._reactor = reactor
        self._guest = Guest(kvs, reactor, work, quiet=True)
        self._report_error = report_error
        self._test = test
        self._duration = 0.0
        self._timer: Timer | None = None
        self._is_over = self._is_running = False
        self._in_exception = False
        self._exception_status: int | None = None
        self._status_of_loss = 0

    def begin(self, lost: Sequence[int] = ()) -> None:
        """Start the timer, unless the job has ``lost`` nodes."""
        self._guest.log("init")
        test = self._test
        try:
            unpack(test, _TEST, strict=False)
        except ProtocolError as error:
            self._report_error(f"init_testconf: {error}")
            # flux-core logs an arbitrary errno here instead of the reason.
            self._fail(f"failed to initialize testconf: {error}")
            return
        if self._is_forbidden:
            self._fail("guests may not use test exec implementation")
            return
        duration = test.get("run_duration", "")
        try:
            self._duration = parse_duration(duration)
        except ProtocolError:
            self._report_error(f"Unable to parse run duration: {duration}")
        if self._test.get("mock_exception") == "init":
            self._fail("mock initialization exception generated")
            return
        self._guest.log("starting")
        if lost and self._is_ended_by("the loss of a node"):
            self._fail_node(lost[0], signal.SIGTERM if len(lost) < len(self._ranks) else 1 << 8)
        elif not self._test.get("override"):
            self._run()
        if self._test.get("mock_exception") == "run":
            self._work.callbacks.exception("exec", 0, "mock run exception generated")

    def _fail(self, note: str) -> None:
        """End the job with an exception before it has started. There is no ``finish`` event."""
        self._is_over = True
        self._work.callbacks.exception("exec", 0, note)
        self._finalize()

    def override(self, event: str, status: int) -> None:
        """Start or finish a job that waits for this request. FluxError EINVAL if it does not wait (testexec.c)."""
        if not self._test.get("override"):
            raise FluxError(errno.EINVAL, "Job not in exec override mode")
        if event == "start":
            if self._is_running:
                raise FluxError(errno.EINVAL, "Job already running")
            self._run()
        elif event == "finish":
            if not self._is_running:
                raise FluxError(errno.EINVAL, "Job not running")
            self._complete(status)
        else:
            raise FluxError(errno.EINVAL, "Invalid event")

    def _run(self) -> None:
        self._is_running = True
        if 0 < self._duration < inf:
            self._timer = self._reactor.clock.call_later(
                self._duration, lambda: self._complete(self._test.get("wait_status", 0))
            )
            self._timer.userid = self._work.userid
        self._work.callbacks.started(lambda: None)
        self._guest.log("recoverable")

    def terminate(self, kind: str, wait_status: int | None) -> None:
        """See Execution."""
        self._in_exception = True
        self._exception_status = wait_status
        is_late = is_time_limit(kind, self._expiration, self._reactor.clock.time())
        self._complete(self._status_of_loss or (time_limit_signal(self._work.jobspec) if is_late else signal.SIGTERM))

    def kill(self, signum: int) -> None:
        """End the job as if the signal had killed its tasks: the job shell's exit code is then 128 + ``signum``."""
        is_deadly = signum in signal.valid_signals() and signum not in _HARMLESS
        if self._is_running and is_deadly and self._is_ended_by("a signal"):
            self._complete((128 + signum) << 8)

    def _is_ended_by(self, cause: str) -> bool:
        """Whether the job ends as a real one would, although flux-core's mock jobs ignore ``cause``."""
        # With a virtual clock or ``exec.mock``, which flux-core lacks, mock jobs only stand in for real ones.
        is_stand_in = self._reactor.clock.is_virtual or not is_mock(self._work.jobspec)
        if not is_stand_in:
            explain(
                f"a mock job on the real clock ignored {cause}, as in flux-core; use clock='manual', or a real job"
            )
        return is_stand_in

    def stats(self) -> dict[str, object]:
        """See Execution."""
        return {"implementation": "testexec", "running": int(self._is_running)}

    def expiration(self, expiration: float) -> None:
        """See Execution."""
        self._expiration = expiration

    def set_critical(self, shells: set[int]) -> None:
        """See Execution."""

    @cached_property
    def _ranks(self) -> dict[int, None]:
        entries = self._work.resources["execution"]["R_lite"]
        return dict.fromkeys(rank for entry in entries for rank in decode_idset(entry["rank"]))

    def lose(self, rank: int) -> None:
        """If the job uses the lost node ``rank``, end the job with the same status as a job with real tasks."""
        if rank in self._ranks and not self._is_over and self._is_ended_by("the loss of a node"):
            # If the leading shell is lost, the job fails with exit code 1. If another shell is lost, the leading
            # shell ends the tasks with SIGTERM.
            self._fail_node(rank, 1 << 8 if rank == next(iter(self._ranks)) else (128 + signal.SIGTERM) << 8)

    def _fail_node(self, rank: int, status: int) -> None:
        self._status_of_loss = status
        self._work.callbacks.exception("exec", 0, f"node failure on {self._host_of(rank)} (rank {rank})")

    def _complete(self, status: int) -> None:
        if self._is_over:
            return
        # As flux-core does, convert the value to a C int, and negative numbers to 0.
        status &= (1 << 32) - 1
        status = status if status < 1 << 31 else 0
        if self._in_exception:
            status = status or 1 << 8
            if self._exception_status is not None:
                status = exit_code(self._exception_status) << 8
        self._guest.log("complete", {"status": status})
        self._work.callbacks.finished(status)
        self._finalize()

    def _finalize(self) -> None:
        self._is_over = True
        if self._timer is not None:
            self._timer.cancel()
        self._guest.log("done")
        self._guest.end(self._work.release)


class JobExec:
    """The Executor of the job manager (jobs/start.py)."""

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        config: Mapping[str, Any],
        kvs: Kvs,
        groups: Groups,
        shells: Shells,
        log: BrokerLog,
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._attributes = attributes
        self._config = config
        self._kvs = kvs
        self._shells = shells
        self._log = log
        self._executions: dict[int, Execution | MockExecution] = {}
        # The executions with real processes, which are also in ``_executions``. A virtual clock needs them at each
        # jump, and must not search thousands of mock jobs for them.
        self._real: dict[int, Execution] = {}
        self._shared_files = SharedFiles()
        # Jobs that will start in the next round of the reactor. The value is the fatal exception that was raised in
        # the meantime, or None.
        self._beginning: dict[int, tuple[str, int | None] | None] = {}
        self._online: set[int] = set()
        self._lost_brokers: set[int] = set()
        # Given the id and ranks of a job, return those that no longer start it (``embedded/broker/departure.py``).
        self.find_departing: Callable[[int, list[int]], list[int]] | None = None
        self._has_mocks = False
        self._limit = ProcessLimit(attributes.get("rundir") or "") if attributes.has_fake_nodes else None
        groups.watch("broker.online", self._members_changed)

    def configure(self, config: Mapping[str, Any]) -> None:
        """Apply new settings to the next jobs, because the module job-exec was loaded again."""
        self._config = config

    def unload(self) -> None:
        """Fail the jobs that cannot outlive the module job-exec, because it is about to be removed."""
        executions = [execution for execution in self._real.values() if execution.needs_module]
        if site_environ.has(changes.JOBS_END_WITH_EXECUTION):
            for execution in executions:
                execution.destroy("job-exec unloading: bulk-exec execution cannot be reattached")
        elif executions:
            pedantic.check("jobs do not notice that job-exec is gone")

    def _reattach(self, job: Job, callbacks: Callbacks) -> None:
        """Continue a job after a restart of the instance or of job-exec. If that is impossible, end the job."""
        execution = self._executions.get(job.id)
        if execution is not None and execution.is_recoverable:
            callbacks.reattached()
            return
        text = "reattach to running job is not implemented"
        # If the job still has running shells, this exception ends them.
        callbacks.exception("exec", 0, f"{text}: {os.strerror(errno.ENOSYS)}")
        if execution is None:
            callbacks.released("all", final=True)

    def start(self, job: Job, resources: dict[str, Any], callbacks: Callbacks) -> None:
        """See Executor."""
        if job.id in self._beginning:
            return
        if job.was_started:
            self._reattach(job, callbacks)
            return
        # Start the job in the next round of the reactor: the job manager is still processing an event, and the start
        # of a job posts further events. The job may be cancelled before the next round.
        self._beginning[job.id] = None
        environment, jobspec = job.environment, job.jobspec
        self._reactor.call_soon(lambda: self._begin(job.id, job.userid, jobspec, environment, resources, callbacks))

    def _begin(
        self,
        job_id: int,
        userid: int,
        jobspec: dict[str, Any],
        environment: object,
        resources: dict[str, Any],
        callbacks: Callbacks,
    ) -> None:
        exception = self._beginning.pop(job_id)
        try:
            if environment is None:
                environment = signed_environment(self._kvs.lookup(kvs_key(job_id, "J")))
            jobspec = full_jobspec(jobspec, environment)
            work = Work(job_id, userid, jobspec, resources, callbacks, lambda: self._ended(job_id))
            if not self._accepts_signal(work):
                return
            execution = self._executions[job_id] = self._make(work)
            if isinstance(execution, Execution):
                self._real[job_id] = execution
                if self._limit is not None and not execution.admit(self._limit):
                    return
                self._shared_files.add(job_id, jobspec, resources)
            execution.begin(self._lost_ranks(job_id, resources))
            if exception is not None:
                execution.terminate(*exception)
        except Exception as error:  # noqa: BLE001
            # Unchecked jobspecs, schedulers and damaged stores can cause any kind of error. End only this job.
            self._fail(job_id, callbacks, error)

    def _accepts_signal(self, work: Work) -> bool:
        """Whether the signal for a job's time limit is valid. If not, end the job."""
        try:
            time_limit_signal(work.jobspec)
        except ProtocolError as error:
            guest = Guest(self._kvs, self._reactor, work, quiet=True)
            guest.log("init")
            work.callbacks.exception("exec", 0, f"{error}: {os.strerror(errno.EINVAL)}")
            guest.log("done")
            guest.end(work.release)
            return False
        return True

    def _fail(self, job_id: int, callbacks: Callbacks, error: Exception) -> None:
        """End a job that could not start. The exception also ends shells that are already running."""
        is_expected = isinstance(error, (ProtocolError, FluxError))
        if not is_expected:
            import traceback

            text = "".join(traceback.format_exception(error)).rstrip()
            self._log.write(LOG_ERR, f"{f58_for(job_id, os.environ)}: {text}", "job-exec")
        callbacks.exception("exec", 0, f"job start failure: {error if is_expected else repr(error)}")
        self._ended(job_id)
        callbacks.released("all", final=True)

    def _forbids_mock(self, work: Work) -> bool:
        """Whether a guest has set ``exec.test`` without the site's permission. An owner's use is only reported."""
        mode, test = self._attributes.get("guests.mode"), work.jobspec["attributes"]["system"]["exec"]["test"]
        if (
            mode is None
            or value_at(test, OUR_MOCK)
            or value_at(dict(self._config), "exec", "testexec", "allow-guests")
        ):
            return False
        if mode == "report":
            owner_rights.report("the job attributes exec.test")
        return mode == "enforce"

    def _make(self, work: Work) -> Execution | MockExecution:
        runtime = (self._config.get("exec") or {}).get("mock")
        has_test = is_mock(work.jobspec)
        if has_test or runtime is not None:
            if not self._has_mocks:
                self._has_mocks = True
                self._router.subscribe("shell-", self._signal)
            return MockExecution(
                self._reactor,
                self._kvs,
                work,
                work.jobspec["attributes"]["system"]["exec"]["test"] if has_test else {"run_duration": runtime},
                lambda rank: self._attributes.host_in(ResourceSet.decode(work.resources), rank),
                lambda text: self._log.write(LOG_ERR, text, "job-exec"),
                is_forbidden=has_test and self._forbids_mock(work),
            )
        self._check_shell(work.jobspec)
        if not any(entry["rank"] for entry in work.resources["execution"]["R_lite"]):
            raise ProtocolError("R_lite has no ranks: the scheduler allocated no resources")
        method = method_of(self._config)
        try:
            unpack(value_at(work.jobspec, "attributes", "system", "exec", method) or {}, _METHOD_OPTIONS)
        except ProtocolError as error:
            what = f"failed to unpack system.exec.{method}"
            self._log.write(LOG_ERR, f"{what} for {f58_for(work.job_id, os.environ)}: {error}", "job-exec")
            raise ProtocolError(f"{what}: {error}") from None
        return Execution(
            self._reactor,
            self._router,
            self._attributes,
            self._config,
            self._kvs,
            self._shells,
            work,
            lambda text: self._log.write(LOG_DEBUG, text, "job-exec"),
        )

    def _signal(self, message: Message) -> None:
        """Pass a signal from a user on to a mock job."""
        job_id, signum = signal_for(message)
        execution = self._executions.get(job_id)
        if isinstance(execution, MockExecution) and isinstance(signum, int):
            execution.kill(signum)

    def _check_shell(self, jobspec: dict[str, Any]) -> None:
        """Raise ProtocolError if a job's ``exec`` is invalid, or names a job shell other than flux-core's."""
        if mistake := next(mistakes_for_exec(jobspec["attributes"]["system"]), ""):
            raise ProtocolError(mistake)
        wanted = value_at(jobspec, "attributes", "system", "exec", "job_shell")
        if not isinstance(wanted, str):
            wanted = (self._config.get("exec") or {}).get("job-shell", _SHELL)
        if os.path.basename(str(wanted)) != _SHELL:
            raise ProtocolError(f"job shell {wanted}: embedded brokers run tasks themselves, without another shell")

    def stats(self) -> dict[str, dict[str, object]]:
        """Information about each job, by its id in F58."""
        return {f58_for(job_id, os.environ): execution.stats() for job_id, execution in self._executions.items()}

    @property
    def is_busy(self) -> bool:
        """Whether any job has real processes."""
        return bool(self._real)

    @property
    def is_settled(self) -> bool:
        """Whether no job is being started or killed."""
        return not self._beginning and all(execution.is_settled for execution in self._real.values())

    def has_slow_kill(self) -> bool:
        """Whether a job that is being killed is slow to exit."""
        return any(execution.is_slow_to_exit for execution in self._real.values())

    def killed_jobs(self) -> list[int]:
        """The ids of the jobs that are being killed."""
        return [job_id for job_id, execution in self._real.items() if execution.is_being_killed]

    def _ended(self, job_id: int) -> None:
        self._executions.pop(job_id, None)
        self._real.pop(job_id, None)
        self._shared_files.remove(job_id)
        if self._limit is not None:
            self._limit.release(job_id)

    def terminate(self, job_id: int, kind: str, wait_status: int | None) -> None:
        """See Executor."""
        execution = self._executions.get(job_id)
        if execution is not None:
            execution.terminate(kind, wait_status)
        elif job_id in self._beginning:
            self._beginning[job_id] = (kind, wait_status)

    def expiration(self, job_id: int, expiration: float) -> None:
        """See Executor."""
        execution = self._executions.get(job_id)
        if execution is not None:
            execution.expiration(expiration)
            text = f"updated expiration of {f58_for(job_id, os.environ)} to {expiration:.2f}"
            self._log.write(LOG_DEBUG, text, "job-exec")

    def set_critical(self, job_id: int, shells: set[int], userid: int | None) -> None:
        """From now on, the job ends if a shell in ``shells`` is lost, and continues if any other shell is lost.

        ``userid`` is the user who makes the request; None for the owner of the instance. FluxError ENOENT if the job
        is not running, EPERM if it belongs to another user.
        """
        execution = self._executions.get(job_id)
        if execution is None:
            raise FluxError(errno.ENOENT)
        if userid is not None and userid != execution.userid:
            raise FluxError(errno.EPERM)
        execution.set_critical(shells)

    def override(self, job_id: int, event: str, status: int, userid: int) -> None:
        """Start or finish a mock job at its user's request. Raises FluxError, in flux-core's words.

        ENOENT if there is no such mock job, EPERM if it belongs to another user, EINVAL if it does not wait for the
        request.
        """
        execution = self._executions.get(job_id)
        if not isinstance(execution, MockExecution):
            raise FluxError(errno.ENOENT, "Job not found")
        if userid != execution.userid:
            raise FluxError(errno.EPERM, "Permission denied")
        execution.override(event, status)

    # -- lost nodes

    def power(self, ranks: set[int], *, on: bool) -> None:
        """Tell running jobs about fake nodes that were switched off, as if their brokers had died."""
        if not on:
            for rank in sorted(ranks):
                self._lose(rank)

    def _lost_ranks(self, job_id: int, resources: dict[str, Any]) -> list[int]:
        """The nodes of a job that have failed since they were allocated, for example during the prolog."""
        off, lost = self._router.powered_off, self._lost_brokers
        if self.find_departing is not None:
            lost = lost.union(self.find_departing(job_id, list(ResourceSet.decode(resources))))
        return [rank for rank in ResourceSet.decode(resources) if rank in off or rank in lost] if off or lost else []

    def _lose(self, rank: int) -> None:
        for execution in list(self._executions.values()):
            execution.lose(rank)

    def _members_changed(self, members: str) -> None:
        online = set(decode_idset(members))
        self._lost_brokers = (self._lost_brokers | self._online) - online
        for rank in self._online - online:
            self._lose(rank)
        self._online = online

"""``FluxInstance.allocation()``: run the test's code where the shell of `flux alloc` would be.

The job is that of `flux alloc --bg`: an instance without an initial program. A shell that only waits for the test
would hold a virtual clock, and could not lend its place to this process anyway. The test gets the shell's variables
instead, in a block of ``environ_blocks/``, which is also the only record of the allocations that are open.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.client.environment import ask_environment, enter
from pytest_flux.client.jobspec import broker_command, set_instance_options
from pytest_flux.client.own_requests import own_requests
from pytest_flux.clock.clock import InstanceClock
from pytest_flux.clock.errors import ClockError, MovingClock, OutlivedError
from pytest_flux.embedded.broker.lifecycle.runat import program_environ
from pytest_flux.environment import child_environment, fake_node, following
from pytest_flux.instance.all_jobs import run_clock
from pytest_flux.instance.environ_blocks import entering
from pytest_flux.instance.job import Job, JobInstance, JobLookupError, JobTimeout
from pytest_flux.instance.job_sync import GRACE
from pytest_flux.instance.settings import Path, Settings
from pytest_flux.instance.submission import AllocationKeywords, Submission, SubmitKeywords
from pytest_flux.protocol.hidden_values import Environment
from pytest_flux.protocol.site_model import TABLE, check_model, delays_in
from pytest_flux.protocol.stdlog import LOG_ERR
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.lifecycle import Lifecycle

AddVariables = Callable[[Mapping[str, str]], dict[str, str]]

_BROKER_OPTIONS = ("-Sbroker.rc2_none=1",)

_NOT_COPIED = frozenset({*child_environment.ORDER, following.VARIABLE, following.JOB_PATH})
"""Search paths are merged instead. And for a virtual clock, the test's programs remain the test's."""


def check_conf(conf: Mapping[str, Any] | None, lifecycle: Lifecycle) -> Mapping[str, Any] | None:
    """Check ``conf=`` by the rules of the setting of that name, and return its normal form. Raises ValueError."""
    if conf is None:
        return None
    try:
        settings = Settings(conf=conf)
        delays = delays_in(settings.spec().conf)
        check_model(settings.conf.get(TABLE, {}))
    except ValueError as error:
        raise ValueError(f"allocation(): {error}") from None
    if delays and lifecycle.engine() != "embedded":
        text = f'{TABLE}.{delays[0]} needs embedded brokers: start the instance with broker="embedded"'
        raise ValueError(f"allocation(): conf: {text}")
    return settings.conf


def make_submission(
    how: Mapping[str, Any], conf: Mapping[str, Any] | None, submission_of: Callable[..., Submission]
) -> Submission:
    """Build the request of `flux alloc` with ``FluxInstance._submission``. Raises TypeError and ValueError."""
    keywords = {name: value for name, value in how.items() if value is not None}
    for name in keywords:
        if name in SubmitKeywords.__optional_keys__ and name not in AllocationKeywords.__optional_keys__:
            raise TypeError(f"allocation(): {name}= has no effect, because the block keeps the test's streams")
    if keywords.keys() & {"nodes", "num_nodes"} and not keywords.keys() & {"num_tasks", "ntasks", "tasks"}:
        keywords.setdefault("exclusive", True)
    try:
        submission = submission_of(broker_command((), _BROKER_OPTIONS, conf), (), keywords)
    except (TypeError, ValueError) as error:
        raise type(error)(str(error).replace("submit():", "allocation():", 1)) from None
    set_instance_options(submission.jobspec, conf)
    return submission


class Allocation:
    """The variables of the instance in ``job``. ``add_outer`` adds those of the instance around it."""

    def __init__(self, job: Job, nested: Flux, lifecycle: Lifecycle, add_outer: AddVariables) -> None:
        self.job = job
        self.uri = nested.uri
        self._lifecycle = lifecycle
        self._add_outer = add_outer
        timeout, is_embedded = lifecycle.settings.timeout, lifecycle.engine() == "embedded"
        of_broker = ask_environment(nested, timeout, is_embedded=is_embedded)
        self._inside = program_environ(of_broker, self.uri, nested.getattr("jobid"))
        self._changed = {name for name, _ in job.env.items() ^ self._inside.items()} - _NOT_COPIED
        self._outside = add_outer(os.environ)

    def enter(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return ``environ`` as the shell of `flux alloc` would get it."""
        result = enter(self._add_outer(environ), self.uri, self._inside)
        for name in self._changed:
            result.pop(name, None)
            if name in self._inside:
                result[name] = self._inside[name]
        if fake_node.HOST in result:
            child_environment.contribute(result, "fake node", fake_node.COMMANDS, moves=False)
        return self._lifecycle.program_environ(result)

    def add_variables(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return ``environ`` for a program that starts in the allocation. The values that the test has set stay."""
        if environ.get("FLUX_URI") == self.uri:
            return Environment(self._lifecycle.program_environ(environ))
        chosen = (self._changed - {"FLUX_URI"}) & environ.keys()
        own = {name: environ[name] for name in chosen if environ[name] != self._outside.get(name)}
        return Environment(self.enter(environ) | own)


@contextlib.contextmanager
def inside(job: Job, how: Mapping[str, Any], lifecycle: Lifecycle, add_outer: AddVariables) -> Iterator[None]:
    """Wait for the instance in a new job, enter it, and end it afterwards. ``how`` has the job's keywords."""

    def make_environ() -> dict[str, str]:
        given = how.get("environment")
        return allocation.enter({**os.environ, **(how.get("env") or {})} if given is None else given)

    instance = JobInstance(job)
    with contextlib.ExitStack() as stack:
        try:
            with own_requests():
                allocation = Allocation(job, _wait_until_ready(instance, lifecycle), lifecycle, add_outer)
        except BaseException:
            _cancel(instance, lifecycle)
            raise
        # End the job inside the block, so that a thread which is still at work cannot reach the outer instance.
        try:
            if how.get("cwd") is not None:
                _enter_directory(stack, how["cwd"], instance.directory)
            stack.enter_context(entering(lifecycle, make_environ, allocation=allocation))
            yield
        except BaseException as error:
            try:
                _end(instance, lifecycle)
            except (OSError, ClockError) as second:
                error.add_note(str(second))
            raise
        _end(instance, lifecycle)


def _enter_directory(stack: contextlib.ExitStack, cwd: Path, directory: str) -> None:
    """This cannot be checked before the submission, because an earlier job may create the directory."""
    try:
        stack.enter_context(contextlib.chdir(directory))
    except OSError as error:
        problem = f"the block cannot run in {directory}: {error.strerror}"
        remedy = "pass a directory that the test can enter"
        raise type(error)(f"allocation(): cwd={os.fspath(cwd)!r}: {problem}; {remedy}") from None


def _wait_until_ready(instance: JobInstance, lifecycle: Lifecycle) -> Flux:
    _move_clock(instance, lifecycle, instance.has_left_queue, "cannot start")
    try:
        # The start of an instance takes no virtual time.
        with waiting.real_time:
            return instance.connect_when_ready()
    except (JobLookupError, JobTimeout) as error:
        raise type(error)(f"allocation(): {error}") from None


def _move_clock(instance: JobInstance, lifecycle: Lifecycle, is_done: Callable[[], bool], problem: str) -> bool:
    """Move a virtual clock until ``is_done()``. Return whether there is such a clock. Raises JobTimeout."""
    job, flux, timeout = instance.job, lifecycle.client, lifecycle.settings.timeout
    if "clock.mode" not in flux.lsattr():
        return False
    clock = InstanceClock(lambda: flux, timeout)
    try:
        with MovingClock(), clock._stepping():
            run_clock(clock, is_done, time.monotonic() + timeout, is_exact=True)
    except OutlivedError:
        raise
    except ClockError as error:
        reason = getattr(error, "_reason", "") or error
        raise JobTimeout(f"allocation(): job {job} {problem} ({reason})\n{instance.describe_wait()}") from None
    if not is_done():
        raise JobTimeout(f"allocation(): job {job} {problem} within {timeout:g} s\n{instance.describe_wait()}")
    return True


@own_requests()
def _end(instance: JobInstance, lifecycle: Lifecycle) -> None:
    """Shut the nested instance down, which cancels its jobs, and wait for the end of its job."""
    job = instance.job
    if not _is_reachable(instance, lifecycle):
        return
    # The instance may have exited, or be about to.
    with waiting.real_time, contextlib.suppress(OSError):
        instance.connect().rpc("shutdown.start", {"loglevel": LOG_ERR}, nodeid=0).get()
    try:
        if not _move_clock(instance, lifecycle, lambda: job.state == "INACTIVE", "cannot finish"):
            with contextlib.suppress(JobLookupError):
                job.wait_event("finish")
            # Like `flux alloc`, do not wait for a long epilog.
            with contextlib.suppress(TimeoutError):
                job.result(GRACE)
    except BaseException:
        _cancel(instance, lifecycle)
        raise


def _is_reachable(instance: JobInstance, lifecycle: Lifecycle) -> bool:
    """The test may have stopped, killed or restarted the outer instance."""
    return lifecycle.is_running and lifecycle.may_respond and instance.belongs_to(lifecycle.history)


def _cancel(instance: JobInstance, lifecycle: Lifecycle) -> None:
    with own_requests(), contextlib.suppress(OSError):
        if _is_reachable(instance, lifecycle):
            instance.job.cancel()

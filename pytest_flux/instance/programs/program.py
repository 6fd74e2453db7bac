"""A stand-in for an executable.

The executable is a small script in a directory at the front of PATH. Jobs inherit PATH from their submitter, so the
script is found in jobs, batch scripts and nested instances alike. It runs ``environment/stand_ins/stand_in.py``, a
real process that Flux can signal and time out. That process asks the test what to do, so that the answer can come
from a closure.

Job shells add the directory to environments that predate the stand-in (``environment/stand_ins/shell_list.py``).

A stand-in for a path is started by the job shell instead (``embedded/broker/exec/task_command.py``).
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.client import waiting
from pytest_flux.client.hints import EMBEDDED_MARKER, Hinting
from pytest_flux.clock.thresholds import LONGEST_KILL
from pytest_flux.embedded.broker.exec.task_command import with_path_stand_in
from pytest_flux.environment.stand_ins import shell_list, stand_in
from pytest_flux.instance import peers
from pytest_flux.instance.programs.call import Call
from pytest_flux.instance.programs.directory import (
    StandInDirectory,
    is_usable,
    link_into,
    make_directory_in,
    make_lasting_directory,
)
from pytest_flux.instance.programs.executable import check_name, file_name, write_executable
from pytest_flux.instance.programs.launch_directory import LaunchDirectory
from pytest_flux.instance.programs.launches import Launch, Launches
from pytest_flux.instance.programs.messages import make_answer, make_exec_answer
from pytest_flux.instance.programs.missing_path import find_missing_path
from pytest_flux.instance.programs.moment import find_moment
from pytest_flux.instance.programs.offering import add_programs, remove_programs
from pytest_flux.instance.programs.outcome import Behaviour, Outcome, Plan
from pytest_flux.instance.programs.reentry import (
    Executed,
    check_not_itself,
    find_callers,
    has_real_program,
    running_function,
)
from pytest_flux.instance.programs.server import Request, Server
from pytest_flux.instance.programs.stdin import Input
from pytest_flux.instance.programs.venues import Venues
from pytest_flux.instance.programs.waits import Task, TaskEnded, holding_clock, sharing_real_waits
from pytest_flux.protocol.job_request import counted
from pytest_flux.sandbox import own_directory
from pytest_flux.sandbox.access import install_stand_in
from pytest_flux.sandbox.link_guard import guard_links
from pytest_flux.sandbox.originals import Originals
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux._host import Host
    from pytest_flux.findings.log import FindingLog
    from pytest_flux.instance.broker_run import BrokerRun
    from pytest_flux.instance.job import Job
    from pytest_flux.instance.job_history import History
    from pytest_flux.instance.programs.listing import Listing
    from pytest_flux.instance.settings import Settings

__all__ = ["Call", "Program"]


class _StandInsAndFaults(Protocol):
    programs: list[Program]
    listing: Listing


class _Lifecycle(Protocol):
    settings: Settings
    run: BrokerRun
    findings: FindingLog
    history: History

    @property
    def injected(self) -> _StandInsAndFaults: ...

    @property
    def fixture_host(self) -> Host: ...

    @property
    def can_be_restored(self) -> bool: ...

    @property
    def may_respond(self) -> bool: ...

    def present_owners(self) -> list[str]: ...


class _Instance(Protocol):
    @property
    def lifecycle(self) -> _Lifecycle: ...

    def job(self, jobid: int, /) -> Job: ...


class Program(Hinting):
    """A stand-in for an executable, created by :meth:`FluxInstance.program`."""

    __module__ = "pytest_flux"

    name: str
    """The name or path that the program stands in for."""
    path: str
    """The path of the stand-in's own executable, for code that does not search PATH."""
    calls: list[Call]
    """The launches so far, in order."""

    def __init__(
        self,
        instance: _Instance,
        name: object,
        function: Callable[[Call], object] | None,
        keywords: Mapping[str, Any],
    ) -> None:
        self.name = check_name(name)
        self.calls = []
        self._behaviour = Behaviour(self.name, function, keywords)
        self._lifecycle = lifecycle = instance.lifecycle
        if "/" in self.name and lifecycle.run.engine() != "embedded":
            remedy = f"use program({os.path.basename(self.name)!r}) and pass its .path to the code that needs a path"
            if lifecycle.settings.broker != "embedded":
                remedy = f"set broker='embedded', or {remedy}. {EMBEDDED_MARKER}"
            problem = "only embedded brokers that were started for tests can intercept a path"
            raise ValueError(f"program({self.name!r}): {problem}; {remedy}")
        self._process = os.getpid()
        self._lock = _thread.allocate_lock()
        self._reinstalling = _thread.RLock()
        self._launches = Launches(self.calls)
        self._venues = Venues(lifecycle.run, instance.job)
        self._executed = Executed()
        self._inputs: list[Input] = []
        self._most_tasks = 0
        self._has_reported_path = False
        self._errors: list[BaseException] = []
        self._server: Server | None = None
        self._link: str | None = None
        self._is_offered = False
        self._originals: Originals | None = None
        self._listing = lifecycle.injected.listing
        # If others use the instance too, the jobs and daemons of earlier tests may still be running.
        self._owners = lifecycle.present_owners()
        has_clock = lifecycle.settings.clock is not None
        self._created = find_moment(lifecycle.history, may_respond=lifecycle.may_respond, has_clock=has_clock)
        # Our moment means nothing to other instances, so any job of these may be older than the stand-in.
        self._earlier_histories = {each.history for each in peers.running()}
        self._install()
        try:
            self._offer()
        except BaseException:
            self.close()
            raise
        lifecycle.injected.programs.append(self)
        lifecycle.fixture_host.add_finalizer(self._finish)

    def _install(self) -> None:
        """Write the files, and listen for calls."""
        lifecycle, run = self._lifecycle, self._lifecycle.run
        if run.pid is not None and (parent := lifecycle.fixture_host.stand_in_directory()):
            # Its file system may be full, or unable to hold sockets.
            with suppress(OSError):
                if is_usable(parent, run):
                    self._install_at(make_lasting_directory(parent))
                    return
        self._install_at(make_directory_in(run, is_exclusive=lifecycle.can_be_restored))

    def _install_at(self, directory: StandInDirectory) -> None:
        self._directory = directory
        # The link to a long rundir may be gone by the time that we clean up.
        self._location = os.path.realpath(directory.path)
        self.path = os.path.join(directory.path, "bin", file_name(self.name))
        try:
            self._write_files()
            self._server = Server(directory.address, self._answer_request, self._lifecycle.findings.add)
        except BaseException:
            self._uninstall()
            raise

    def _write_files(self) -> None:
        sandbox = self._lifecycle.run.sandbox
        self._python = None if sandbox is None else sandbox.python
        behaviour = self._behaviour
        write_executable(
            self.path,
            self._directory.address,
            None if behaviour.executes else behaviour.special_ranks,
            self._python,
            signals=behaviour.signals,
            may_react=behaviour.may_react,
        )
        if "/" in self.name:
            os.symlink(self.name, self.path + stand_in.REPLACES_SUFFIX)

    def _uninstall(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            server.close()
        discard_tree(self._location)

    def _offer(self) -> None:
        """Make the present run, and the subprocesses of the test, find the program."""
        run = self._lifecycle.run
        self._link = link_into(run, self._directory)
        if (sandbox := run.sandbox) is not None:
            settings = self._lifecycle.settings
            self._originals = Originals(sandbox, settings.sandbox, settings.sandbox_copy)
            # Its audit hook also reports the changes that our functions make.
            guard_links(sandbox, sandbox.directory)
            if "/" in self.name:
                install_stand_in(sandbox, self.name, self.path)
        self._is_offered = True
        self._list()
        if "/" not in self.name:
            self._listing.link(self.path, run, self._owners)
        add_programs(os.environ, [self])

    def _list(self) -> None:
        line = shell_list.format_line(self._created.earlier_jobs, self._owners, os.path.dirname(self.path))
        self._listing.put(self, line, self._lifecycle.run)

    def _note_restart(self, highest_jobid: float) -> None:
        """Internal: new brokers have started, in a state that has no higher job id."""
        self._created = self._created.after_restart(highest_jobid)
        self._list()

    def __repr__(self) -> str:
        return f"<Program {self.name}, {counted(len(self.calls), 'call')}>"

    def _is_available(self) -> bool:
        """Internal: whether the program belongs on PATH, which it does unless the instance is stopped."""
        if self._process == os.getpid():
            self._reinstall_if_lost()
        return self._is_offered

    def _reinstall_if_lost(self) -> None:
        """An instance with its own rundir survives a cleanup of TMPDIR, after which the real program would run."""
        run = self._lifecycle.run
        with self._reinstalling:
            is_lost = self._is_offered and not os.path.isdir(self._location)
            if is_lost and run.pid is not None and run.is_running and os.path.isdir(run.rundir):
                self._pause()
                self._resume()

    def _finish(self) -> None:
        if self in self._lifecycle.injected.programs:
            self._lifecycle.injected.programs.remove(self)
            self.close()
        self.check()

    def _pause(self) -> None:
        """Internal: withdraw the program, because the instance stops."""
        self._is_offered = False
        remove_programs(os.environ, [self])
        # In a forked child, the program still belongs to the parent.
        if self._process != os.getpid():
            return
        self._listing.remove(self)
        self._listing.unlink(self.path)
        if self._link is not None:
            with suppress(OSError):
                os.unlink(self._link)
            self._link = None
        if not self._directory.is_lasting:
            self._uninstall()
        self._abandon_inputs()

    def _resume(self) -> None:
        """Internal: offer the program again, because the instance has started."""
        if self._is_offered:
            return
        sandbox = self._lifecycle.run.sandbox
        if self._server is None or not os.path.lexists(self.path):
            self._uninstall()
            self._install()
        elif sandbox is not None and sandbox.python != self._python:
            discard_tree(os.path.dirname(self.path))
            self._write_files()
        self._offer()

    def close(self) -> None:
        """Internal: remove the program."""
        self._pause()
        if self._process == os.getpid():
            self._uninstall()
            self._abandon_inputs()

    def _abandon_inputs(self) -> None:
        while self._inputs:
            self._inputs.pop().abandon()

    def _take_errors(self) -> list[BaseException]:
        """Internal: return and forget the exceptions of the test's functions so far."""
        errors, self._errors = self._errors, []
        return errors

    def check(self) -> None:
        """Internal: raise the first exception of the test's functions, which ran in another thread."""
        most_tasks, self._most_tasks = self._most_tasks, 0
        if errors := self._take_errors():
            raise errors[0]
        highest = max(self._behaviour.special_ranks, default=0)
        if 0 < most_tasks <= highest:
            reason = f"the largest launch had only ranks below {most_tasks}"
            raise ValueError(f"program({self.name!r}): ranks={{{highest}: ...}} had no effect: {reason}")

    # -- in the threads of the server

    def _answer_request(self, request: Request) -> tuple[Any, ...]:
        callers = find_callers(request.pid)
        if self.name in callers or self._executed.includes(request.pid):
            return self._pass_to_real_program(request, is_of_function=self.name in callers)
        stdin = Input(self.name, request.stdin, request.pid, self._lifecycle.settings.timeout)
        if self._behaviour.executes:
            stdin.leave_to_program()
        self._inputs.append(stdin)
        is_recorded = False
        try:
            launch, rank, socket = self._join_launch(request)
            if self._behaviour.reads_stdin:
                stdin.wait_for_end()
            task = Task(request, rank, socket)
            launch.other_tasks.add(task)
            with launch.lock:
                is_recorded = launch.offer_input(rank, stdin)
                if launch.plan is None:
                    self._report_missing_path(launch.call)
                    with holding_clock(task), running_function(callers | {self.name}):
                        launch.plan = self._make_plan(launch, task)
                    launch.other_tasks.close()
                outcome = self._check_writes(request, launch.outcome_of(rank))
                # The clock stands still while a job is killed, so a program that its handler starts needs real time.
                or_real = bool(socket) and 0 < outcome.takes <= LONGEST_KILL and launch.is_being_killed()
        finally:
            stdin.release(is_recorded=is_recorded)
            for lifecycle in (self._lifecycle, *peers.running()):
                lifecycle.run.connections.close_own()
        if outcome.exec is not None:
            self._executed.add(request.pid)
            return make_exec_answer(request, self.name, with_path_stand_in(outcome.exec, request.env, request.cwd))
        return make_answer(request, outcome, socket, or_real=or_real)

    def _pass_to_real_program(self, request: Request, *, is_of_function: bool) -> tuple[Any, ...]:
        if request.stdin is not None:
            os.close(request.stdin)
        if not is_of_function or has_real_program(self.name, request.env, request.cwd):
            return make_exec_answer(request, self.name, [self.name, *request.argv[1:]])
        problem = f"the function has called {self.name}, but there is no real program to run"
        remedy = "install it, or return its results from the function, as in {'stdout': 'text'}"
        error = FileNotFoundError(f"program({self.name!r}): {problem}; {remedy}")
        return make_answer(request, self._fail(error), "", or_real=False)

    def _join_launch(self, request: Request) -> tuple[Launch, int, str]:
        """Return the launch of a process, its rank, and the socket of its clock."""
        with self._lock:
            venue, origin = self._venues.find(self._lifecycle.run, request)
            launch = self._launches.join([self.name, *request.argv[1:]], request.cwd, request.env, venue, origin)
            self._most_tasks = max(self._most_tasks, launch.size)
            return launch, origin.rank or 0, venue.clock

    def _report_missing_path(self, call: Call) -> None:
        with self._lock:
            if not self._has_reported_path and (finding := find_missing_path(call)):
                self._has_reported_path = True
                self._lifecycle.findings.add(finding)

    def _make_plan(self, launch: Launch, task: Task) -> Plan:
        try:
            with ExitStack() as guards:
                if self._originals is not None:
                    guards.enter_context(self._originals.guarding())
                if self._behaviour.has_function:
                    guards.enter_context(LaunchDirectory(launch.call, task.request.sandbox).applying())
                around_function = partial(self._sharing_waits, launch, task)
                plan = self._behaviour.decide(launch.call, launch.number, launch.size, around_function)
            if plan.common.exec is not None:
                check_not_itself(self.name, plan.common.exec[0], launch.call.cwd)
        except TaskEnded:
            # As in a parallel application, the other tasks wait for the lost one until Flux ends them.
            return launch.early_plan.without_end()
        except BaseException as error:  # noqa: BLE001 - also pytest.fail(); check() raises it again
            return Plan(self._fail(error), {})
        return plan

    @contextmanager
    def _sharing_waits(self, launch: Launch, first: Task, early_plan: Plan) -> Iterator[None]:
        def find_reactions(task: Task) -> Mapping[int, Outcome]:
            # The answer will report a refused write.
            with waiting.real_time, suppress(PermissionError):
                reactions = launch.early_reactions_of(task.rank)
                self._refuse_real_files(task.request, reactions.values())
                return reactions
            return {}

        launch.early_plan = early_plan
        with launch.other_tasks.waiting(first, find_reactions), sharing_real_waits(first):
            yield

    def _check_writes(self, request: Request, outcome: Outcome) -> Outcome:
        try:
            self._refuse_real_files(request, [outcome, *outcome.on_signal.values()])
        except PermissionError as error:
            return self._fail(error)
        return outcome

    def _refuse_real_files(self, request: Request, parts: Iterable[Outcome]) -> None:
        """Raise PermissionError if a process would write to real files, because it runs outside the sandbox."""
        if self._originals is not None and request.sandbox == own_directory():
            for each in parts:
                self._originals.check_writes(self.name, request.cwd, each.writes)

    def _fail(self, error: BaseException) -> Outcome:
        """Keep an error for :meth:`check`, and return the outcome of a process that reports it."""
        self._errors.append(_safe_for_teardown(self.name, error))
        text = "".join(traceback.format_exception(error))
        return Outcome(status=stand_in.CANNOT_RUN, stderr=text.encode(errors="backslashreplace"))


def _safe_for_teardown(name: str, error: BaseException) -> BaseException:
    """Wrap exceptions such as KeyboardInterrupt, after which pytest would skip the rest of the teardown."""
    # The exceptions of pytest.fail() and pytest.skip() have the attribute pytrace.
    if isinstance(error, Exception) or hasattr(error, "pytrace"):
        return error
    wrapped = RuntimeError(f"program({name!r}): the function raised {error!r}")
    wrapped.__cause__ = error
    return wrapped

"""The job shell: it runs all tasks of a job on one node.

It first makes all preparations, then starts the tasks on command. So no task starts before all shells are ready.
``report`` is called with the messages to the job on rank 0: see messages.py.
"""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.exec import options
from pytest_flux.embedded.broker.exec.condensing import starts_instance
from pytest_flux.embedded.broker.exec.gpus import is_constrained
from pytest_flux.embedded.broker.exec.job_tmpdir import Directories, make_tmpdir
from pytest_flux.embedded.broker.exec.messages import (
    CreditRequest,
    ExceptionNote,
    Exchange,
    Exited,
    GaveUp,
    OutputLines,
    Ready,
    Report,
    Running,
    TaskExit,
    TasksDone,
)
from pytest_flux.embedded.broker.exec.option_types import check_attributes, check_types
from pytest_flux.embedded.broker.exec.options import (
    DEBUG,
    ERROR,
    FATAL,
    TRACE,
    WARNING,
    ShellFailure,
    failure_of,
    is_set,
)
from pytest_flux.embedded.broker.exec.output import Credit, Output, log_line
from pytest_flux.embedded.broker.exec.placement import Placement, place
from pytest_flux.embedded.broker.exec.pmi import ShellPmi, pmi_name, pmi_values, pmi_versions
from pytest_flux.embedded.broker.exec.shell_pool import SharedProcess, ShellProcesses
from pytest_flux.embedded.broker.exec.shell_process import ShellProcess, find_by_directory, send_signal
from pytest_flux.embedded.broker.exec.stage_in import Staging, stage_in_options
from pytest_flux.embedded.broker.exec.streams import is_stream
from pytest_flux.embedded.broker.exec.task import Task
from pytest_flux.embedded.broker.exec.task_setup import TaskSetup, job_text
from pytest_flux.embedded.broker.exec.terminal import Terminal, TerminalOptions, adds_first_task, terminal_options
from pytest_flux.embedded.broker.lifecycle.runat import program_environ
from pytest_flux.environment import scratch, site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes
from pytest_flux.protocol.limits import MAX_CONDENSED_TASKS
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.wait_status import exit_code

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.exec.usage import Usage
    from pytest_flux.reactor.reactor import Reactor

_PMI_FD = 20
"""The descriptor of a task's PMI connection. Scripts and shells often use lower numbers."""

_AT_ONCE = 100
"""If a job is killed before its tasks have started, this many tasks are skipped in one round of the reactor."""

_MANY_NODES = 16
"""A job on more fake nodes than this saves processes (see shell_pool.py)."""

_FINAL = (signal.SIGTERM, signal.SIGALRM, signal.SIGKILL)
"""After one of these signals, a terminal does not wait for a client to read the output of a task that has ended."""


class Shell:
    """One job shell. ``jobspec`` includes the environment."""

    placement: Placement
    output: Output
    _setup: TaskSetup
    _terminal_options: TerminalOptions | None = None

    def __init__(
        self,
        reactor: Reactor,
        attributes: Attributes,
        config: Mapping[str, Any],
        rank: int,
        directories: Directories,
        processes: ShellProcesses,
        job_id: int,
        jobspec: dict[str, Any],
        resources: ResourceSet,
        report: Callable[[Report], None],
        placement: Placement | None = None,
    ) -> None:
        self.reactor = reactor
        self.attributes = attributes
        self._config = config
        self._rank = rank
        self.job_id = job_id
        self.jobspec = jobspec
        self.options = options.shell_options(jobspec)
        self.report = report
        self._job = job_text(job_id, jobspec)
        self.tasks: list[Task] = []
        self.is_over = False
        self._has_exited = False
        self._has_run = False
        self._is_throttled = self._is_backlogged = self._is_broke = False
        self.credit: Credit | None = None
        self._resources = resources
        self._placed = placement
        self._directories = directories
        self._processes = processes
        self._process: ShellProcess | None = None
        self._tmpdir = ""
        self._pmi: ShellPmi | None = None
        self._staging: Staging | None = None
        self._usage: Usage | None = None
        self._oom_adjustment: int | None = None
        self._told_exit = False
        self._settled = 0
        self._code = 0
        self._fatal_status = self._status = 0
        self._number = (list(resources) if placement is None else placement.ranks).index(rank)
        self._is_one_of_many = attributes.has_fake_nodes and self._number > 0 and len(resources) > _MANY_NODES

    # -- start

    def prepare(self) -> None:
        """Make all preparations that can fail, then report Ready, or Exited after a failure."""
        shell = self._number
        try:
            check_attributes(self.jobspec["attributes"].get("system", {}))
            tmpdir = make_tmpdir(self.jobspec)
            self._tmpdir = self._directories.make(self._job, shell, tmpdir or "/tmp")
            self.placement = self._placed or self._place_tasks()
            self._setup = TaskSetup(
                self.reactor.clock,
                self.attributes,
                self._rank,
                self.job_id,
                self._job,
                self.jobspec,
                self.placement,
                self._tmpdir,
                self._send_output,
                self._take_process,
            )
            self.output = self._setup.output
            for message in options.check_options(self.options, len(self._resources), shell):
                self.output.log(*message)
            # Second, because the checks above have flux-core's more specific messages.
            check_types(self.options)
            if shell:
                marks = options.output_marks(self.options)
                self.credit = Credit(*marks, lambda count: self.report(CreditRequest(count)), self._broke)
            self._terminal_options = terminal_options(self.options)
            if "oom" in self.options or "sysmon" in self.options:
                self._prepare_usage()
            if not shell and adds_first_task(self.options):
                self.output.log(WARNING, "pty: adding pty to rank 0 for interactive support", "pty")
            self._setup.prepare(self._config, has_tmpdir=tmpdir is not None)
            if (path := self._setup.input_path) is not None and is_stream(path):
                explain(f"a job has {path} as its input file, which Flux's job shell cannot open; omit the option")
                text = f"error opening input file '{path}': {os.strerror(errno.ENXIO)}"
                raise ShellFailure(text, component="input.file")
            self.tasks = [Task(self, task) for task in self._setup.tasks]
            if self.tasks:
                self.output.check(self.tasks[0].tags)
            for task in self.tasks:
                task.terminal = self._terminal_of(task)
            self._start_pmi()
            if not shell:
                self._debug(f"input batch timeout = {options.batch_timeout(self.options):.3f}s", "input.util")
            self._stage_in(shell)
        except Exception as error:  # noqa: BLE001 - see failure_of
            self._die_of(error)

    def _place_tasks(self) -> Placement:
        # Rank 0 adds this key for the shells at other brokers: see Link.start.
        if "condensed" not in self.jobspec:
            return place(self.jobspec, self._resources, self.options)
        placement = place(self.jobspec, self._resources, self.options, limit=MAX_CONDENSED_TASKS)
        return placement._replace(condensed=tuple(self.jobspec["condensed"]))

    def _stage_in(self, shell: int) -> None:
        """Open the output files. If the option ``stage-in`` is set, copy archives first."""
        wanted, messages = stage_in_options(self.options, shell, self._tmpdir)
        for message in messages:
            self.output.log(*message)
        if wanted is None:
            self._open_files(None)
            return
        flux = f"{scratch.bin_parent(self.attributes.get('rundir') or '')}/bin/flux"
        self._staging = Staging(
            self.reactor,
            self._take_process(),
            flux,
            program_environ(os.environ, self.attributes.get("local-uri") or "", None),
            self.output.directory,
            wanted,
            self.output.log,
            options.verbosity(self.options),
            self._open_files,
        )
        self._staging.start()

    def _open_files(self, failure: ShellFailure | None) -> None:
        if failure is not None:
            self.die(failure)
        else:
            self.output.open(self._setup.tasks, self._prepared, running=False)

    def _prepared(self, failure: ShellFailure | None) -> None:
        if self.is_over:
            return
        if failure is not None:
            self.die(failure)
            return
        if not self._number:
            self.output.redirect(self.placement.ntasks, len(self.placement.ranks))
        self.report(Ready())

    def _take_process(self) -> ShellProcess:
        """Get the process that opens files and starts tasks. ShellFailure if it cannot be started."""
        if self._process is None:
            try:
                if self._is_one_of_many and starts_instance(self.jobspec):
                    callbacks = self._process_ended, self._backlogged
                    self._process = self._processes.share(self.job_id, self._rank, *callbacks)
                else:
                    self._process = self._processes.take(self._setup.job_cpus)
                    self._process.ended, self._process.backlogged = self._process_ended, self._backlogged
            except OSError as error:
                self.reactor.note_errno(error.errno)
                raise ShellFailure(f"error starting the shell's process: {error.strerror}") from None
        return self._process

    def _debug(self, text: str, component: str = "") -> None:
        """Log a message if the option ``verbose`` is set."""
        if is_set(self.options, "verbose"):
            self.output.log(DEBUG, text, component)

    def _trace_pmi(self, line: str) -> None:
        self.output.log(TRACE, line, "pmi-simple")

    def _send_output(self, stream: str, size: int, text: str) -> None:
        self.report(OutputLines(stream, size, text))
        if self.credit is not None:
            self.credit.spend(text.count("\n"))

    def _start_pmi(self) -> None:
        wanted = str(self.options.get("pmi", "simple")).split(",")
        if not {"simple", "pmi1", "pmi2"} & set(wanted) or not self.tasks:
            return
        alone = len(self.placement.ranks) == 1 or self._setup.pmi_size == 1
        self._debug("simple wire protocol is enabled", "pmi-simple")
        self._pmi = ShellPmi(
            self.reactor,
            size=self._setup.pmi_size,
            local_ranks=[task.rank for task in self._setup.tasks],
            taskmap=self.placement.taskmap,
            versions=pmi_versions(self.jobspec),
            name=pmi_name(
                self._job,
                self._resources.starttime,
                self.jobspec["tasks"][0]["command"][0],
            ),
            values=pmi_values(
                self.attributes,
                self.placement.taskmap,
                self.options,
                is_constrained=is_constrained(self.jobspec, self._config),
            ),
            exchange=None if alone else self.report,
            abort=lambda note: self.report(ExceptionNote(note)),
            failed=self.die,
            warn=lambda text: self.output.log(WARNING, text, "pmi-simple"),
            trace=self._trace_pmi if options.verbosity(self.options) > 1 else None,
        )

    # -- running

    def run(self) -> None:
        """Start the tasks, and report Running."""
        if not self._has_run:
            self._has_run = True
            if self._is_one_of_many:
                self._processes.in_turn(self._open_shared_files)
            else:
                self._open_shared_files()

    def _open_shared_files(self) -> None:
        if not self.is_over:
            try:
                self.output.open([task.tags for task in self.tasks], self._opened, running=True)
            except ShellFailure as failure:
                self.die(failure)

    def _opened(self, failure: ShellFailure | None) -> None:
        if failure is not None:
            self.die(failure)
        else:
            self._setup.log_messages()
            self._start_next(iter(self.tasks))

    def _prepare_usage(self) -> None:
        """Read the options ``sysmon`` and ``oom.adjust``. Raises ShellFailure.

        Few jobs use these options, so their module is only imported here.
        """
        from pytest_flux.embedded.broker.exec.usage import Usage, oom_adjustment

        self._oom_adjustment = oom_adjustment(self.options)
        # flux-core only looks whether the key exists.
        if "sysmon" in self.options:
            self._usage = Usage(self.reactor.clock, self.options, self.output.log)

    def _start_next(self, tasks: Iterator[Task]) -> None:
        if self.is_over:
            return
        for _ in range(_AT_ONCE):
            task = next(tasks, None)
            # The first task always starts, so that a missing program has the same status however late our turn is.
            if task is None or task is self.tasks[0] or not task.forgo():
                break
        else:
            self.reactor.call_soon(lambda: self._start_next(tasks))
            return
        if self.is_over:
            return
        if task is None:
            self.report(Running([task.pid for task in self.tasks]))
            if self._usage is not None:
                self._usage.begin()
            self._check_end()
            return
        try:
            self._start(task, tasks)
        except Exception as error:  # noqa: BLE001 - see failure_of
            self._die_of(error)

    def _start(self, task: Task, others: Iterator[Task]) -> None:
        process = self._take_process()
        inherited = {}
        if self._pmi is not None:
            inherited[_PMI_FD] = self._pmi.connect(task.tags.rank, task.settle).detach()
        program = self._setup.program(task.tags, _PMI_FD if inherited else -1)

        def started(errnum: int) -> None:
            if not errnum:
                if self._oom_adjustment is not None:
                    from pytest_flux.embedded.broker.exec.usage import adjust_oom

                    adjust_oom(task.pid, self._oom_adjustment, self._debug)
                self._start_next(others)
                return
            self.reactor.note_errno(errnum)
            code = {errno.ENOENT: 127, errno.EACCES: 126, errno.EPERM: 126}.get(errnum, 1)
            where = f"task {task.tags.rank} (host {self.attributes.host_in(self._resources, self._rank)})"
            self.die(ShellFailure(f"{where}: start failed: {program.argv[0]}: {os.strerror(errnum)}", code))

        cpus = self._setup.cpus[task.tags.local_id]
        task.start(process, program, cpus, self._setup.input_path, inherited, started)

    def _terminal_of(self, task: Task) -> Terminal | None:
        chosen, rank = self._terminal_options, task.tags.rank
        if chosen is None or not chosen.covers(rank):
            return None
        if chosen.interactive and not rank and self._number:
            explain(
                "a job with -o pty.interactive never finishes if its task map moves task 0 off the first node, where "
                "Flux looks for the terminal; keep task 0 on the first node"
            )
        # Clients can only attach to the terminal of task 0. Write the output of all other terminals to the job's
        # output.
        captured = task.captured if chosen.capture or rank or not chosen.interactive else None

        def changed() -> None:
            task.settle()
            self._check_end()

        return Terminal(self.reactor, changed, captured, awaits_client=chosen.interactive and not rank)

    def terminal(self, rank: int) -> Terminal | None:
        """The terminal of a task, if it has one."""
        return next((task.terminal for task in self.tasks if task.tags.rank == rank), None)

    def is_connected(self, task: Task) -> bool:
        """See TaskOwner in task.py."""
        return self._pmi is not None and self._pmi.is_connected(task.tags.rank)

    def task_ended(self, task: Task) -> None:
        """See TaskOwner in task.py."""
        assert task.status is not None
        self._code = max(self._code, exit_code(task.status))
        self._debug(f"task {task.tags.rank} complete status={exit_code(task.status)}")
        if self._pmi is not None:
            self._pmi.disconnect(task.tags.rank)
        if not self._told_exit:
            self._told_exit = True
            self.report(TaskExit(task.info()))
        self._check_end()

    def _check_end(self) -> None:
        # Skip the tasks that were already settled at the last call: they stay settled, and there may be thousands.
        while self._settled < len(self.tasks) and self.tasks[self._settled].is_settled:
            self._settled += 1
        if self.is_over or self._settled < len(self.tasks):
            return
        if len(self._resources) > 1:
            self.report(TasksDone())
        if self._number or len(self._resources) == 1:
            self.finish()

    def finish(self) -> None:
        """Exit, because all tasks have ended."""
        if not self._number:
            self._debug("all shells report tasks complete", "tasks-complete")
        if self._crashes_at_exit():
            explain(
                "Flux's job shell crashes at the end of a job with -o verbose or -o sysmon if its nodes share a file "
                "for standard error; omit the option, or put {{node.id}} in the name of the file"
            )
            self._finish(signal.SIGSEGV)
            return
        if self._usage is not None:
            self._usage.end()
        self._debug(f"exit {self._code}")
        self._finish(self._code << 8)

    def _crashes_at_exit(self) -> bool:
        """flux-core's shell drops its link to the leading shell after the last task, and then logs through it."""
        logs = options.verbosity(self.options) > 0 or self._usage is not None
        return (
            logs
            and site_environ.has(changes.SHELL_LOGS_AFTER_CLOSE)
            and any(self.output.logs_through_leader(task.tags) for task in self.tasks[:1])
        )

    # -- commands

    def kill_event(self, signum: object) -> None:
        """Handle a kill event, which may contain an invalid signal."""
        if not isinstance(signum, int) or isinstance(signum, bool):
            self.output.log(WARNING, "kill: ignoring malformed event", "kill")
        elif signum not in signal.valid_signals():
            for task in self.tasks:
                if task.is_running:
                    text = f"kill task {task.tags.rank}: signal {signum}: {os.strerror(errno.EINVAL)}"
                    self.output.log(ERROR, text)
        else:
            self.kill(signum)

    def kill(self, signum: int) -> None:
        """Send a signal to all tasks. Do nothing if the shell has not yet been told to start them."""
        if not self._has_run:
            return
        for task in self.tasks:
            task.kill(signum)
            if task.terminal is not None and signum in _FINAL:
                task.terminal.forsake()

    def write(self, ranks: frozenset[int] | None, data: bytes, *, eof: bool) -> None:
        """Write to the standard input of some tasks, or of all if ``ranks`` is None."""
        for task in self.tasks:
            if ranks is None or task.tags.rank in ranks:
                task.write(data, eof=eof)

    @property
    def is_paused(self) -> bool:
        """Whether the shell has stopped reading the output of its tasks."""
        return self._is_throttled or self._is_backlogged or self._is_broke

    def pause(self, paused: bool) -> None:
        """Stop or resume reading the output of tasks, because the broker requests that."""
        self._is_throttled = paused
        self._check_pause()

    def _broke(self, broke: bool) -> None:
        """Stop reading output while there are no credits for sending it to the leading shell."""
        self._is_broke = broke
        self._check_pause()
        self._debug(f"flow control {'stop' if broke else 'start'}", "output.client")

    def _backlogged(self, backlogged: bool) -> None:
        """Stop reading output while the shell's process has too much left to write to files."""
        self._is_backlogged = backlogged
        self._check_pause()

    def _check_pause(self) -> None:
        for task in self.tasks:
            task.pause(self.is_paused)

    def exchanged(self, exchange: Exchange) -> None:
        """End a PMI barrier, because all its shells have entered it."""
        if self._pmi is not None:
            self._pmi.exchanged(exchange)

    # -- end

    def die(self, failure: ShellFailure) -> None:
        """Fail, and kill everything that is running."""
        if self.is_over or self._fatal_status:
            return
        self._fatal_status = failure.code << 8
        for level, text, component in (*failure.messages, (FATAL, failure.text, failure.component)):
            if hasattr(self, "output"):
                self.output.log(level, text, component)
            else:
                now = self.reactor.clock.time()
                self._send_output("log", 0, log_line(now, self._number, level, text, component))
        if not isinstance(failure, options.UnreadableJobspec):
            self.report(GaveUp(failure.text, failure.wait_status))
        self._finish(self._fatal_status)

    def _die_of(self, error: Exception) -> None:
        # A ShellFailure may have replaced the error, as when a job's files cannot be written.
        if isinstance(cause := error if isinstance(error, OSError) else error.__context__, OSError):
            self.reactor.note_errno(cause.errno)
        self.die(failure_of(error))

    def destroy(self, signum: int = signal.SIGKILL) -> None:
        """Kill everything immediately, as a shell process would do if it got the signal ``signum``."""
        self._finish(self._fatal_status or signum, waits=False)

    def _process_ended(self, status: int) -> None:
        """Called when the shell's process was killed, by a task or by somebody else. This ends the shell."""
        self._finish(self._status if self.is_over else status, waits=False)

    def _finish(self, status: int, *, waits: bool = True) -> None:
        """End the tasks, and exit. If ``waits``, exit only when the output has been written to its files."""
        if not self.is_over:
            self.is_over = True
            self._status = status
            for task in self.tasks:
                task.destroy(kill=self._process is None or not self._process.spares_tasks)
            if self._pmi is not None:
                self._pmi.close()
            if self._staging is not None:
                self._staging.close()
            if self._usage is not None:
                self._usage.stop()
            if waits and hasattr(self, "output"):
                self.output.close(self._exit)
                return
        if not waits or not hasattr(self, "output"):
            self._exit()

    def _exit(self) -> None:
        if self._has_exited:
            return
        self._has_exited = True
        if isinstance(self._process, SharedProcess):
            if any(task.is_running for task in self.tasks) and not self._process.spares_tasks:
                # This follows the death of a process of our own, but the shared one lives on.
                for pid in find_by_directory(self._tmpdir):
                    send_signal(pid, signal.SIGKILL, to_group=False)
            self._processes.leave(self.job_id, self._rank)
        elif self._process is not None:
            self._processes.give(self._process)
        if self._tmpdir:
            self._directories.remove(self._tmpdir)
        self.report(Exited(self._status))

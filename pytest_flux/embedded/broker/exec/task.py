"""One task: its process, its standard streams, and its end."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.exec.mustache import TagsOfTask
from pytest_flux.embedded.broker.exec.output import Output
from pytest_flux.embedded.broker.exec.shell_process import ShellProcess, send_signal
from pytest_flux.embedded.broker.exec.streams import make_stream
from pytest_flux.embedded.broker.exec.terminal import Terminal
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import schedulers
from pytest_flux.protocol.wait_status import exit_code
from pytest_flux.reactor.pipe import CHUNK, LineBuffer, PipeReader, PipeWriter
from pytest_flux.reactor.program import STDERR, STDIN, STDOUT, Program, close_all
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.current_process import signal_leaderless_group

_LONGEST_LINE = 1 << 22
"""Longer lines, in bytes, are passed on in pieces. This is the size of the buffer in flux-core's libsubprocess."""

_LONGEST_BINARY_LINE = 1 << 18
"""The limit for a stream that contains NUL, which has six characters in JSON. 4 MiB of it would take 250 MB."""

_DEADLY = (signal.SIGKILL, signal.SIGTERM)

_FIRST_READ = 1 << 12
_MANY_LINES = 1000
"""The most lines that are processed at once. Each line becomes an event of some hundred bytes.

Programs such as `yes` write many short lines, and processing all of them at once would delay everything else.
"""


class TaskOwner(Protocol):
    """The methods of a shell that its tasks use."""

    reactor: Reactor
    output: Output

    @property
    def is_paused(self) -> bool:
        """Whether the output of tasks must not be read at the moment."""

    def is_connected(self, task: Task) -> bool:
        """Whether the task's connection to PMI is open."""

    def task_ended(self, task: Task) -> None:
        """Called when a task has ended, and all its streams and its connection to PMI are closed."""


class Task:
    """A task of a shell."""

    def __init__(self, owner: TaskOwner, tags: TagsOfTask) -> None:
        self.owner = owner
        self.tags = tags
        self.pid = 0
        self.status: int | None = None
        self._leads_group = True
        self._readers: list[PipeReader] = []
        self._ends: dict[int, int] = {}
        self._is_torn_down = False
        self._early_signals: list[int] = []
        self._stdin: PipeWriter | None = None
        # A shell starts its tasks one by one, and clients send input from the moment at which it is ready.
        self._early_input: list[tuple[bytes, bool]] | None = []
        self._is_over = False
        self.terminal: Terminal | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process was started and has not ended."""
        return self.pid > 0 and self.status is None

    @property
    def is_settled(self) -> bool:
        """Whether the task has ended and all its streams are closed, so that nothing more can happen."""
        return self.status is not None and not self.is_open and (self.terminal is None or not self.terminal.is_open)

    @property
    def is_open(self) -> bool:
        """Whether more output may arrive, from the task or from processes that it has left in the background.

        As in flux-core, the result is also True while the task's connection to PMI is open. So a server that a script
        has left in the background still belongs to the job if it has inherited the connection.
        """
        return (
            any(reader.is_open for reader in self._readers)
            or (self.terminal is not None and self.terminal.is_capturing)
            or self.owner.is_connected(self)
        )

    def forgo(self) -> bool:
        """If the task got a deadly signal before its start, treat the task as ended, and return True."""
        self.status = next((signum for signum in self._early_signals if signum in _DEADLY), None)
        if self.status is None:
            return False
        self._is_over = True
        for stream in ("stdout", "stderr"):
            self.owner.output.end(stream, self.tags.rank)
        self.owner.task_ended(self)
        return True

    def start(
        self,
        process: ShellProcess,
        program: Program,
        cpus: frozenset[int] | None,
        input_path: str | None,
        inherited: Mapping[int, int],
        started: Callable[[int], None],
    ) -> None:
        """Start the program on ``cpus``, through the shell's process. Then call ``started`` with an errno, or 0.

        The program reads ``input_path`` as standard input, if that is set, or else the data that ``write`` sends.
        ``inherited`` has further descriptors, by their numbers in the program; they are closed here.
        """
        self._leads_group = program.group is not None
        if pedantic.is_enabled():
            # Nested instances inherit the mode, whatever environment the job was submitted with.
            program = program._replace(environ={**program.environ, pedantic.VARIABLE: "1"})
        if os.environ.get(schedulers.VARIABLE) == "fluxion" and schedulers.VARIABLE not in program.environ:
            # Likewise, where Fluxion is installed, every instance loads it.
            program = program._replace(environ={**program.environ, schedulers.VARIABLE: "fluxion"})
        streams: dict[int, int] = {}
        try:
            if self.terminal is None:
                for stream in (STDOUT, STDERR):
                    self._ends[stream], streams[stream] = make_stream()
                if input_path is None:
                    streams[STDIN], end = make_stream()
                    self._stdin = PipeWriter(self.owner.reactor, end)
        except OSError as error:
            close_all((*streams.values(), *inherited.values()))
            started(error.errno or errno.EMFILE)
            return
        early_input, self._early_input = self._early_input or [], None
        for data, eof in early_input:
            self.write(data, eof=eof)
        if self.terminal is not None:
            program, input_path, self._leads_group = program._replace(terminal=self.terminal.path), None, True

        def answered(pid: int, errnum: int) -> None:
            self._started(pid)
            started(errnum)

        process.spawn(program, cpus, {**streams, **inherited}, input_path, answered, self._exited)

    def _started(self, pid: int) -> None:
        """Called when the program was started, or with a ``pid`` of 0 if that has failed."""
        self.pid = pid
        if self._is_over:
            # The shell has ended while the task was being started.
            if pid:
                self._kill(signal.SIGKILL)
            return
        if not pid:
            return
        if self.terminal is not None:
            self.terminal.pause(self.owner.is_paused)
            self.terminal.started()
        else:
            ends, self._ends = self._ends, {}
            self._readers = [self._read("stdout", ends[STDOUT]), self._read("stderr", ends[STDERR])]
        for signum in self._early_signals:
            self._kill(signum)

    def _read(self, stream: str, descriptor: int) -> PipeReader:
        output, rank = self.owner.output, self.tags.rank
        lines = LineBuffer(_LONGEST_LINE if output.by_line(stream) else 1)

        def read(data: bytes) -> None:
            if b"\0" in data:
                lines.longest = min(lines.longest, _LONGEST_BINARY_LINE)
            pieces = lines.feed(data)
            if self.status is not None and os.WIFSIGNALED(self.status):
                pieces = output.condense_leftovers(stream, rank, pieces)
                reader.chunk = CHUNK
            elif pieces:
                reader.chunk = min(CHUNK, max(_FIRST_READ // 2, _MANY_LINES * len(data) // len(pieces)))
            if pieces:
                output.write(stream, rank, pieces)
            if not data:
                output.end(stream, rank)
                self.settle()

        reader = PipeReader(self.owner.reactor, descriptor, read)
        reader.chunk = _FIRST_READ
        if self.owner.is_paused:
            reader.pause(True)
        return reader

    def captured(self, data: bytes) -> None:
        """Called with the data that the task has written to its terminal."""
        self.owner.output.write("stdout", self.tags.rank, [data])

    def write(self, data: bytes, *, eof: bool) -> None:
        """Write to the task's standard input, or keep the data until the task starts."""
        if self._early_input is not None:
            self._early_input.append((data, eof))
        elif self._stdin is not None:
            if data:
                self._stdin.write(data)
            if eof:
                self._stdin.end()

    def kill(self, signum: int) -> None:
        """Send a signal to the task and its process group, or keep the signal if the task has not started yet.

        As in flux-core, the background processes of a task that has exited do not get the signal. A cancelled job
        waits for them until its shell is killed.
        """
        if self.is_running:
            self._kill(signum)
        elif not self.pid:
            self._early_signals.append(signum)
        elif self.is_open and self._is_torn_down:
            self._kill(signum)
        elif self.is_open and self._has_leftovers():
            explain("a signal missed the background processes of a task that had exited; let the task wait for them")

    def tear_down(self) -> None:
        """Terminate the background processes even if the task has exited, because their test is over."""
        self._is_torn_down = True
        if self.pid and self.is_open and not self.is_running:
            self._kill(signal.SIGTERM)

    def _has_leftovers(self) -> bool:
        try:
            signal_leaderless_group(self.pid, 0)
        except OSError:
            # Nothing is left; we have just not read the end of the output yet.
            return False
        return True

    def _kill(self, signum: int) -> None:
        if self.status is None:
            send_signal(self.pid, signum, to_group=self._leads_group)
        elif self._leads_group:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                signal_leaderless_group(self.pid, signum)

    def destroy(self, *, kill: bool) -> None:
        """Close the streams and, with ``kill``, kill the task's remaining processes. The shell is not notified."""
        self._is_over = True
        if kill and self.pid and (self.status is None or self.is_open):
            self._kill(signal.SIGKILL)
        for reader in self._readers:
            reader.close()
        close_all(self._ends.values())
        self._ends.clear()
        if self._stdin is not None:
            self._stdin.close()
            self._stdin = None
        if self.terminal is not None:
            self.terminal.close()

    def pause(self, paused: bool) -> None:
        """Stop or resume reading the output."""
        for reader in self._readers:
            reader.pause(paused)
        if self.terminal is not None:
            self.terminal.pause(paused)

    def info(self) -> dict[str, Any]:
        """The context of the event ``shell.task-exit``, for a task that has ended."""
        status = self.status or 0
        signum = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        return {
            "localid": self.tags.local_id,
            "rank": self.tags.rank,
            "state": "Exited",
            "pid": self.pid,
            "wait_status": status,
            "signaled": signum,
            "exitcode": exit_code(status),
        }

    def _exited(self, status: int) -> None:
        self.status = status
        if self._stdin is not None:
            self._stdin.close()
            self._stdin = None
        if self.terminal is not None:
            self.terminal.exited(status)
        self.settle()

    def settle(self) -> None:
        """If the task has ended and all its streams are closed, notify the shell."""
        if not self._is_over and self.status is not None and not self.is_open:
            self._is_over = True
            if self.terminal is not None:
                for stream in ("stdout", "stderr"):
                    self.owner.output.end(stream, self.tags.rank)
            self.owner.task_ended(self)

"""Pass on the output of a shell's tasks: through rank 0 to the KVS (RFC 24), or to files.

``output.client.hwm`` and ``.lwm`` limit how much output may be on its way to the leading shell. A shell begins with
``hwm`` credits, and spends one for each output event. When only ``lwm`` are left, it requests more. When none are
left, it stops reading from its tasks until new credits arrive (flux-core's shell/output/client.c).
"""

from __future__ import annotations

import base64
import errno
import json
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from pytest_flux.embedded.broker.exec.mustache import Tags, TagsOfTask
from pytest_flux.embedded.broker.exec.options import ERROR, OutputOptions, ShellFailure, plugin_failure
from pytest_flux.embedded.broker.exec.shell_process import ShellProcess
from pytest_flux.embedded.broker.exec.streams import is_stream
from pytest_flux.embedded.stderr_copy import StderrCopy
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes
from pytest_flux.protocol.eventlog import encode_event, make_event
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.json_value import compact
from pytest_flux.reactor.clock import Clock
from pytest_flux.sandbox import is_inside
from pytest_flux.sandbox.output_files import note_sandbox
from pytest_flux.sandbox.reports import report_protected_output

_LEVELS = ("FATAL", "FATAL", "FATAL", "ERROR", " WARN", None, "DEBUG", "TRACE")

_MAX_LEFTOVERS = 100_000
"""The number of lines of killed tasks that a shell passes on one by one. Further lines are joined.

Hundreds of tasks that write without pause can leave millions of lines in their pipes, and the user who cancelled the
job should not have to wait for them.
"""

Send = Callable[[str, int, str], None]
"""Called with the name of a stream, a number of bytes, and the lines for ``guest.output`` that contain them."""


def data_lines(now: float, stream: str, rank: int, pieces: Sequence[bytes]) -> str:
    """The events for pieces of output (RFC 24). They are built as text, because this must be fast."""
    head = f'{{"timestamp":{now!r},"name":"data","context":{{"stream":"{stream}","rank":"{rank}",'
    lines = []
    for piece in pieces:
        try:
            lines.append(f'{head}"data":{compact(piece.decode())}}}}}\n')
        except UnicodeDecodeError:
            lines.append(f'{head}"encoding":"base64","data":"{base64.b64encode(piece).decode()}"}}}}\n')
    return "".join(lines)


def cut(lines: str, size: int) -> str:
    """Cut off data events at the end of ``lines``, so that at most ``size`` bytes of data remain."""
    kept = []
    for line in lines.split("\n")[:-1]:
        size -= len(decode_io(json.loads(line)["context"]).data)
        if size < 0:
            break
        kept.append(line + "\n")
    return "".join(kept)


def end_line(now: float, stream: str, rank: int) -> str:
    """The event that ends a stream."""
    context = f'{{"stream":"{stream}","rank":"{rank}","eof":true}}'
    return f'{{"timestamp":{now!r},"name":"data","context":{context}}}\n'


def event_line(now: float, name: str, context: dict[str, object] | None = None) -> str:
    """An event as a line (RFC 18)."""
    return encode_event(make_event(name, context, timestamp=now))


def log_line(now: float, shell: int, level: int, message: str, component: str = "") -> str:
    """The event for a log message of the shell."""
    context: dict[str, object] = {"rank": shell, "level": level, "message": message}
    if component:
        context["component"] = component
    return event_line(now, "log", context)


class _File(NamedTuple):
    """A file for a task's stream. With ``label``, each line begins with the task's rank."""

    path: str
    label: bool


class Output:
    """The output of one shell. Relative paths are relative to ``directory``, the job's directory.

    A separate process of the shell, which ``process`` returns, opens and writes the files, because both can block. As
    in flux-core (src/shell/output/task.c), errors with files are logged, and do not end the job.
    """

    def __init__(
        self,
        clock: Clock,
        options: tuple[OutputOptions, OutputOptions],
        tags: Tags,
        shell: int,
        directory: str,
        send: Send,
        process: Callable[[], ShellProcess],
        copy: StderrCopy | None,
    ) -> None:
        self.directory = directory
        self._clock = clock
        self._options = dict(zip(("stdout", "stderr"), options, strict=True))
        self._tags = tags
        self._shell = shell
        self._send = send
        self._process = process
        self._copy = copy
        self._opened: set[str] = set()
        self._failed: set[str] = set()
        # The files in which this shell has overwritten the lines of another writer.
        self._shared: set[str] = set()
        self._leftovers = 0
        self._unwritten = 0
        self._closed: Callable[[], None] | None = None
        self._files: dict[tuple[str, int], _File] = {}

    def by_line(self, stream: str) -> bool:
        """Whether output is only passed on in complete lines."""
        return self._options[stream].by_line

    def logs_through_leader(self, task: TagsOfTask) -> bool:
        """Whether flux-core's shell would send its log to the leading shell, for a file that they share."""
        path = self._options["stderr"].path
        return self._shell != 0 and path is not None and not self._tags.is_per_shell(path, task)

    def check(self, task: TagsOfTask) -> None:
        """Raise ShellFailure for a combination of streams that flux-core's shell cannot handle."""
        if not site_environ.has(changes.OUTPUT_FOR_EACH_TASK):
            return
        out, err = self._options["stdout"].path, self._options["stderr"].path
        if self._shell != 0 and out is not None and err is None and self._tags.is_per_shell(out, task):
            explain("output.stderr.type=kvs fails if each node or task has its own --output file; pass --error")
            raise plugin_failure("output", (ERROR, "path for file output not specified", "output.task"))

    def open(
        self, tasks: Sequence[TagsOfTask], done: Callable[[ShellFailure | None], None], *, running: bool
    ) -> None:
        """Open the files of the tasks, then call ``done``, with the error if a file cannot be opened.

        If shells share a file, the first shell truncates the file while all shells are starting, and the other shells
        open it when all are running. All shells are on one host and open the file with O_APPEND, so no shell
        overwrites the output of another.

        flux-core uses O_APPEND only if the job asks for it. We do the same for the files of one shell.
        """
        wanted: dict[str, int] = {}
        files: dict[tuple[str, int], _File] = {}
        # A label belongs to the file, so the first stream that opens it decides.
        labels: dict[str, bool] = {}
        shares_labels = site_environ.has(changes.OUTPUT_FOR_EACH_TASK)
        for stream, options in self._options.items():
            if options.path is None or not tasks:
                continue
            own = self._shell == 0 or self._tags.is_per_shell(options.path, tasks[0])
            if own == running:
                continue
            is_alone = self._tags.has_one_shell or self._tags.is_per_shell(options.path, tasks[0])
            flags = os.O_CREAT | os.O_WRONLY
            if options.append or not is_alone:
                flags |= os.O_APPEND
            if own and not options.append:
                flags |= os.O_TRUNC
            for task in tasks:
                path = self._tags.render(options.path, node=self._shell, task=task)
                label = labels.setdefault(path, options.label) if shares_labels else options.label
                files[stream, task.rank] = _File(path, label)
                wanted.setdefault(path, flags)
            if self._copy and stream == "stderr" and options.append and self._shell == 0:
                self._copy.record_offset(os.path.join(self.directory, files[stream, tasks[0].rank].path))
        wanted = {path: flags for path, flags in wanted.items() if path not in self._opened}
        left = len(wanted)
        failure: ShellFailure | None = None

        def opened(path: str, _: int, errnum: int) -> None:
            nonlocal left, failure
            left -= 1
            if errnum and failure is None:
                failure = self._cannot_open(path, errnum)
            elif not errnum:
                self._opened.add(path)
            if not left:
                finished()

        def finished() -> None:
            self._files.update({key: file for key, file in files.items() if file.path in self._opened})
            done(failure)

        for path, flags in wanted.items():
            if is_stream(os.path.join(self.directory, path)):
                explain(f"a job has {path} as its output file, which Flux's job shell cannot open; omit the option")
                opened(path, 0, errno.ENXIO)
                continue
            self._process().open(path, flags, partial(opened, path), self.directory)
        if not wanted:
            finished()

    def _cannot_open(self, path: str, errnum: int) -> ShellFailure:
        if errnum == errno.EROFS and is_inside():
            report_protected_output(os.path.realpath(os.path.join(self.directory, path)))
        return plugin_failure("output", (ERROR, f"open: {path}: {os.strerror(errnum)}", "output.task"))

    def redirect(self, ntasks: int, size: int) -> None:
        """Log the paths of output files. Tags for a task or its node are not replaced in these paths."""
        if self._copy is not None:
            self._copy.create()
        ranks = f"[0-{ntasks - 1}]" if ntasks > 1 else "0"
        for stream, options in self._options.items():
            if options.path is not None:
                path = self._tags.render(options.path, node=size)
                context: dict[str, object] = {"stream": stream, "rank": ranks, "path": path}
                note_sandbox(context)
                self._send(stream, 0, event_line(self._clock.time(), "redirect", context))

    def condense_leftovers(self, stream: str, rank: int, lines: list[bytes]) -> list[bytes]:
        """Return the pieces in which to write lines that a killed task has left. Each piece gets one label."""
        if (stream, rank) in self._files or not lines:
            return lines
        self._leftovers += len(lines)
        return lines if self._leftovers <= _MAX_LEFTOVERS else [b"".join(lines)]

    def write(self, stream: str, rank: int, pieces: Sequence[bytes]) -> None:
        """Pass on lines that a task has written."""
        file = self._files.get((stream, rank))
        # If both streams share a file, stdout counts too: the script may have run `exec 2>&1`.
        if self._copy and (
            stream == "stderr" or (file and self._options[stream].path == self._options["stderr"].path)
        ):
            self._copy.append(b"".join(pieces))
        if file is None:
            self._send(stream, sum(map(len, pieces)), data_lines(self._clock.time(), stream, rank, pieces))
            return
        label = f"{rank}: ".encode() if file.label else b""

        def written(_: int, errnum: int) -> None:
            # Log only the first error of each file, not one error for each write.
            if errnum and file.path not in self._failed:
                self._failed.add(file.path)
                self.log(ERROR, f"write {stream} task {rank}: {os.strerror(errnum)}", "output.task")

        self._write(file.path, b"".join(label + piece for piece in pieces), written)

    def _write(self, path: str, data: bytes, written: Callable[[int, int], None]) -> None:
        def answered(is_overwriting: int, errnum: int) -> None:
            if is_overwriting and path not in self._shared:
                self._shared.add(path)
                explain(self._describe_overwriting(path))
            written(is_overwriting, errnum)
            self._unwritten -= 1
            self._check_closed()

        self._unwritten += 1
        self._process().write(path, data, answered)

    def _describe_overwriting(self, path: str) -> str:
        full = os.path.join(self.directory, path)
        for other in sorted(self._opened - {path}):
            if os.path.realpath(os.path.join(self.directory, other)) == os.path.realpath(full):
                fact = f"a job opened one output file as {path} and as {other}, so its streams overwrote each other"
                return f"{fact}; spell the name in one way, or omit --error"
        fact = f"a job shared its output file {full} with another writer, and overwrote its lines"
        return f"{fact}; put {{{{id}}}} in the name, or pass -o output.mode=append"

    def end(self, stream: str, rank: int) -> None:
        """Report the end of a task's stream."""
        if (stream, rank) not in self._files:
            self._send(stream, 0, end_line(self._clock.time(), stream, rank))

    def log(self, level: int, message: str, component: str = "") -> None:
        """Log a message of the shell itself: in the file for standard error if there is one, else in the KVS."""
        file = next((file for (stream, _), file in self._files.items() if stream == "stderr"), None)
        if file is not None:
            name = _LEVELS[level] if 0 <= level < len(_LEVELS) else None
            parts = [f"flux-shell[{self._shell}]", name, component or None, message]
            text = ": ".join(part for part in parts if part)
            self._write(file.path, text.encode() + b"\n", lambda *_: None)
            return
        self._send("log", 0, log_line(self._clock.time(), self._shell, level, message, component))

    def close(self, done: Callable[[], None]) -> None:
        """When everything has been written, close the files, then call ``done``."""
        if self._copy is not None:
            self._copy.record_end()
        if self._opened:
            self._closed = done
            self._check_closed()
        else:
            done()

    def _check_closed(self) -> None:
        # Wait until all files are written, because an error with one file may be logged to another.
        if self._closed is not None and not self._unwritten:
            done, self._closed = self._closed, None
            self._process().close_files(lambda *_: done())


class Credit:
    """The credits of one shell.

    ``ask`` requests a number of credits, which arrive later through ``add``. ``stop`` is called with True when no
    credits are left, and with False when there are some again.
    """

    def __init__(self, low: int, high: int, ask: Callable[[int], None], stop: Callable[[bool], None]) -> None:
        self._low = low
        self._high = high
        self._ask = ask
        self._stop = stop
        self._left = high
        self._is_asking = False
        self._is_stopped = False

    def spend(self, count: int) -> None:
        """Spend credits for ``count`` events."""
        self._left -= count
        if self._left <= self._low and not self._is_asking:
            self._is_asking = True
            self._ask(self._high)
        if self._left <= 0 and not self._is_stopped:
            self._is_stopped = True
            self._stop(True)

    def add(self, count: int) -> None:
        """Add ``count`` credits."""
        self._left += count
        self._is_asking = False
        if self._left > 0 and self._is_stopped:
            self._is_stopped = False
            self._stop(False)
        # A single read may have spent more credits than were left, so the new credits may not suffice. Request more
        # if necessary.
        self.spend(0)

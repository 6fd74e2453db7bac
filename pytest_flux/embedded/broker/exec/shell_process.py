"""The process of a job shell: the parent of the tasks, and the writer of output files.

A shell runs inside its broker, which must neither end nor wait because of a job. Two operations for jobs could cause
that, so a separate process does them:

* Start tasks. A task can kill its parent, with ``kill -9 $PPID``, or with ``kill 0`` if both are in one process
  group. In flux-core, the parent is the job's shell, and its death ends the job.
* Write files. That can block: a FIFO that nobody reads, or a file system that hangs. In flux-core, this only blocks
  the shell and its job.

Three alternatives were measured and rejected. Forking the broker for each job takes as long as starting the task
itself, because the memory of a Python process must be copied. A shell script as parent takes the time of another
exec, and cannot write files for us. A single process for all jobs of a broker takes no extra time, but one job could
still end the tasks of all others. So processes are forked when they are needed, and reused for later jobs. A series
of short jobs then needs only one process, and each job costs one message in each direction. But the broker also saves
time, because the process starts the programs.

What must stay true:

* A process serves one job at a time. It is reused only if the job has left nothing behind: no task, no open file, and
  no task in the process's own group. Tasks can also change the priority and the limits of their parent. Such a
  process is not reused, because the next job would inherit the changes. (A changed I/O priority is not noticed,
  because Python cannot read it.)
* If the broker ends, the process kills its tasks and ends, too. It notices that when its socket is closed.
* The broker never waits for the process: requests are queued, and callbacks get the answers. A process that is
  suspended, or blocked by a file, delays only its own job; ``kill`` always works.
* As in flux-core's shell, SIGINT, SIGTERM and SIGALRM are passed on to the tasks (src/shell/signals.c). Other signals
  end the process, and so the job.

If the process gets SIGKILL after it has started a task, but before it has reported the task's pid, the broker does
not know the pid. The broker then finds the task by its environment, which contains the job's directory.
"""

from __future__ import annotations

import contextlib
import errno
import marshal
import os
import signal
import struct
from collections import deque
from collections.abc import Callable, Mapping, Sequence, Set
from functools import partial
from typing import Any, NoReturn

from pytest_flux.embedded.broker.exec import forked_tasks
from pytest_flux.findings.pitfalls import explain
from pytest_flux.reactor.program import STDIN, Program, close_all, spawn
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.current_process import close_all_but
from pytest_flux.system.optional_features import allowed_cpus, name_process, traits, use_cpus
from pytest_flux.system.process_table import environment_of, has_exited, with_environment
from pytest_flux.system.sockets import receive_descriptors, send_descriptors, socket, socketpair

_CHUNK = 1 << 16
_MAX_DESCRIPTORS = 16
_HIGH, _LOW = 1 << 20, 1 << 18
"""Above this number of unwritten bytes, stop reading from tasks; resume below the second number."""

_HEADER = struct.Struct("=IB")
"""The header of a request: its length, and the number of descriptors that are sent with it."""

_NOTICE = struct.Struct("=Bii")
_ANSWER, _EXIT = 0, 1
"""Types of messages from the process.

The first is the answer to the oldest request, (pid or 0, errno); the second reports that a task has ended, (pid,
status).
"""

Answer = Callable[[int, int], None]
"""Called with a process id or 0, and an errno or 0."""


class ShellProcess:
    """The broker's side of one process. ``ended`` is called with the wait status if the process ends by itself."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self.ended: Callable[[int], None] = _ignore
        self.backlogged: Callable[[bool], None] = _ignore
        self._is_backlogged = False
        self._answers: deque[Answer] = deque()
        # The number of requests to start a task that have no answer yet.
        self._starting = 0
        self._tasks: dict[int, Callable[[int], None]] = {}
        self._job = ""
        self._unsent: deque[tuple[memoryview, Sequence[int]]] = deque()
        self._size = 0
        self._received = b""
        self.is_shared = False
        self.spares_tasks = False
        """Whether the process was killed, and its tasks must keep running, as in flux-core."""
        self.cpus: frozenset[int] | None = None
        self._traits = traits(os.getpid())
        self._socket: socket | None
        self._socket, theirs = socketpair()
        self._socket.setblocking(False)
        try:
            self.pid = os.fork()
        except OSError:
            self._socket.close()
            theirs.close()
            raise
        if self.pid == 0:
            _become(theirs)
        theirs.close()
        reactor.on_child(self.pid, self._exited)
        reactor.on_readable(self._socket.fileno(), self._readable)

    @property
    def is_idle(self) -> bool:
        """Whether the process has nothing to do, and nothing of a job is left in it."""
        return self._socket is not None and not self._answers and not self._tasks and not self.is_shared

    @property
    def is_unchanged(self) -> bool:
        """Whether the process has the priority and limits with which it was started."""
        return traits(self.pid) == self._traits

    def forget_shell(self) -> None:
        """Stop calling ``ended`` and ``backlogged``."""
        self.ended = self.backlogged = _ignore

    # -- requests

    def spawn(
        self,
        program: Program,
        cpus: frozenset[int] | None,
        streams: Mapping[int, int],
        input_path: str | None,
        started: Answer,
        exited: Callable[[int], None],
    ) -> None:
        """Start a program. ``started`` gets its pid, or an errno; ``exited`` gets its wait status.

        ``streams`` maps descriptor numbers in the program to our descriptors, which are closed here. The program
        reads ``input_path`` as standard input, if that is set. It runs on ``cpus``, or if that is not possible, on
        the processors of the job.
        """

        def answered(pid: int, errnum: int) -> None:
            self._starting -= 1
            if pid:
                self._tasks[pid] = exited
            started(pid, errnum)

        self._starting += 1
        self._job = program.environ.get("FLUX_JOB_TMPDIR", "")
        self.is_shared = self.is_shared or (program.group is None and program.terminal is None)
        request = ("spawn", _packed(program), self.cpus, cpus, tuple(streams), input_path)
        self._request(request, answered, tuple(streams.values()))

    def open(self, path: str, flags: int, answered: Answer, directory: str = "") -> None:
        """Open a file, relative to ``directory``. Use ``path`` in calls of ``write``.

        As in flux-core, a file is opened once for each of its names, and each name has its own offset.
        """
        self._request(("open", path, flags, directory), answered)

    def write(self, path: str, data: bytes, answered: Answer) -> None:
        """Write to an open file. The answer has 1 instead of a pid if that overwrites data of another writer."""
        self._request(("write", path, data), answered)

    def close_files(self, answered: Answer) -> None:
        """Close all files after everything has been written."""
        self._request(("close",), answered)

    def kill(self) -> None:
        """Kill the process, whatever it is doing. The caller must kill the tasks of the process."""
        if self._socket is None:
            return
        self.ended = _ignore
        if self.is_idle:
            # No task can be left. Searching all processes for one would take seconds after a job with many shells.
            self._job = ""
        self._close()
        if not self._starting:
            self._signal(signal.SIGKILL)
            return
        # The process may be starting a task whose pid we do not know yet. It kills that task when it notices that our
        # end of the socket is closed. Give it a second for that.
        self._signal(signal.SIGCONT)
        self._reactor.call_later(1.0, lambda: self._signal(signal.SIGKILL))

    def _signal(self, signum: int) -> None:
        # The pid stays valid until the reactor reaps the process.
        if self.pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signum)
                if self.is_shared:
                    os.killpg(self.pid, signum)

    # -- the socket

    def _request(self, request: tuple[Any, ...], answered: Answer, descriptors: Sequence[int] = ()) -> None:
        if self._socket is None:
            # The process has ended. ``_exited`` reports that.
            close_all(descriptors)
            return
        # marshal is sufficient, because both processes are forks of the same interpreter.
        body = marshal.dumps(request)
        self._answers.append(answered)
        self._unsent.append((memoryview(_HEADER.pack(len(body), len(descriptors)) + body), descriptors))
        self._size += _HEADER.size + len(body)
        self._send()

    def _send(self) -> None:
        while self._unsent and self._socket is not None:
            data, descriptors = self._unsent[0]
            try:
                if descriptors:
                    sent = send_descriptors(self._socket, data, descriptors)
                    close_all(descriptors)
                else:
                    sent = self._socket.send(data)
            except BlockingIOError, InterruptedError:
                break
            except OSError as error:
                # The process has ended, or does when we close the socket. ``_exited`` reports that.
                self._reactor.note_errno(error.errno)
                self._close()
                return
            self._size -= sent
            if sent < len(data):
                self._unsent[0] = (data[sent:], ())
            else:
                self._unsent.popleft()
        if self._socket is not None:
            self._reactor.on_writable(self._socket.fileno(), self._send if self._unsent else None)
        self._check_backlog()

    def _check_backlog(self) -> None:
        if self._size > _HIGH and not self._is_backlogged:
            self._is_backlogged = True
            self.backlogged(True)
        elif self._size < _LOW and self._is_backlogged:
            self._is_backlogged = False
            self.backlogged(False)

    def _readable(self) -> None:
        self._read()

    def _read(self) -> bool:
        """Read from the socket. Return whether there was any data."""
        if self._socket is None:
            return False
        try:
            data = self._socket.recv(_CHUNK)
        except BlockingIOError, InterruptedError:
            return False
        except OSError:
            data = b""
        if not data:
            self._close()
            return False
        data = self._received + data
        whole = len(data) - len(data) % _NOTICE.size
        self._received = data[whole:]
        for kind, first, second in _NOTICE.iter_unpack(data[:whole]):
            if kind == _EXIT:
                self._tasks.pop(first)(second)
            elif self._answers:
                self._answers.popleft()(first, second)
        return True

    def _close(self) -> None:
        if self._socket is not None:
            self._reactor.on_readable(self._socket.fileno(), None)
            self._reactor.on_writable(self._socket.fileno(), None)
            self._socket.close()
            self._socket = None
        for _, descriptors in self._unsent:
            close_all(descriptors)
        self._unsent.clear()
        self._answers.clear()

    def _exited(self, status: int) -> None:
        while self._read():
            # Read what the process sent before it ended.
            pass
        orphans = find_by_directory(self._job) if os.WIFSIGNALED(status) and self._job else []
        # A task can kill the process before its pid has been reported.
        tasks = list(self._tasks)
        if self._starting:
            tasks += orphans
        self.spares_tasks = self.ended is not _ignore and not all(map(has_exited, tasks))
        if self.spares_tasks:
            explain("a job shell was killed, which finishes its job, but its tasks keep running")
        else:
            for pid in orphans:
                send_signal(pid, signal.SIGKILL, to_group=False)
        self._close()
        self.pid = 0
        self.ended(status)


def find_by_directory(directory: str) -> list[int]:
    """Return the processes that have inherited the environment of the job with this FLUX_JOB_TMPDIR."""
    entry = os.fsencode(f"FLUX_JOB_TMPDIR={directory}")
    return [pid for pid in with_environment([entry]) if entry in environment_of(pid).split(b"\0")]


def send_signal(pid: int, signum: int, *, to_group: bool) -> None:
    """Signal a process, or the group that it leads, unless it has exited or belongs to another user."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        if to_group:
            os.killpg(pid, signum)
        else:
            os.kill(pid, signum)


def _ignore(_: object) -> None:
    """The default callback, which does nothing."""


def _packed(program: Program) -> tuple[Any, ...]:
    limits = tuple((int(kind), soft) for kind, soft in program.limits)
    return list(program.argv), dict(program.environ), program.cwd, program.group, limits, program.terminal


# -- in the process


def _become(connection: socket) -> NoReturn:
    """Turn a forked child of the broker into the process of a job shell."""
    status = 1
    try:
        import gc

        # Disable garbage collection, because it would write to memory that is shared with the broker.
        gc.disable()
        signal.set_wakeup_fd(-1)
        for signum in signal.valid_signals():
            if signal.getsignal(signum) not in (signal.SIG_DFL, signal.SIG_IGN, None):
                signal.signal(signum, signal.SIG_DFL)
        os.setpgid(0, 0)
        number = connection.detach()
        close_all_but(number)
        name_process("flux-shell")
        _Server(socket(fileno=number)).run()
        status = 0
    finally:
        # Exit here. Do not return: the calling frames and their clean-up belong to the broker.
        os._exit(status)


class _Server:
    """Carries out the broker's requests one by one. A request may block the process."""

    def __init__(self, connection: socket) -> None:
        connection.setblocking(True)
        self._socket = connection
        self._reactor = Reactor()
        self._data = bytearray()
        self._descriptors: deque[int] = deque()
        self._files: dict[str, int] = {}
        self._written: dict[str, int] = {}
        self._children: dict[int, bool] = {}
        self._cpus = allowed_cpus()

    def run(self) -> None:
        """Serve requests until the broker has ended, then kill the tasks."""
        self._reactor.on_readable(self._socket.fileno(), self._receive)
        for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM):
            self._reactor.on_signal(signum, self._kill)
        for signum in (signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
            # These end the process even if the broker was started with them ignored.
            signal.signal(signum, signal.SIG_DFL)
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            self._reactor.run()
        self._kill(signal.SIGKILL)

    def _kill(self, signum: int) -> None:
        for pid, leads_group in self._children.items():
            send_signal(pid, signum, to_group=leads_group)

    def _receive(self) -> None:
        data, descriptors = receive_descriptors(self._socket, _CHUNK, _MAX_DESCRIPTORS)
        if not data:
            self._reactor.stop()
            return
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        self._data += data
        self._descriptors.extend(descriptors)
        while len(self._data) >= _HEADER.size:
            length, count = _HEADER.unpack_from(self._data)
            end = _HEADER.size + length
            if len(self._data) < end:
                return
            name, *arguments = marshal.loads(bytes(self._data[_HEADER.size : end]))
            del self._data[:end]
            if count:
                arguments.append([self._descriptors.popleft() for _ in range(count)])
            pid = errnum = 0
            try:
                pid = getattr(self, f"_{name}")(*arguments)
            except (OSError, ValueError) as error:
                errnum = (error.errno if isinstance(error, OSError) else None) or errno.EINVAL
            self._socket.sendall(_NOTICE.pack(_ANSWER, pid or 0, errnum))

    def _spawn(
        self,
        packed: tuple[Any, ...],
        of_job: frozenset[int] | None,
        cpus: frozenset[int] | None,
        targets: Sequence[int],
        input_path: str | None,
        descriptors: Sequence[int] = (),
    ) -> int:
        program = Program(*packed)
        streams = dict(zip(targets, descriptors, strict=True))
        try:
            if input_path is not None:
                streams = {STDIN: os.open(input_path, os.O_RDONLY), **streams}
            self._bind(self._cpus if of_job is None else of_job, cpus)
            pid = spawn(program, streams, partial(forked_tasks.replacement, program, streams))
        finally:
            close_all(streams.values())
        leads_group = program.group is not None or program.terminal is not None
        self._children[pid] = leads_group
        self._reactor.on_child(pid, lambda status: self._exited(pid, status))
        return pid

    def _bind(self, of_job: Set[int], wanted: Set[int] | None) -> None:
        """Set the processors of this process, which new tasks inherit. An earlier task may have changed them."""
        # As in flux-core, it is not an error if the machine does not have these processors.
        if wanted is None or not use_cpus(wanted):
            use_cpus(of_job)

    def _exited(self, pid: int, status: int) -> None:
        del self._children[pid]
        self._socket.sendall(_NOTICE.pack(_EXIT, pid, status))

    def _open(self, path: str, flags: int, directory: str) -> None:
        # Opening an empty path must fail.
        descriptor = os.open(path and os.path.join(directory, path), flags, 0o644)
        if path in self._files:
            os.close(self._files[path])
        self._files[path] = descriptor
        if not flags & os.O_APPEND:
            self._written[path] = 0

    def _write(self, path: str, data: bytes) -> bool:
        """Write to a file. Return whether that overwrites the data of another writer."""
        descriptor = self._files[path]
        is_overwriting = path in self._written and os.fstat(descriptor).st_size > self._written[path]
        left = memoryview(data)
        while left:
            left = left[os.write(descriptor, left) :]
        if path in self._written:
            self._written[path] += len(data)
        return is_overwriting

    def _close(self) -> None:
        close_all(self._files.values())
        self._files.clear()
        self._written.clear()

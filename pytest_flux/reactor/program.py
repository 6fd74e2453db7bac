"""Starting programs from a process with a reactor: a broker, a job's process, a command of flux.

Two other modules start programs in their own ways. The launcher starts brokers, which must inherit the same as a
broker of flux-core (``launcher/spawn.py``). The client may run in a process with threads (``client/connection.py``).

The module subprocess would cost too much here. It imports threading, which after a fork makes 0.4 MiB of memory
private to each broker, and importing both delays the first program by several milliseconds. A plain fork copies the
page tables of a broker for every task of a job, and test suites run many jobs of a few milliseconds. posix_spawn(3)
avoids both costs: the child borrows the parent's memory until it executes the program.

posix_spawn cannot change the child's directory and soft limits. So the parent changes its own directory and limits,
starts the program, and restores them. That is safe only in a process with one thread: do not use this module where
other threads run. Some limits would hit the parent before it could restore them (RLIMIT_CPU, RLIMIT_AS, ...).
Programs with such limits are forked. So are those for which the parent would leave a directory that it may not enter
again, as after ``sudo -u``.

What must stay true:

* Nothing that is open here is open in the program, except its three standard streams and the descriptors it was
  given. The first start therefore marks everything that was inherited as close-on-exec.
* The signals that Python ignores are not ignored in the program, and none is blocked.
* A program is found as execvp(3) finds it, in the search path of its own environment and from its own directory; a
  file that is executable but has no "#!" is given to sh.
* If a start fails, this process is as it was before the start, and nothing is left open.
"""

from __future__ import annotations

import errno
import resource
import stat
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, NamedTuple, NoReturn

from pytest_flux.reactor.pipe import PipeReader, PipeWriter
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.current_process import keep_to_ourselves, open_standard_descriptors, signal_leaderless_group
from pytest_flux.system.limits import KINDS
from pytest_flux.system.optional_features import O_PATH
from pytest_flux.system.posix_spawn import posix_spawn
from pytest_flux.system.unpatched import os, signal

STDIN, STDOUT, STDERR = range(3)

PYTHON_IGNORES = (signal.SIGPIPE, signal.SIGXFSZ)
"""Signals that Python ignores. Executed programs would ignore them, too, unless they are reset."""

# flux-core resets these signals for a broker's programs, even if the broker has inherited them as ignored.
_STANDARD_SIGNALS = tuple(set(range(1, 31)) - {signal.SIGKILL, signal.SIGSTOP})

# Limits that this process cannot safely set for itself, even for a moment.
_DANGEROUS = {KINDS.get(name) for name in ("cpu", "as", "data", "nproc", "fsize", "memlock")}


class Program(NamedTuple):
    """A program to run, with its directory, process group, limits and signals.

    If ``cwd`` or ``group`` is None, the program inherits ours; ``group`` 0 is a new process group that the program
    leads. ``limits`` are pairs of a resource (see :mod:`resource`) and its soft limit. ``terminal`` is the path of a
    terminal, which becomes the controlling terminal and all three standard streams. ``signals`` are reset to their
    default actions. With ``to_sh``, a file that is executable but has no "#!" is run by sh; otherwise that is an
    error.
    """

    argv: Sequence[str]
    environ: Mapping[str, str]
    cwd: str | None = None
    group: int | None = None
    limits: Sequence[tuple[int, int]] = ()
    terminal: str | None = None
    signals: Sequence[int] = PYTHON_IGNORES
    to_sh: bool = True


def start_program(
    argv: Sequence[str],
    *,
    environ: Mapping[str, str] | None = None,
    cwd: str | None = None,
    pipes: Sequence[int] = (),
    discard: bool = False,
    group: bool = False,
    to_sh: bool = True,
    make_pipe: Callable[[], tuple[int, int]] | None = None,
) -> tuple[int, dict[int, int]]:
    """Start a program. Return its pid, and our ends of the pipes that replace the streams in ``pipes``.

    The program inherits our other standard streams, or gets /dev/null if ``discard``. With ``group`` it leads a
    process group. For ``to_sh`` see Program. ``make_pipe`` replaces ``os.pipe``. Raises OSError if the program
    cannot be executed or ``cwd`` cannot be entered.
    """
    # Open closed standard streams first: otherwise a pipe would get one of their numbers.
    _settle_descriptors()
    ours: dict[int, int] = {}
    theirs: dict[int, int] = {}
    try:
        for stream in (STDIN, STDOUT, STDERR):
            if stream in pipes:
                reading, writing = (make_pipe or os.pipe)()
                theirs[stream], ours[stream] = (reading, writing) if stream == STDIN else (writing, reading)
            elif discard:
                theirs[stream] = os.open(os.devnull, os.O_RDWR)
        environ = os.environ if environ is None else environ
        program = Program(argv, environ, cwd, 0 if group else None, signals=_STANDARD_SIGNALS, to_sh=to_sh)
        pid = spawn(program, theirs)
    except BaseException:
        close_all(ours.values())
        raise
    finally:
        close_all(theirs.values())
    return pid, ours


def spawn(
    program: Program,
    streams: Mapping[int, int],
    replacement: Callable[[str], Callable[[], NoReturn] | None] = lambda _: None,
) -> int:
    """Start a program and return its process id. Raises OSError if it cannot be executed.

    ``streams`` maps descriptor numbers in the program to our descriptors. The standard streams must come first in
    ``streams``. The program inherits those of our standard streams that ``streams`` does not replace. If
    ``replacement`` returns a function for the program's path, a forked child calls that (see ``posix_spawn``).
    """
    _settle_descriptors()
    restore: list[Callable[[], None]] = []
    try:
        if program.cwd is not None and os.access(".", os.X_OK):
            restore.append(_enter(program.cwd))
            program = program._replace(cwd=None)
        path = find_program(program.argv[0], program.environ, program.cwd or "")
        limits = program.limits
        if not any(kind in _DANGEROUS or _excludes(kind, soft, streams) for kind, soft in limits):
            for kind, soft in limits:
                before = resource.getrlimit(kind)
                resource.setrlimit(kind, (soft, before[1]))
                restore.append(partial(resource.setrlimit, kind, before))
            limits = ()
        for target, source in streams.items():
            if source == target:
                os.set_inheritable(source, True)
                restore.append(partial(os.set_inheritable, source, False))
        return _execute(path, program, streams, limits, replacement(path))
    finally:
        for undo in reversed(restore):
            undo()


def _excludes(kind: int, soft: int, streams: Mapping[int, int]) -> bool:
    """Whether a limit on open files is lower than the descriptor numbers of the streams, here or in the program.

    If so, the streams must be opened before the limit is set. Returns False for all other kinds of limits.
    """
    highest = max([*streams, *streams.values()], default=0)
    return kind == resource.RLIMIT_NOFILE and soft != resource.RLIM_INFINITY and soft <= highest


def find_program(name: str, environ: Mapping[str, str], cwd: str = "") -> str:
    """Find a program as execvp(3) does in the directory ``cwd``. Raises FileNotFoundError or PermissionError."""
    if "/" in name:
        return name
    number = errno.ENOENT
    if not name:
        raise OSError(number, os.strerror(number), name)
    for directory in environ.get("PATH", os.defpath).split(":"):
        path = os.path.join(cwd, f"{directory or '.'}/{name}")
        try:
            is_file = stat.S_ISREG(os.stat(path).st_mode)
        except OSError:
            continue
        if is_file and os.access(path, os.X_OK):
            return path
        if is_file:
            number = errno.EACCES
    raise OSError(number, os.strerror(number), name)


def close_all(descriptors: Iterable[int]) -> None:
    """Close several descriptors."""
    for descriptor in descriptors:
        os.close(descriptor)


def _execute(
    path: str,
    program: Program,
    streams: Mapping[int, int],
    limits: Sequence[tuple[int, int]],
    instead: Callable[[], NoReturn] | None,
) -> int:
    actions: list[tuple[Any, ...]] = []
    if program.terminal is not None:
        # A session leader that opens its first terminal gets it as controlling terminal.
        actions = [(os.POSIX_SPAWN_OPEN, STDIN, program.terminal, os.O_RDWR, 0)]
        actions += [(os.POSIX_SPAWN_DUP2, STDIN, target) for target in (STDOUT, STDERR)]
    actions += [(os.POSIX_SPAWN_DUP2, source, target) for target, source in streams.items() if source != target]
    start = partial(
        posix_spawn,
        environ=program.environ,
        actions=actions,
        defaults=program.signals,
        group=program.group,
        session=program.terminal is not None,
        limits=limits,
        cwd=program.cwd,
        instead=instead,
    )
    try:
        return start(path, list(program.argv))
    except OSError as error:
        if error.errno != errno.ENOEXEC or not program.to_sh:
            raise
    return start("/bin/sh", ["sh", path, *program.argv[1:]])


def _enter(directory: str) -> Callable[[], None]:
    before = os.open(".", O_PATH)
    try:
        os.chdir(directory)
    except OSError:
        os.close(before)
        raise

    def leave() -> None:
        try:
            os.fchdir(before)
        finally:
            os.close(before)

    return leave


@cache
def _settle_descriptors() -> None:
    """Prepare the descriptors, once: open the standard streams, and do not pass inherited descriptors on."""
    open_standard_descriptors()
    keep_to_ourselves()


# Child processes on the reactor, with callbacks for output, stops and the exit.


class Process:
    """A running child process.

    A stream with a callback is a pipe; the child inherits our other streams, or gets /dev/null if ``discard``.
    ``on_stdin`` is called when the child has read some input. ``exited`` is called with the wait status when the
    child has ended, ``ended`` when all pipes have ended, too. With ``group``, the child leads a process group, and
    ``kill`` signals the whole group. For ``to_sh`` see Program. Raises OSError if the program cannot be executed.
    """

    def __init__(
        self,
        reactor: Reactor,
        argv: Sequence[str],
        *,
        ended: Callable[[int], None],
        exited: Callable[[int], None] = lambda _: None,
        stopped: Callable[[int], None] | None = None,
        environ: Mapping[str, str] | None = None,
        cwd: str | None = None,
        on_stdin: Callable[[int], None] | None = None,
        on_stdout: Callable[[bytes], None] | None = None,
        on_stderr: Callable[[bytes], None] | None = None,
        group: bool = True,
        discard: bool = False,
        to_sh: bool = True,
        make_pipe: Callable[[], tuple[int, int]] | None = None,
    ) -> None:
        self._on_exit = exited
        self._ended = ended
        self._group = group
        self._streams = 0
        self._status: int | None = None
        self._readers: list[PipeReader] = []
        callbacks: dict[int, Callable[..., None] | None] = {STDIN: on_stdin, STDOUT: on_stdout, STDERR: on_stderr}
        try:
            self.pid, pipes = start_program(
                argv,
                environ=environ,
                cwd=cwd,
                pipes=[stream for stream, callback in callbacks.items() if callback is not None],
                discard=discard,
                group=group,
                to_sh=to_sh,
                make_pipe=make_pipe,
            )
        except OSError as error:
            reactor.note_errno(error.errno)
            raise
        reactor.on_child(self.pid, self._exited, stopped)
        self.stdin = PipeWriter(reactor, pipes[STDIN], on_stdin) if STDIN in pipes else None
        for stream, callback in ((STDOUT, on_stdout), (STDERR, on_stderr)):
            if callback is not None:
                self._streams += 1
                self._readers.append(PipeReader(reactor, pipes[stream], self._relay(callback)))

    @property
    def is_running(self) -> bool:
        """Whether the child is still running."""
        return self._status is None

    def kill(self, signum: int) -> None:
        """Signal the child, or its whole group if it has one. ProcessLookupError if no process is left."""
        if self._group and self.is_running:
            os.killpg(self.pid, signum)
        elif self._group:
            signal_leaderless_group(self.pid, signum)
        elif self.is_running:
            os.kill(self.pid, signum)
        else:
            raise ProcessLookupError(self.pid)

    def pause(self, paused: bool) -> None:
        """Pause or resume reading the output."""
        for reader in self._readers:
            reader.pause(paused)

    def destroy(self) -> None:
        """Kill the child and its group, and close the streams. There are no further callbacks."""
        self._on_exit = self._ended = lambda _: None
        # Ignore errors: the group may be gone, or may belong to another user by now.
        with suppress(ProcessLookupError, PermissionError):
            self.kill(signal.SIGKILL)
        for reader in self._readers:
            reader.close()
        if self.stdin is not None:
            self.stdin.close()

    def _relay(self, callback: Callable[[bytes], None]) -> Callable[[bytes], None]:
        def relay(data: bytes) -> None:
            callback(data)
            if not data:
                self._streams -= 1
                self._finish()

        return relay

    def _exited(self, status: int) -> None:
        self._status = status
        if self.stdin is not None:
            self.stdin.close()
        self._on_exit(status)
        self._finish()

    def _finish(self) -> None:
        if self._status is not None and not self._streams:
            self._ended(self._status)

"""The process that runs in place of a program. It asks the test what to do, waits, and does it.

The test's side is ``instance/programs/``. One of these starts for every task, so it is imported as a top-level module
and uses only Python's built-in modules. Importing ``os`` and this package would add a third to its run time.

A reaction to a signal is known only once the test has answered, but the test can see the call, and send the signal,
before that. So the process blocks such signals while it asks, except during the waits of the stand-in's function.
"""

import _signal  # type: ignore[import-not-found]
import _socket
import marshal
import posix
import select  # noqa: TID251 - never runs inside pytest
import sys
import time  # noqa: TID251 - never runs inside pytest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

CANNOT_RUN = 126
"""The exit code if the stand-in itself fails, as for a command that a shell cannot execute."""

LINK_SUFFIX = ".stand-in"
"""Beside each stand-in executable, a link with this suffix points to the test's socket."""

RANKS_SUFFIX = ".ranks"
"""Beside each stand-in executable, a file with this suffix lists the ranks that have a behavior of their own."""

ALL_RANKS = b"all"
"""The content of that file if every task must run."""

SIGNALS_SUFFIX = ".signals"
"""Beside each stand-in executable, a file with this suffix lists the signals that are known to have a reaction."""

BY_PATH_SUFFIX = ".by-path"
"""The executable of a stand-in for a path has this suffix, so that a search of PATH for the plain name misses it."""

REPLACES_SUFFIX = ".replaces"
"""Beside such an executable, a link with this suffix holds the path that it stands for."""

START_SUFFIX = ".start"
"""If the executable is a link to ``embedded/libexec/stand-in``, a file with this suffix tells that what to run."""

ANSWER, WAIT, RESUME = b"a", b"w", b"r"
"""The first byte of a message from the test. For the last two, see ``instance/programs/waits.py``."""

_CLOCK_VARIABLE = ("PYTEST_FLUX_CLOCK", b"PYTEST_FLUX_CLOCK")
_SANDBOX_MARKER = "/.pytest-flux-sandbox"
_MAX_DESCRIPTORS = 16
_LENGTH_BYTES = 8
_LONGEST_REAL_SLEEP = 86400.0
_ORPHAN_RECHECK = 0.2
_LONGEST_DEFERRAL = 2.0
"""Seconds for which a signal waits for a function that may return a reaction to it, but may also never return."""

_Environ = dict[bytes, bytes] | dict[str, str]
_Part = tuple[str, bytes, float, int, bytes, bytes, dict[str, bytes], bool]
"""The run or a reaction: the clock's socket, the request for it, takes, status, stdout, stderr, writes and resume."""
_Answer = tuple[list[str], list[str], _Part, dict[int, _Part]]
"""The possible paths of a program to become, and its arguments; the run, if none exists; the reactions by signal."""


def main(
    address: str, argv: list[str], signals: list[int], environ: _Environ | None = None, *, may_react: bool = False
) -> int:
    """Report the call to the test at the socket ``address``, and return the exit code.

    ``signals`` are known to have a reaction. With ``may_react``, a function can add others.
    """
    handlers = _Handlers(signals)
    # Undo Python's handling, so that every signal has the effect that it has on a program written in C.
    if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    _signal.signal(_signal.SIGPIPE, _signal.SIG_DFL)
    if environ is None:
        environ = _initial_environ()
    try:
        answer = _ask(address, argv, environ, handlers, may_react=may_react)
        status = answer if isinstance(answer, int) else _follow_answer(answer, environ, handlers)
    except (OSError, EOFError) as error:
        sys.stderr.write(f"{argv[0]} (stand-in from flux_instance.program): {error}\n")
        return CANNOT_RUN
    if status < 0:
        handlers.raise_signal(-status)
    return status


def _follow_answer(answer: _Answer, environ: _Environ, handlers: "_Handlers") -> int:
    paths, argv, run, reactions = answer
    handlers.catch(set(reactions))
    if paths:
        _execute_first(paths, argv, environ)
    return _perform(run, reactions, handlers.wakeup, []) or 0


def _execute_first(paths: list[str], argv: list[str], environ: _Environ) -> None:
    """Like ``system/execute.py``, which we cannot import, but return if none of the paths exists."""
    import errno

    _signal.signal(_signal.SIGXFSZ, _signal.SIG_DFL)
    errors = []
    for path in paths:
        try:
            posix.execve(path, argv, environ)
        except OSError as error:
            if error.errno == errno.ENOEXEC:
                posix.execve("/bin/sh", ["/bin/sh", path, *argv[1:]], environ)
            # A directory on PATH that we may not search causes EACCES too.
            if posix.access(path, posix.F_OK):
                errors.append(error)
    if errors:
        raise errors[0]


def encode(value: "Any") -> bytes:  # noqa: ANN401
    """Convert a value for the socket between the process and the test."""
    data = marshal.dumps(value)
    return len(data).to_bytes(_LENGTH_BYTES, "big") + data


def decode(receive: "Callable[[int], bytes]") -> "Any":  # noqa: ANN401
    """Read a result of :func:`encode`. Raises EOFError."""

    def read(size: int) -> bytearray:
        data = bytearray()
        while len(data) < size:
            if not (piece := receive(min(size - len(data), 1 << 20))):
                raise EOFError("the connection to the test was closed")
            data += piece
        return data

    return marshal.loads(read(int.from_bytes(read(_LENGTH_BYTES), "big")))


def main_of_link(address: str, argv: list[str], signals: list[int], *, may_react: bool) -> int:
    """As :func:`main`, but undo the effects of the shell in ``embedded/libexec/stand-in``."""
    import binascii

    try:
        with open("/proc/self/comm", "wb") as file:
            file.write(argv[0].encode(errors="surrogateescape"))
    except OSError:
        pass
    saved = posix.environ.get(b"PYTEST_FLUX_ENVIRON", b"")
    environ = _parse_environ(binascii.a2b_base64(saved)) if saved else None
    return main(address, argv, signals, environ, may_react=may_react)


def _parse_environ(data: bytes) -> _Environ:
    return dict(item.partition(b"=")[::2] for item in data.split(b"\0") if item)


def _initial_environ() -> _Environ:
    """The environment before Python started: in the C locale, Python adds LC_CTYPE."""
    try:
        with open("/proc/self/environ", "rb") as file:
            return _parse_environ(file.read())
    except OSError:
        return posix.environ


def _ask(
    address: str, argv: list[str], environ: _Environ, handlers: "_Handlers", *, may_react: bool
) -> _Answer | int:
    """Return the answer, or the exit code if a reaction has ended the run while the function was waiting."""
    clock_path = next((value for name, value in environ.items() if name in _CLOCK_VARIABLE), "")
    # A virtual clock could jump while a signal is deferred. Nor does it need that: it waits for the answer.
    defers = may_react and not clock_path
    if defers:
        _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())
    stdin = [] if sys.stdin is None else [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, bytes(4))]
    connection, clock = _socket.socket(_socket.AF_UNIX), _socket.socket(_socket.AF_UNIX)
    try:
        _announce_call(clock, clock_path)
        connection.connect(address)
        connection.sendmsg([b"\0"], stdin)
        connection.sendall(encode((argv, posix.getcwd(), environ, posix.getpid(), _own_sandbox())))
        if defers and not _wait_for_input([connection.fileno()], _LONGEST_DEFERRAL):
            handlers.block()
        while True:
            kind, attached, *_ = connection.recvmsg(1, _socket.CMSG_LEN(4 * _MAX_DESCRIPTORS))
            value = decode(connection.recv)
            if kind == ANSWER:
                return value  # type: ignore[no-any-return]
            descriptors = [each for *_, data in attached for each in memoryview(data).cast("i")]
            if kind == WAIT and (status := _wait_with_function(connection, value, descriptors, handlers)) is not None:
                return status
    finally:
        connection.close()
        clock.close()


def _own_sandbox() -> str:
    """As ``own_directory()`` in ``sandbox/__init__.py``."""
    try:
        return posix.readlink(_SANDBOX_MARKER)
    except OSError:
        return ""


def _announce_call(clock: _socket.socket, path: str | bytes) -> None:
    """Keep ``advance()`` from jumping before our sleep has begun, for as long as ``clock`` is open."""
    if path and not clock.connect_ex(path):
        clock.sendall(b'{"calling": %d}\n' % posix.getpid())


def _wait_with_function(
    test: _socket.socket, wait: tuple[_Part, dict[int, _Part], bool], descriptors: list[int], handlers: "_Handlers"
) -> int | None:
    """Wait until the time has passed, one of ``descriptors`` is readable, or the test sends more."""
    part, reactions, confirms = wait
    handlers.catch(set(reactions))
    status = _perform(part, reactions, handlers.wakeup, [test.fileno(), *descriptors])
    handlers.block()
    for descriptor in descriptors:
        posix.close(descriptor)
    if confirms and status is None:
        test.sendall(RESUME)
    return status


def _wait_for_input(descriptors: list[int], seconds: float | None = None) -> list[int]:
    """Return the readable descriptors; none if the time has passed."""
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(None if seconds is None else seconds * 1000)]


class _Handlers:
    """The signals that have a reaction. At first, those in ``expected`` are blocked."""

    def __init__(self, expected: list[int]) -> None:
        self.wakeup: list[int] = []
        """The descriptor from which the numbers of caught signals can be read, if there are any."""
        self._expected = set(expected)
        self._inherited_mask = _signal.pthread_sigmask(_signal.SIG_BLOCK, expected) - self._expected
        self._replaced: dict[int, int] = {}

    def catch(self, signals: set[int]) -> None:
        """Catch exactly these signals, and let the others have their usual effect."""
        if signals and not self.wakeup:
            reader, writer = posix.pipe()
            posix.set_blocking(writer, False)
            _signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
            self.wakeup = [reader]
        for signum in self._replaced.keys() - signals:
            _signal.signal(signum, self._replaced.pop(signum))
        for signum in signals - self._replaced.keys():
            self._replaced[signum] = _signal.signal(signum, lambda *_: None)
        _signal.pthread_sigmask(_signal.SIG_SETMASK, self._inherited_mask - signals)

    def block(self) -> None:
        """Block only the signals that may have a reaction."""
        _signal.pthread_sigmask(_signal.SIG_SETMASK, {*self._inherited_mask, *self._expected, *self._replaced})

    def raise_signal(self, signum: int) -> None:
        """Die of a signal, even if it has a reaction."""
        if signum in self._replaced:
            _signal.signal(signum, _signal.SIG_DFL)
        _signal.pthread_sigmask(_signal.SIG_UNBLOCK, [signum])
        posix.kill(posix.getpid(), signum)


def _perform(part: _Part, reactions: dict[int, _Part], wakeup: list[int], until: list[int]) -> int | None:
    """Carry out the run, a wait or a reaction. Return the status, or None if the interrupted part resumes.

    The time of the part is cut short when one of the descriptors ``until`` is readable.
    """
    clock, alarm, seconds, status, stdout, stderr, files, resumes = part
    sleep = _Sleep(clock, alarm, seconds)
    try:
        while signum := sleep.wait(wakeup, until):
            if signum in reactions:
                sleep.set_paused(is_paused=True)
                others = {other: each for other, each in reactions.items() if other != signum}
                if (final := _perform(reactions[signum], others, wakeup, [])) is not None:
                    return final
                sleep.set_paused(is_paused=False)
    finally:
        sleep.close()
    for path, data in files.items():
        _write(path, data)
    for stream, data in ((sys.stdout, stdout), (sys.stderr, stderr)):
        if data and stream is not None:
            stream.buffer.write(data)
            stream.flush()
    return None if resumes else status


class _Sleep:
    """A wait for the answer to the request ``alarm`` at the clock's socket. Without a clock, it takes real time."""

    def __init__(self, clock: str, alarm: bytes, seconds: float) -> None:
        self._has_clock = bool(clock)
        self._parent = posix.getppid()
        self._paused_at = time.monotonic()
        self._end = self._paused_at + seconds
        self._connection: _socket.socket | None = None
        if clock:
            self._connection = _socket.socket(_socket.AF_UNIX)
            if self._connection.connect_ex(clock):
                self.close()
        self._send(alarm)

    def wait(self, wakeup: list[int], until: list[int]) -> int:
        """Return the next caught signal, or 0 when the time has passed. A signal at the same instant comes first."""
        while self._connection is not None:
            ready = _wait_for_input([*wakeup, *until, self._connection.fileno()])
            if ready != [self._connection.fileno()]:
                return _read_signal(wakeup, ready)
            try:
                if self._connection.recv(4096):
                    return 0
            except OSError:
                pass
            self.close()
        longest = _ORPHAN_RECHECK if self._has_clock else _LONGEST_REAL_SLEEP
        while not (ready := _wait_for_input([*wakeup, *until], min(max(self._end - time.monotonic(), 0), longest))):
            if time.monotonic() >= self._end:
                return 0
            if self._has_clock and (self._parent == 1 or posix.getppid() != self._parent):
                # See is_abandoned() in clock_socket.py.
                posix.kill(posix.getpid(), _signal.SIGKILL)
        return _read_signal(wakeup, ready)

    def set_paused(self, *, is_paused: bool) -> None:
        """Stop counting time, or continue."""
        if is_paused:
            self._paused_at = time.monotonic()
            self._send(b'{"paused": true}\n')
        else:
            self._end += time.monotonic() - self._paused_at
            self._send(b'{"paused": false}\n')

    def _send(self, message: bytes) -> None:
        if self._connection is not None:
            try:
                self._connection.sendall(message, getattr(_socket, "MSG_NOSIGNAL", 0))
            except OSError:
                self.close()

    def close(self) -> None:
        """Disconnect from the clock."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _read_signal(wakeup: list[int], ready: list[int]) -> int:
    return posix.read(wakeup[0], 1)[0] if wakeup and wakeup[0] in ready else 0


def _write(path: str, data: bytes) -> None:
    import os  # noqa: TID251

    if directory := os.path.dirname(path):
        os.makedirs(directory, exist_ok=True)
    with open(path, "wb") as file:
        file.write(data)

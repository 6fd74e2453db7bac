"""The process that runs in place of a program. It asks the test what to do, waits, and does it.

The test's side is ``instance/programs/``. One of these starts for every task, so it is imported as a top-level module
and uses only Python's built-in modules. Importing ``os`` and this package would add a third to its run time.
"""

import _signal  # type: ignore[import-not-found]
import _socket
import marshal
import posix
import sys
import time  # noqa: TID251 - never runs inside pytest

CANNOT_RUN = 126
"""The exit code if the stand-in itself fails, as for a command that a shell cannot execute."""

LINK_SUFFIX = ".stand-in"
"""Beside each stand-in executable, a link with this suffix points to the test's socket."""

RANKS_SUFFIX = ".ranks"
"""Beside each stand-in executable, a file with this suffix lists the ranks that have a behavior of their own."""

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
_LONGEST_REAL_SLEEP = 86400.0
_ORPHAN_RECHECK = 0.2

_Environ = dict[bytes, bytes] | dict[str, str]
_Answer = tuple[str, bytes, float, int, bytes, bytes, dict[str, bytes]]


def main(address: str, argv: list[str], environ: _Environ | None = None) -> int:
    """Report the call to the test at the socket ``address``, and return the exit code."""
    # Undo Python's handling, so that every signal has the effect that it has on a program written in C.
    if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    _signal.signal(_signal.SIGPIPE, _signal.SIG_DFL)
    if environ is None:
        environ = _initial_environ()
    try:
        clock, alarm, seconds, status, stdout, stderr, files = _ask(address, argv, environ)
        if seconds or clock:
            _sleep(clock, alarm, seconds)
        for path, data in files.items():
            _write(path, data)
        for stream, data in ((sys.stdout, stdout), (sys.stderr, stderr)):
            if data and stream is not None:
                stream.buffer.write(data)
                stream.flush()
    except (OSError, EOFError) as error:
        sys.stderr.write(f"{argv[0]} (stand-in from flux_instance.program): {error}\n")
        return CANNOT_RUN
    if status < 0:
        posix.kill(posix.getpid(), -status)
    return status


def main_of_link(address: str, argv: list[str]) -> int:
    """As :func:`main`, but undo the effects of the shell in ``embedded/libexec/stand-in``."""
    import binascii

    try:
        with open("/proc/self/comm", "wb") as file:
            file.write(argv[0].encode(errors="surrogateescape"))
    except OSError:
        pass
    saved = posix.environ.get(b"PYTEST_FLUX_ENVIRON", b"")
    return main(address, argv, _parse_environ(binascii.a2b_base64(saved)) if saved else None)


def _parse_environ(data: bytes) -> _Environ:
    return dict(item.partition(b"=")[::2] for item in data.split(b"\0") if item)


def _initial_environ() -> _Environ:
    """The environment before Python started: in the C locale, Python adds LC_CTYPE."""
    try:
        with open("/proc/self/environ", "rb") as file:
            return _parse_environ(file.read())
    except OSError:
        return posix.environ


def _ask(address: str, argv: list[str], environ: _Environ) -> _Answer:
    stdin = [] if sys.stdin is None else [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, bytes(4))]
    connection, clock = _socket.socket(_socket.AF_UNIX), _socket.socket(_socket.AF_UNIX)
    try:
        _announce_call(clock, environ)
        connection.connect(address)
        connection.sendmsg([b"\0"], stdin)
        connection.sendall(marshal.dumps((argv, posix.getcwd(), environ, posix.getpid(), _own_sandbox())))
        connection.shutdown(_socket.SHUT_WR)
        while (message := connection.recvmsg(1, _socket.CMSG_LEN(4 * _MAX_DESCRIPTORS)))[0] in (WAIT, RESUME):
            if message[0] == WAIT:
                _wait_with_function(
                    connection, [each for *_, data in message[1] for each in memoryview(data).cast("i")]
                )
        return marshal.loads(b"".join(iter(lambda: connection.recv(1 << 16), b"")))  # type: ignore[no-any-return]
    finally:
        connection.close()
        clock.close()


def _own_sandbox() -> str:
    """As ``own_directory()`` in ``sandbox/__init__.py``."""
    try:
        return posix.readlink(_SANDBOX_MARKER)
    except OSError:
        return ""


def _announce_call(clock: _socket.socket, environ: _Environ) -> None:
    """Keep ``advance()`` from jumping before our sleep has begun, for as long as ``clock`` is open."""
    path = next((value for name, value in environ.items() if name in _CLOCK_VARIABLE), "")
    if path and not clock.connect_ex(path):
        clock.sendall(b'{"calling": %d}\n' % posix.getpid())


def _wait_with_function(test: _socket.socket, descriptors: list[int]) -> None:
    """Count as waiting on the clock until one of ``descriptors`` is readable, or the test sends more."""
    import select  # noqa: TID251

    size = int.from_bytes(test.recv(2, _socket.MSG_WAITALL), "big")
    clock, alarm = marshal.loads(test.recv(size, _socket.MSG_WAITALL))
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        if not connection.connect_ex(clock):
            connection.sendall(alarm)
        poll = select.poll()
        for descriptor in (test.fileno(), *descriptors):
            poll.register(descriptor, select.POLLIN)
        poll.poll()
    finally:
        connection.close()
        for descriptor in descriptors:
            posix.close(descriptor)


def _sleep(clock: str, alarm: bytes, seconds: float) -> None:
    """Send the request ``alarm`` to the clock's socket and wait for the answer. Without a clock, really sleep."""
    end, parent = time.monotonic() + seconds, posix.getppid()
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        if clock:
            connection.connect(clock)
            connection.sendall(alarm)
            if connection.recv(4096):
                return
    except OSError:
        pass
    finally:
        connection.close()
    while (left := end - time.monotonic()) > 0:
        time.sleep(min(left, _ORPHAN_RECHECK if clock else _LONGEST_REAL_SLEEP))
        if clock and (parent == 1 or posix.getppid() != parent):
            # See is_abandoned() in clock_socket.py.
            posix.kill(posix.getpid(), _signal.SIGKILL)


def _write(path: str, data: bytes) -> None:
    import os  # noqa: TID251

    if directory := os.path.dirname(path):
        os.makedirs(directory, exist_ok=True)
    with open(path, "wb") as file:
        file.write(data)

"""The process that runs in place of a program. It asks the test what to do, waits, and does it.

One of these starts for every task, so it imports as little as possible.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import _socket
import marshal
import os
import sys

CANNOT_RUN = 126
"""The exit code if the stand-in itself fails, as for a command that a shell cannot execute."""


def main(address: str, argv: list[str]) -> int:
    """Report the call to the test at the socket ``address``, and return the exit code."""
    # Undo Python's handling, so that every signal has the effect that it has on a program written in C.
    if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    _signal.signal(_signal.SIGPIPE, _signal.SIG_DFL)
    try:
        clock, seconds, status, stdout, stderr, files = _ask(address, argv)
        if seconds:
            from pytest_flux.system.clock_socket import VARIABLE, sleep_on_clock

            # A subprocess of the test may not have the environment of the instance.
            os.environ[VARIABLE] = clock
            sleep_on_clock(seconds)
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
        os.kill(os.getpid(), -status)
    return status


def _ask(address: str, argv: list[str]) -> tuple[str, float, int, bytes, bytes, dict[str, bytes]]:
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        connection.connect(address)
        connection.sendall(marshal.dumps((argv, os.getcwd(), dict(os.environ))))
        connection.shutdown(_socket.SHUT_WR)
        return marshal.loads(b"".join(iter(lambda: connection.recv(1 << 16), b"")))  # type: ignore[no-any-return]
    finally:
        connection.close()


def _write(path: str, data: bytes) -> None:
    if directory := os.path.dirname(path):
        os.makedirs(directory, exist_ok=True)
    with open(path, "wb") as file:
        file.write(data)

"""Read the output of a command called `flux`, which may be another program that hangs or writes without end."""

from __future__ import annotations

from collections.abc import Mapping

from pytest_flux.system.current_process import is_readable
from pytest_flux.system.unpatched import os, time

#: If a `flux` command does not answer within this many seconds, it is not Flux's command.
ANSWER_TIMEOUT = 10.0
_MAX_ANSWER = 2**24


def ask(command: str, argv: list[str], environ: Mapping[str, str]) -> bytes:
    """Run a program, and return its standard output; nothing if it cannot be run, or does not end in time."""
    # Do not use subprocess: importing it would take longer than the command. Do not use the reactor's start_program
    # either: it changes the descriptors of this process, which may be pytest's.
    reader, writer = os.pipe()
    try:
        pid = os.posix_spawn(
            command,
            argv,
            environ,
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
                (os.POSIX_SPAWN_DUP2, writer, 1),
                (os.POSIX_SPAWN_OPEN, 2, "/dev/null", os.O_WRONLY, 0),
            ],
        )
    except OSError:
        os.close(reader)
        return b""
    finally:
        os.close(writer)
    try:
        return _read_all(reader)
    finally:
        os.close(reader)
        # Kill the command if it still runs. Only its answer counts, not its exit status.
        os.kill(pid, 9)
        os.waitpid(pid, 0)


def _read_all(reader: int) -> bytes:
    """Read up to the end of the file; return nothing if that takes too long, or if there is too much data."""
    deadline = time.monotonic() + ANSWER_TIMEOUT
    answer = bytearray()
    while len(answer) <= _MAX_ANSWER and is_readable(reader, deadline - time.monotonic()):
        piece = os.read(reader, 65536)
        if not piece:
            return bytes(answer)
        answer += piece
    return b""

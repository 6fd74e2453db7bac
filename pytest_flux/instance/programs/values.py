"""Check and convert the values of a stand-in's keywords. All functions raise TypeError and ValueError."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pytest_flux.client.jobs import signal_number
from pytest_flux.clock.clock import seconds_of
from pytest_flux.system.unpatched import os, signal

# Signals that stop a process, or that it ignores, cannot be the reason why it exited.
_HARMLESS = ("SIGCHLD", "SIGCONT", "SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGURG", "SIGWINCH", "SIGXFSZ")


def is_deadly(signum: int) -> bool:
    """Whether a signal kills a process that has no handler for it."""
    return any(each.value == signum and each.name not in _HARMLESS for each in signal.Signals)


def convert_signal(value: object) -> int:
    """Return the number of a signal that a process can catch."""
    if not isinstance(value, (int, str)) or isinstance(value, bool):
        raise TypeError(f"signal {value!r}: expected a number, or a name such as 'USR1'")
    signum = signal_number(value)
    if signum not in signal.valid_signals():
        raise ValueError(f"signal {value!r}: this system has no such signal; use a name such as 'USR1'")
    if signum in (signal.SIGKILL, signal.SIGSTOP):
        raise ValueError(f"no program can catch {signal.Signals(signum).name}; use a signal such as 'USR1' or 'TERM'")
    return signum


def _convert_flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError("expected True or False")
    return value


def _convert_status(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError("expected an integer")
    if not 0 <= value <= 255 and not is_deadly(-value):
        raise ValueError("expected an exit code from 0 to 255, or the negated number of a deadly signal")
    return int(value)


def _convert_data(value: object) -> bytes:
    if not isinstance(value, (str, bytes)):
        raise TypeError(f"expected str or bytes, got {type(value).__name__}")
    return value.encode(errors="surrogateescape") if isinstance(value, str) else bytes(value)


def _convert_files(value: object) -> dict[str, bytes]:
    if not isinstance(value, Mapping) or not all(isinstance(path, (str, os.PathLike)) and path for path in value):
        raise TypeError("expected a mapping from paths to contents, such as {'energy.txt': '-3.5'}")
    return {str(os.fspath(path)): _convert_data(data) for path, data in value.items()}


def _convert_argv(value: object) -> tuple[str, ...]:
    if not isinstance(value, (list, tuple)) or not all(isinstance(each, (str, bytes, os.PathLike)) for each in value):
        raise TypeError("expected a list with a program and its arguments, such as ['echo', 'done']")
    argv = tuple(map(os.fsdecode, value))
    if not argv or not argv[0]:
        raise ValueError("expected a program to run; to run nothing, use ['true']")
    if any("\0" in word for word in argv):
        raise ValueError("an argument cannot contain a NUL character")
    return argv


CONVERTERS: dict[str, Callable[[Any], object]] = {
    "takes": seconds_of,
    "status": _convert_status,
    "stdout": _convert_data,
    "stderr": _convert_data,
    "writes": _convert_files,
    "resume": _convert_flag,
    "exec": _convert_argv,
}

"""``flux uri pid:PID``: the instance that a process starts, or else the one in which it runs.

The FLUX_URI of a broker is that of the enclosing instance, so only its descendants have the answer. Scripts ask
directly after ``flux start &``. flux-core's broker is running by then, but ours starts no faster than the command
that asks. So we recognize the start of an instance by its command line, and wait for it.
"""

from __future__ import annotations

import itertools

import psutil

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, time

_LAUNCHERS = ("flux-start", "flux-broker", "pytest_flux.launcher.flux_start")
_INTERPRETERS = ("python", "pypy", "sh", "env")
# Seconds since the start of a process, within which it gets to exec(), and to the initial program of its instance.
_EXEC_LIMIT, _START_LIMIT = 2.0, 20.0
_INTERVAL = 0.02


def uri_of_process(pid: str) -> str:
    """Find the URI for a process id. Raises ValueError."""
    if not (pid.isascii() and pid.isdecimal()):
        raise ValueError(f"invalid PID '{pid}': expected a process id")
    try:
        process = psutil.Process(int(pid))
        started = time.monotonic() - max(time.time() - (process_table.start_time(process.pid) or 0.0), 0)
        while (uri := _look(process, age=time.monotonic() - started)) is None:
            time.sleep(_INTERVAL)
    except (psutil.NoSuchProcess, OverflowError):
        raise ValueError(f"pid:{pid}: no such process") from None
    except psutil.AccessDenied:
        raise ValueError(f"pid:{pid}: no permission to read its environment") from None
    return uri


def _look(process: psutil.Process, age: float) -> str | None:
    """The URI; None if it is too early to tell."""
    pid = process.pid
    if process_table.has_exited(pid):
        raise psutil.NoSuchProcess(pid)
    command = process_table.command_of(pid)
    # The command line is empty during exec(), and that of the parent before it.
    is_fork = command == process_table.command_of(process.ppid()) and process_table.is_runnable(pid)
    if (is_fork and age < _EXEC_LIMIT) or (not command and age < _START_LIMIT):
        return None
    inherited = _variable_of(pid)
    if not inherited:
        # Let psutil raise the reason, if there is one.
        process.environ()
    is_launcher = starts_instance(os.fsdecode(command).split("\0"))
    if not is_launcher and "flux-broker" not in process_table.name_of(pid):
        if not inherited:
            raise ValueError(f"PID {pid} doesn't seem to have a FLUX_URI")
        return inherited
    for descendant in process_table.descendants(pid):
        if (uri := _variable_of(descendant)) not in ("", inherited):
            return uri
    if is_launcher and age < _START_LIMIT:
        return None
    raise ValueError(f"PID {pid} is a flux-broker and no child found")


def starts_instance(argv: list[str]) -> bool:
    """Whether a command line is that of `flux start`, `flux-start` or a broker, perhaps behind their interpreter."""
    if "-c" in argv[:3] and any("pytest_flux.embedded.entry_points" in word for word in argv[:4]):
        # Our `flux` as an inline program. One argument of its own precedes the user's.
        argv = ["flux", *argv[argv.index("-c") + 3 :]]
    names = (os.path.basename(word) for word in argv if not word.startswith("-"))
    words = itertools.dropwhile(lambda name: name.rstrip("0123456789.t") in _INTERPRETERS, names)
    program = next(words, "")
    return program in _LAUNCHERS or (program == "flux" and next(words, "") in ("start", "broker"))


def _variable_of(pid: int) -> str:
    environment = b"\0" + process_table.environment_of(pid)
    return os.fsdecode(environment.partition(b"\0FLUX_URI=")[2].partition(b"\0")[0])

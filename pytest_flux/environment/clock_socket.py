"""Let any process wait on the virtual clock of an instance.

Rank 0 of an instance with a virtual clock listens on a socket of its own (``embedded/broker/clock/listener.py``).
Jobs, nested instances and ``flux_instance.env`` get its path in ``PYTEST_FLUX_CLOCK``. Each message is one line of
JSON. This is not a Flux service for two reasons: a sleeping process should start fast, so this module imports almost
nothing, and faults that delay or disconnect Flux clients must not affect it.
"""

from __future__ import annotations

import sys

from pytest_flux.environment import child_environment, following, site_environ
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, socket
from pytest_flux.system.unpatched import os, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

VARIABLE = "PYTEST_FLUX_CLOCK"

BORROWED = "PYTEST_FLUX_BORROWED_CLOCK"
"""Set if an environment has the clock without being the instance's. The instance does not own such a daemon."""

UNDER_RUN = "PYTEST_FLUX_UNDER_RUN"
"""Set for the programs of ``FluxInstance.run()``: see ``clock/commands/recorded_dates.py``."""

SLEEP_DIRECTORY = child_environment.CLOCK_COMMANDS

PLAIN, FOR_FILES = "plain", "files"
"""The purposes of :func:`read_clock`."""

ORPHAN_RECHECK = 0.2
"""Seconds between two calls of :func:`is_abandoned`."""

_FOREVER = 1e12
_HUNG_UP = 129
_LONGEST_REAL_SLEEP = 86400.0


def sleep_on_clock(seconds: float, *, or_real: bool = False, parent: int | None = None) -> None:
    """Block until ``seconds`` have passed on the instance's clock, or in real time if there is no such clock.

    With ``or_real``, also return after that much real time if the clock is not being advanced. With
    ``parent``, raise SystemExit once the process :func:`is_abandoned`.
    """
    start = time.monotonic()
    if seconds > 0 and not _receive(start_alarm(seconds, or_real=or_real)):
        while (left := seconds - (time.monotonic() - start)) > 0:
            time.sleep(min(left, _LONGEST_REAL_SLEEP if parent is None else ORPHAN_RECHECK))
            if parent is not None and left > ORPHAN_RECHECK and is_abandoned(parent):
                raise SystemExit(_HUNG_UP)


def is_abandoned(parent: int) -> bool:
    """Whether a command that cannot reach the clock should exit, because ``parent``, which started it, is gone too.

    A timeout of ``subprocess.run(..., shell=True)`` kills only the shell. Its command must not then spend hours of
    virtual time in real time, long after the test.
    """
    return VARIABLE in os.environ and (parent == 1 or os.getppid() != parent)


def start_alarm(seconds: float, *, or_real: bool, watch: bool = False) -> socket | None:
    """Return a socket that receives data when :func:`sleep_on_clock` would return; None if there is no clock.

    With ``watch``, the clock waits for the descendants of this process as if they were those of a job.
    """
    return _send(alarm_request(seconds, os.getpid(), os.environ, or_real=or_real, watch=watch))


def alarm_request(
    seconds: float,
    pid: int,
    environ: Mapping[str, str],
    *,
    or_real: bool,
    watch: bool = False,
    works: bool = False,
    reacts: bool = False,
) -> bytes:
    """Return the message with which the process ``pid`` begins to sleep. See ``listener.py`` for the flags."""
    length = "null" if seconds >= _FOREVER else repr(float(seconds))
    flags = f'"or_real": {or_real}, "watch": {watch}, "works": {works}, "reacts": {reacts}'.lower()
    job, task = _quote(following.job_path(environ).replace("ƒ", "f")), _quote(environ.get("FLUX_TASK_RANK", ""))
    return f'{{"sleep": {length}, "pid": {pid}, {flags}, "job": {job}, "task": {task}}}\n'.encode()


def _quote(ids: str) -> str:
    """Write ids as a JSON string. Importing ``json`` would slow down each ``sleep``."""
    return '"' + "".join(each for each in ids if each.isalnum() or each == "/") + '"'


def read_clock(purpose: str, timeout: float = 30.0) -> int | None:
    """The time in nanoseconds since the epoch; None if the clock cannot be reached.

    ``FOR_FILES`` prepares the log of file times.
    """
    answer = _receive(_send(f'{{"now": "{purpose}"}}\n'.encode()), timeout)
    return int(answer) if answer else None


def _send(request: bytes) -> socket | None:
    connection = socket(AF_UNIX, SOCK_STREAM)
    try:
        connection.connect(os.environ[VARIABLE])
        connection.sendall(request)
    except (KeyError, OSError):
        connection.close()
        return None
    return connection


def _receive(connection: socket | None, timeout: float | None = None) -> bytes:
    if connection is None:
        return b""
    try:
        connection.settimeout(timeout)
        return connection.recv(4096)
    except OSError:
        return b""
    finally:
        connection.close()


def with_clock(environ: Mapping[str, str], broker: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of ``environ`` that uses the clock, if any, of the broker whose environment is ``broker``."""
    result = dict(environ)
    result.pop(VARIABLE, None)
    result.pop(BORROWED, None)
    result.pop(UNDER_RUN, None)
    if VARIABLE in broker:
        result[VARIABLE] = broker[VARIABLE]
        result.setdefault("PYTEST_FLUX_PYTHON", sys.executable)
        child_environment.contribute(result, "clock", SLEEP_DIRECTORY, moves=False)
    following.update(result, broker.get(VARIABLE))
    site_environ.inherit(result, broker)
    return result

"""The shell options ``sysmon``, which logs processor and memory usage, and ``oom.adjust``.

``oom.adjust`` determines which processes the kernel kills if memory runs out. As in flux-core (src/shell/sysmon.c and
oom.c), the numbers of ``sysmon`` are those of the shell's cgroup. Unless jobs get their own cgroups, that is the
cgroup of the broker.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.exec.options import ERROR, NOTICE, TRACE, WARNING, plugin_failure, verbosity
from pytest_flux.embedded.broker.resource import cgroup
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import unpack
from pytest_flux.protocol.size import format_size

if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Clock, Timer

_PERIOD = 2.0
"""Seconds between two log lines. flux-core logs at each heartbeat, unless ``sysmon.period`` is set."""


def _period(options: dict[str, Any]) -> float:
    """The period, in seconds, at which the usage is logged. Raises ShellFailure."""
    table = options.get("sysmon")
    if not isinstance(table, dict):
        return _PERIOD
    try:
        unpack(table, {"period": object})
    except ProtocolError as error:
        raise plugin_failure(
            "sysmon", (ERROR, f"option parse error: {error}", "sysmon"), reason="shell_init"
        ) from None
    try:
        if isinstance(table.get("period"), float):
            raise ProtocolError("flux-core reads only strings and integers")
        return parse_duration(str(table.get("period", _PERIOD)))
    except ProtocolError:
        raise plugin_failure(
            "sysmon", (ERROR, "sysmon.period is not a valid FSD", "sysmon"), reason="shell_init"
        ) from None


def oom_adjustment(options: dict[str, Any]) -> int | None:
    """The value of the option ``oom.adjust``. The kernel first kills tasks with a high value. Raises ShellFailure."""
    if "oom" not in options:
        return None
    value = options["oom"]
    if isinstance(value, dict) and type(value.get("adjust", 0)) is not int:
        # flux-core reads any other value as 0.
        value = {**value, "adjust": 0}
    try:
        unpack(value, {"adjust": int})
    except ProtocolError as error:
        raise plugin_failure(
            "oom", (ERROR, f"shell_getopt: unpack error: {error}", ""), reason="shell_init"
        ) from None
    adjustment: int | None = value.get("adjust")
    return adjustment


def adjust_oom(pid: int, adjustment: int, debug: Callable[[str, str], None]) -> None:
    """Set the OOM score of a task. If that fails, run the task anyway."""
    failed = ""
    try:
        with open(f"/proc/{pid}/oom_score_adj", "w") as file:
            file.write(str(adjustment))
    except OSError as error:
        failed = f": {error.strerror}"
    debug(f"pid {pid} score_adj {adjustment}{failed}", "oom")


class Usage:
    """Logs the resource usage of the cgroup. ShellFailure if the option ``sysmon`` is invalid."""

    def __init__(self, clock: Clock, options: dict[str, Any], log: Callable[[int, str, str], None]) -> None:
        self._period = _period(options)
        self._traces = verbosity(options) > 1
        self._clock = clock
        self._log = log
        self._cgroup = cgroup.version_2()
        self._timer: Timer | None = None
        self._first = self._last = (0.0, 0.0)

    def begin(self) -> None:
        """Begin to measure. If the shell logs messages of level TRACE, log the usage periodically."""
        if self._cgroup is None:
            self._log(WARNING, "incompatible cgroup configuration (disabled)", "sysmon")
            return
        self._first = self._last = self._processors()
        if not os.path.exists(f"{self._cgroup}/memory.peak"):
            self._log(WARNING, "no memory.peak/memory.current (disabled)", "sysmon")
        if self._traces and self._period:
            self._timer = self._clock.call_every(self._period, self._trace)

    def end(self) -> None:
        """Log the load, and the highest memory usage, since ``begin``."""
        self.stop()
        if self._cgroup is not None:
            self._tell(NOTICE, "memory.peak", "loadavg-overall", self._first)

    def stop(self) -> None:
        """Stop measuring."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _trace(self) -> None:
        self._last = self._tell(TRACE, "memory.current", "loadavg", self._last)

    def _tell(self, level: int, memory: str, load: str, since: tuple[float, float]) -> tuple[float, float]:
        for size in self._read(memory):
            self._log(level, f"{memory}={format_size(int(size))}", "sysmon")
        now = self._processors()
        if now[0] > since[0]:
            self._log(level, f"{load}={(now[1] - since[1]) / (now[0] - since[0]):.2f}", "sysmon")
        return now

    def _processors(self) -> tuple[float, float]:
        """The present time, and the total processor time used so far, both in seconds."""
        used = (line.split()[1] for line in self._read("cpu.stat") if line.startswith("usage_usec "))
        return self._clock.monotonic(), int(next(used, 0)) / 1e6

    def _read(self, name: str) -> Iterator[str]:
        try:
            with open(f"{self._cgroup}/{name}") as file:
                yield from file
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EACCES):
                raise

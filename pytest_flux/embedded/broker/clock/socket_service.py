"""Serve the requests on the clock socket, which ``listener.py`` describes."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.clock import thresholds
from pytest_flux.embedded.broker.clock.listener import Channel, ClockListener
from pytest_flux.embedded.broker.clock.outliving import OutlivingJobs
from pytest_flux.embedded.broker.clock.readings import TimeFiles
from pytest_flux.embedded.broker.clock.root import RootTimekeeper
from pytest_flux.embedded.broker.clock.sleepers import Sleepers
from pytest_flux.embedded.broker.clock.table import HoldTable
from pytest_flux.embedded.broker.clock.turns import Turn
from pytest_flux.environment import clock_socket, following
from pytest_flux.protocol.job_state import RUN
from pytest_flux.protocol.message import USERID_UNKNOWN
from pytest_flux.reactor.virtual_clock import MICROSECONDS

if TYPE_CHECKING:
    from pytest_flux.clock.following.file_ages import FileAges
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.reactor import Reactor


class SocketService:
    """Passes each request to the component that is in charge. ``has_driver`` tells whether a client moves time."""

    def __init__(
        self,
        keeper: RootTimekeeper,
        router: Router,
        sleepers: Sleepers,
        table: HoldTable,
        outliving: OutlivingJobs,
        file_ages: FileAges,
        has_driver: Callable[[], bool],
    ) -> None:
        self._keeper = keeper
        self._router = router
        self._sleepers = sleepers
        self._table = table
        self._outliving = outliving
        self._has_driver = has_driver
        self._file_ages = file_ages
        self._time_files: TimeFiles | None = None
        self._listener: ClockListener | None = None

    def listen(self, reactor: Reactor, path: str) -> None:
        """Open the clock socket, and publish its path to the programs that brokers start. Raises OSError."""
        self._listener = ClockListener(reactor, path, self._serve)
        self._listener.on_starved = self._end_running_jobs
        os.environ[clock_socket.VARIABLE] = path
        # Without the files, `date` asks the socket, and check() reports the scripts that use $SECONDS.
        with suppress(OSError):
            self._time_files = TimeFiles(reactor, self._keeper.clock, following.directory_of(path))

    def _end_running_jobs(self) -> None:
        """Break a deadlock: time waits for a sleeper that cannot connect, and only time would free a descriptor."""
        exception = {"type": "clock", "severity": 0, "note": "the broker ran out of file descriptors (ulimit -n)"}
        jobs = {"userid": USERID_UNKNOWN, "states": RUN, "dry_run": False}
        self._router.rpc("job-manager.raiseall", jobs | exception, lambda _: None)

    def close(self) -> None:
        """Close the clock socket, and remove the time files."""
        if self._time_files is not None:
            self._time_files.close()
            self._time_files = None
        if self._listener is not None:
            self._listener.close()
            self._listener = None
            os.environ.pop(clock_socket.VARIABLE, None)

    def _delays_instant_tasks(self) -> bool:
        # Only a driver can tell when the test has settled. A long series of submissions must not pile up processes.
        return self._has_driver() and len(self._sleepers.due) < thresholds.MOST_INSTANT_TASKS

    def _serve(self, channel: Channel, request: dict[str, Any]) -> None:
        if request.get("sleep") == 0 and not self._delays_instant_tasks():
            channel.send(True)
        elif "sleep" in request:
            job, task = str(request.get("job", "")), str(request.get("task", ""))
            flags = [bool(request.get(name)) for name in ("watch", "works", "reacts")]
            turn = Turn(int(request["pid"]), job, task, *flags)
            self._sleepers.add(channel, turn, request["sleep"], or_real=bool(request.get("or_real")))
        elif "calling" in request:
            self._table.add_caller(channel, request)
        elif "alarm" in request:
            self._sleepers.set_alarm(int(request["pid"]), float(request["alarm"]))
            channel.send(True)
        elif "reach" in request:
            self._router.rpc("clock.look", {"to": request["reach"] / MICROSECONDS}, lambda _: channel.send(True))
        elif "off_clock" in request:
            self._outliving.note_off_clock(int(request["off_clock"]))
            channel.send(True)
        elif "join" in request:
            self._keeper.add_nested(channel)
        else:
            channel.send(self._read_clock(request))

    def _read_clock(self, request: dict[str, Any]) -> int:
        now = round(self._keeper.clock.time() * MICROSECONDS)
        if request["now"] == clock_socket.FOR_FILES:
            self._file_ages.note_reader(now)
        return now * 1000

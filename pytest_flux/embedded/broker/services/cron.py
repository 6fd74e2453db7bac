"""`cron`: run commands at intervals, at certain times, and after events (flux-core's modules/cron, flux-cron(1)).

An entry has a trigger, and runs one task at a time: a process that `rexec` starts on one rank. Intervals are measured
with the instance's monotonic clock, dates with its time of day.
"""

from __future__ import annotations

import errno
import math
import os
import signal
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.service import Answer, Request, Service, method
from pytest_flux.embedded.broker.services.heartbeat import TOPIC as HEARTBEAT
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.rexec import FLAGS_OUTPUT
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR, LOG_INFO
from pytest_flux.protocol.wait_status import exit_code

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor


Fire = Callable[[], None]

_NEVER = 1e19
"""The offset that flux-core reports if no time will ever match."""

_EPSILON = 0.015
"""Tasks that are due within this many seconds after a sync event run immediately."""

SYNC = {"sync": HEARTBEAT}
"""The arguments with which flux-core's rc1 loads the module."""


_UNITS = {
    "second": (0, 60),
    "minute": (0, 59),
    "hour": (0, 23),
    "mday": (1, 31),
    "month": (0, 11),
    "weekday": (0, 6),
    "year": (0, 1100),
}
"""The smallest and the largest value of each unit of time. As in C's struct tm, months and years begin at 0."""

_NAMES = {
    "month": "jan feb mar apr may jun jul aug sep oct nov dec".split(),
    "weekday": "sun mon tue wed thu fri sat".split(),
}

_MOST_STEPS = 3000
"""The search for a date ends after this many steps.

29 February falls on each weekday at least once in 40 years, and each year takes up to 40 steps. Dates that are not
found by then do not exist, for example 30 February.
"""


class Dates:
    """The times that a crontab line describes, with the possible values of each unit."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        self._values = {unit: self._parse(unit, str(arguments.get(unit, "*"))) for unit in _UNITS}

    def encode(self) -> dict[str, str]:
        """The values of each unit, as an idset."""
        return {unit: encode_idset(values) for unit, values in self._values.items()}

    def _parse(self, unit: str, text: str) -> frozenset[int]:
        """Parse ``*``, numbers, names, ranges and steps, separated by commas. Raises FluxError EINVAL."""
        least, most = _UNITS[unit]
        values: set[int] = set()
        for item in text.split(","):
            part, _, step = item.partition("/")
            first, dash, last = part.partition("-")
            try:
                if part == "*":
                    start, end = least, most
                else:
                    start = self._number(unit, first)
                    end = self._number(unit, last) if dash else start
                every = int(step or 1)
            except ValueError:
                raise FluxError(errno.EINVAL) from None
            if not least <= start <= end <= most or every < 1:
                raise FluxError(errno.EINVAL)
            values.update(range(start, end + 1, every))
        return frozenset(values)

    def _number(self, unit: str, text: str) -> int:
        names = _NAMES.get(unit, [])
        return names.index(text[:3].lower()) if text[:3].lower() in names else int(text)

    def next(self, now: float) -> float | None:
        """The first matching time after ``now``; None if there is none.

        The search goes through the seconds since the epoch and converts each to local time, because the reverse
        conversion is ambiguous. When clocks are set back, one hour occurs twice, and times in it match twice, as in
        flux-core. When clocks are set forward, the missing hour never matches.
        """
        from datetime import datetime, timedelta

        last = 1900 + max(self._values["year"])
        moment = int(now) + 1
        for _ in range(_MOST_STEPS):
            local = datetime.fromtimestamp(moment)  # noqa: DTZ006, in local time
            if local.year > last:
                break
            if local.year - 1900 not in self._values["year"]:
                day = datetime(local.year + 1, 1, 1)  # noqa: DTZ001
            elif local.month - 1 not in self._values["month"]:
                day = datetime(local.year + local.month // 12, local.month % 12 + 1, 1)  # noqa: DTZ001
            elif local.day not in self._values["mday"] or local.isoweekday() % 7 not in self._values["weekday"]:
                day = datetime(local.year, local.month, local.day) + timedelta(days=1)  # noqa: DTZ001
            elif local.hour not in self._values["hour"]:
                moment += 3600 - 60 * local.minute - local.second
                continue
            elif local.minute not in self._values["minute"]:
                moment += 60 - local.second
                continue
            elif local.second not in self._values["second"]:
                moment += 1
                continue
            else:
                return float(moment)
            # If clocks are set back at midnight, a day begins twice. Make sure that the search never goes backwards.
            moment = max(int(day.timestamp()), moment + 60 - local.second)
        return None


class _Trigger:
    """The base of triggers, which call ``fire`` when their entry is due."""

    def __init__(self, reactor: Reactor, fire: Fire) -> None:
        self._reactor = reactor
        self._fire = fire
        self._timer: Timer | None = None

    @property
    def is_over(self) -> bool:
        """Whether the trigger was started, but will never fire again."""
        return False

    def start(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def event(self, topic: str) -> float:
        """Handle an event, and return for how many seconds the command must be delayed."""
        return 0.0

    def json(self) -> dict[str, Any]:
        raise NotImplementedError


class _Interval(_Trigger):
    """A trigger that fires at regular intervals, or only once if the interval is 0."""

    def __init__(self, reactor: Reactor, arguments: dict[str, Any], fire: Fire) -> None:
        super().__init__(reactor, fire)
        self._seconds = _number(arguments, "interval")
        self._after = _optional_time(arguments, "after", self._seconds)
        self._due = 0.0

    def start(self) -> None:
        self._wait(self._after)

    def _wait(self, seconds: float) -> None:
        self._due = self._reactor.clock.time() + seconds
        self._timer = self._reactor.clock.call_later(seconds, self._expired)

    def _expired(self) -> None:
        if self._seconds:
            self._wait(self._seconds)
        self._fire()

    def json(self) -> dict[str, Any]:
        return {"interval": self._seconds, "after": self._after, "next_wakeup": self._due}


class _Event(_Trigger):
    """A trigger that fires after events.

    It can skip the first events, fire only after every nth event, and keep a minimum interval.
    """

    def __init__(self, reactor: Reactor, arguments: dict[str, Any], fire: Fire) -> None:
        super().__init__(reactor, fire)
        self._topic = arguments.get("topic")
        if not isinstance(self._topic, str):
            raise FluxError(errno.EPROTO)
        self._nth = int(_number(arguments, "nth", 0))
        self._after = int(_number(arguments, "after", 0))
        self._min_interval = _number(arguments, "min_interval", 0)
        self._counter = 0
        self._fired = -math.inf

    def start(self) -> None:
        self._counter = 0

    def event(self, topic: str) -> float:
        # Unlike a subscription, the topic of an entry is not a prefix.
        if self._topic not in ("", topic):
            return 0.0
        self._counter += 1
        if self._timer is not None or self._counter < self._after:
            return 0.0
        if self._nth and (self._counter - self._after) % self._nth:
            return 0.0
        left = self._fired + self._min_interval - self._reactor.clock.monotonic()
        if left > 0:
            self._timer = self._reactor.clock.call_later(left, self._run)
            return left
        self._run()
        return 0.0

    def _run(self) -> None:
        self._timer = None
        self._fired = self._reactor.clock.monotonic()
        self._fire()

    def json(self) -> dict[str, Any]:
        return {
            "topic": self._topic,
            "nth": self._nth,
            "after": self._after,
            "counter": self._counter,
            "min_interval": self._min_interval,
        }


class _Date(_Trigger):
    """A trigger that fires at certain times."""

    def __init__(self, reactor: Reactor, arguments: dict[str, Any], fire: Fire) -> None:
        super().__init__(reactor, fire)
        self._dates = Dates(arguments)
        self._due: float | None = None

    def start(self) -> None:
        self._due = self._dates.next(self._reactor.clock.time())
        if self._due is not None:
            self._timer = self._reactor.clock.call_later(
                max(self._due - self._reactor.clock.time(), 0), self._expired
            )

    def _expired(self) -> None:
        # The system's time may have been set back since the timer was started, so check whether the entry is really
        # due.
        due, self._timer = self._due, None
        self.start()
        if due is not None and self._due != due:
            self._fire()

    @property
    def is_over(self) -> bool:
        return self._due is None

    def json(self) -> dict[str, Any]:
        due = self._reactor.clock.time() + _NEVER if self._due is None else self._due
        return {"next_wakeup": due, **self._dates.encode()}


_TRIGGERS: dict[str, Callable[[Reactor, dict[str, Any], Fire], _Trigger]] = {
    "interval": _Interval,
    "event": _Event,
    "datetime": _Date,
}


def _number(arguments: dict[str, Any], name: str, default: float | None = None) -> float:
    value = arguments.get(name, default)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or value < 0:
        raise FluxError(errno.EPROTO)
    return value


def _optional_time(arguments: dict[str, Any], name: str, default: float) -> float:
    """Like ``_number``, but a negative value also selects the default, as in flux-core."""
    value = arguments.get(name, -1)
    if isinstance(value, (int, float)) and value < 0:
        return default
    return float(_number(arguments, name))


class _Task:
    """One process that an entry has started."""

    def __init__(self, rank: int, now: float) -> None:
        self.rank = rank
        self.pid = self.status = self.errnum = 0
        self.timer: Timer | None = None
        self.timed_out = self.exited = False
        self.times = {"create": now}

    @property
    def state(self) -> str:
        """The state of the task, as flux-core names it."""
        if self.errnum:
            return "Rexec Failure"
        if "start" not in self.times:
            return "Deferred"
        if not self.exited:
            return "Running"
        if self.timed_out:
            return "Timeout"
        return "Failed" if self.status else "Exited"

    def describe_failure(self) -> str:
        """Describe the exit status for the log."""
        if os.WIFSIGNALED(self.status):
            return signal.strsignal(os.WTERMSIG(self.status)) or "Unknown signal"
        return f"Exit {os.WEXITSTATUS(self.status)}"

    def json(self) -> dict[str, Any]:
        """The task as JSON."""
        value: dict[str, Any] = {"rank": self.rank, "pid": self.pid, "status": self.status, "state": self.state}
        if self.errnum:
            value["rexec_errno"] = self.errnum
        if self.timed_out:
            value["timedout"] = True
        if "end" in self.times:
            value["code"] = exit_code(self.status)
        return value | {f"{name}-time": time for name, time in self.times.items()}


class _Entry:
    """A command with its trigger and its tasks."""

    def __init__(self, service: CronService, number: int, request: Request) -> None:
        self.id = number
        self.name = request.field("name", str)
        self.command = request.field("command", str)
        self.rank = request.field("rank", int, 0)
        self._service = service
        self._type = request.field("type", str)
        self._environ = request.field("environ", dict, None)
        self._cwd = request.field("cwd", str, None)
        self._repeat = request.field("repeat", int, 0)
        self._history = request.field("task-history-count", int, 1)
        self._stop_on_failure = request.field("stop-on-failure", int, 0)
        self._timeout = _optional_time(request.json(), "timeout", -1.0)
        if self._type not in _TRIGGERS:
            raise FluxError(errno.ENOSYS)
        self._trigger = _TRIGGERS[self._type](service.reactor, request.field("args", dict), self._fire)
        self.task: _Task | None = None
        self._finished: list[_Task] = []
        self.stopped = True
        self.is_deleted = False
        counts = ("count", "failcount", "total", "success", "failure", "deferred")
        times = {"ctime": service.reactor.clock.time(), "starttime": 0.0, "lastrun": 0.0}
        self._stats: dict[str, float] = {**times, **dict.fromkeys(counts, 0)}

    def start(self) -> None:
        """Start the trigger. FluxError EINVAL if it is already running."""
        if not self.stopped:
            raise FluxError(errno.EINVAL)
        self.stopped = False
        self._stats["starttime"] = self._service.reactor.clock.time()
        self._stats["count"] = self._stats["failcount"] = 0
        self._trigger.start()
        self._stop_if_over()

    def _stop_if_over(self) -> None:
        if self._trigger.is_over and not self.stopped:
            # As in flux-core, an entry with a limited number of repetitions ends without a log message.
            if self._repeat == 0:
                self._service.log(LOG_ERR, f"cron-{self.id}: Unable to get next wakeup. Stopping.")
            self.stop()

    def stop(self) -> None:
        """Stop the trigger, if it is running."""
        self.stopped = True
        self._trigger.stop()

    def event(self, topic: str) -> None:
        """Pass an event to the trigger, if it is running."""
        delay = 0.0 if self.stopped else self._trigger.event(topic)
        if delay:
            self._service.log(LOG_DEBUG, f"cron-{self.id}: delaying {delay:.3f}s due to min interval")

    def _fire(self) -> None:
        if self.task is not None:
            self._service.log(LOG_INFO, f"cron-{self.id}: {self.name}: task still running or scheduled")
            return
        self.task = _Task(self.rank, self._service.reactor.clock.time())
        self._stats["total"] += 1
        self._stats["count"] += 1
        if self._stats["count"] == self._repeat:
            self.stop()
        self._stop_if_over()
        if self._service.defer(self):
            self._stats["deferred"] += 1
        else:
            self.run()

    def run(self) -> None:
        """Start the command."""
        task, service = self.task, self._service
        assert task is not None
        # If the entry has no environment, the command gets the broker's, with `flux` on PATH.
        command: dict[str, Any] = {"cmdline": ["sh", "-c", self.command], "env": self._environ or {}, "opts": {}}
        command |= {"channels": [], "msgchan": []}
        if self._cwd:
            command["cwd"] = self._cwd
        task.times["start"] = self._stats["lastrun"] = service.reactor.clock.time()
        request = {"cmd": command, "flags": FLAGS_OUTPUT, "local_flags": 0}
        service.router.rpc("rexec.exec", request, self._follow, nodeid=self.rank, streaming=True)

    def _follow(self, message: Message) -> None:
        task = self.task
        if task is None:
            return
        now = self._service.reactor.clock.time()
        if message.errnum:
            if message.errnum != errno.ENODATA:
                task.errnum = message.errnum
            self._finish(task, now)
            return
        response = message.json()
        if response["type"] == "started":
            task.pid, task.times["running"] = response["pid"], now
            if self._timeout > 0:
                task.timer = self._service.reactor.clock.call_later(self._timeout, lambda: self._time_out(task))
        elif response["type"] == "output":
            io = decode_io(response["io"])
            for line in io.data.decode("utf-8", "replace").splitlines():
                level = LOG_ERR if io.stream == "stderr" else LOG_INFO
                text = f'cron-{self.id}[{self.name}]: rank={self.rank}: command="{self.command}": "{line}"'
                self._service.log(level, text)
        elif response["type"] == "finished":
            task.status, task.exited = response["status"], True

    def _time_out(self, task: _Task) -> None:
        task.timed_out = True
        self.kill(signal.SIGTERM)

    def kill(self, signum: int) -> None:
        """Send a signal to the task if it is running."""
        if self.task is not None and self.task.pid and not self.task.exited:
            self._service.router.rpc("rexec.kill", {"pid": self.task.pid, "signum": signum}, nodeid=self.rank)

    def _finish(self, task: _Task, now: float) -> None:
        task.times["end"] = now
        if task.timer is not None:
            task.timer.cancel()
        self.task = None
        if self.is_deleted:
            self._service.forget(self)
        self._finished = [task, *self._finished][: self._history]
        if task.errnum:
            text = f"cron-{self.id}: failure running {self.command}: {os.strerror(task.errnum)}"
        elif task.status:
            text = f'cron-{self.id}: "{self.command}": Failed: {task.describe_failure()}'
        else:
            self._stats["success"] += 1
            return
        self._service.log(LOG_ERR, text)
        self._stats["failure"] += 1
        self._stats["failcount"] += 1
        if self._stop_on_failure and self._stats["failcount"] >= self._stop_on_failure:
            text = f"cron-{self.id}: exceeded failure limit of {self._stop_on_failure}. stopping"
            self._service.log(LOG_ERR, text)
            self.stop()

    def json(self) -> dict[str, Any]:
        """The entry as JSON, with its tasks, the newest first."""
        value: dict[str, Any] = {
            "id": self.id,
            "rank": self.rank,
            "name": self.name,
            "command": self.command,
            "repeat": self._repeat,
            "stopped": self.stopped,
            "type": self._type,
        }
        if self._timeout >= 0:
            value["timeout"] = self._timeout
        tasks = [task for task in (self.task, *self._finished) if task is not None]
        return value | {
            "stats": self._stats,
            "typedata": self._trigger.json(),
            "tasks": [task.json() for task in tasks],
        }


class CronService(Service):
    """The service on rank 0; other ranks have none. For ``arguments`` see the method ``sync``."""

    name = "cron"

    def __init__(self, router: Router, log: BrokerLog, reactor: Reactor, arguments: Mapping[str, str]) -> None:
        super().__init__(router, log)
        self.reactor = reactor
        self._entries: dict[int, _Entry] = {}
        self._deferred: list[_Entry] = []
        self._next = 1
        self._sync_topic = arguments.get("sync")
        self._sync_epsilon = _EPSILON
        if "sync_epsilon" in arguments:
            try:
                self._sync_epsilon = parse_duration(arguments["sync_epsilon"])
            except ProtocolError:
                self.log(LOG_ERR, f"option sync_epsilon={arguments['sync_epsilon']} ignored")
        self._synced = float("-inf")
        router.subscribe("", self._event)

    @property
    def running(self) -> list[object]:
        """The tasks that are running."""
        tasks = [entry.task for entry in self._entries.values()]
        return [task for task in tasks if task is not None and "start" in task.times]

    def end(self) -> None:
        """Stop all entries and kill their tasks, because the module cron is being removed."""
        super().end()
        self.router.unsubscribe(self._event)
        for entry in self._entries.values():
            entry.stop()
            entry.kill(signal.SIGKILL)
        self._entries.clear()

    def _event(self, message: Message) -> None:
        topic = message.topic or ""
        for entry in list(self._entries.values()):
            entry.event(topic)
        if self._sync_topic is not None and topic.startswith(self._sync_topic) and self._deferred:
            self._synced = self.reactor.clock.monotonic()
            self._run_deferred()

    def _run_deferred(self) -> None:
        deferred, self._deferred = self._deferred, []
        for entry in deferred:
            entry.run()

    def defer(self, entry: _Entry) -> bool:
        """Delay an entry's task until the next sync event, if one is configured. Return whether it was delayed.

        If the sync event is the heartbeat and the clock is virtual, do not delay the task. Virtual time skips most
        heartbeats, so the task might never start, or its start would depend on how a test moves the clock.
        """
        if self._sync_topic is None or self.reactor.clock.monotonic() - self._synced < self._sync_epsilon:
            return False
        if self.reactor.clock.is_virtual and HEARTBEAT.startswith(self._sync_topic):
            return False
        self._deferred.append(entry)
        self.log(LOG_DEBUG, f"deferring cron-{entry.id} to next {self._sync_topic} event")
        return True

    def _entry(self, request: Request) -> _Entry:
        entry = self._entries.get(request.field("id", int))
        if entry is None:
            raise FluxError(errno.ENOENT)
        return entry

    @method("create")
    def create(self, request: Request) -> Answer:
        """``{type, name, command, args, ...}`` → the entry."""
        entry = _Entry(self, self._next, request)
        entry.start()
        self._next += 1
        self._entries[entry.id] = entry
        return entry.json()

    @method("delete")
    def delete(self, request: Request) -> Answer:
        """``{id, kill?}`` → the entry as it was. If its task is running, the entry is removed at the task's end."""
        entry = self._entry(request)
        answer = entry.json()
        if request.field("kill", bool, False):
            entry.kill(signal.SIGTERM)
        entry.stop()
        if entry.task is None or entry in self._deferred:
            self.forget(entry)
        entry.is_deleted = True
        return answer

    def forget(self, entry: _Entry) -> None:
        """Remove an entry that has no running task."""
        self._deferred = [each for each in self._deferred if each is not entry]
        self._entries.pop(entry.id, None)

    @method("list")
    def list_entries(self, request: Request) -> Answer:
        """→ ``{entries}``."""
        return {"entries": [entry.json() for entry in self._entries.values()]}

    @method("stop")
    def stop(self, request: Request) -> Answer:
        """``{id}`` → the entry."""
        entry = self._entry(request)
        if entry.stopped:
            raise FluxError(errno.EINVAL)
        entry.stop()
        return entry.json()

    @method("start")
    def start(self, request: Request) -> Answer:
        """``{id}`` → the entry."""
        entry = self._entry(request)
        entry.start()
        return entry.json()

    @method("sync")
    def sync(self, request: Request) -> Answer:
        """``{topic?, disable?, sync_epsilon?}`` → ``{sync_event, sync_epsilon}`` or ``{sync_disabled}``."""
        topic = request.field("topic", str, None)
        if topic is not None or request.field("disable", bool, False):
            self._sync_topic = topic
        if topic is not None:
            self.log(LOG_INFO, f"synchronizing cron tasks to event {topic}")
        self._sync_epsilon = _number(request.json(), "sync_epsilon", self._sync_epsilon)
        if self._sync_topic is not None:
            return {"sync_event": self._sync_topic, "sync_epsilon": self._sync_epsilon}
        self._run_deferred()
        return {"sync_disabled": True}

"""The table of holds in rank 0: everything that keeps time from jumping, apart from brokers that have work to do."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.clock import reports, thresholds
from pytest_flux.clock.holds import FIRM, NESTED, WAITING, WORKING, Hold
from pytest_flux.clock.inspection.activity import ProcessWatch
from pytest_flux.clock.inspection.descriptions import describe, find_real_timer
from pytest_flux.clock.inspection.thread_states import LOCK, PASSIVE, POLLING, UNKNOWN, read_thread, state_of
from pytest_flux.reactor.virtual_clock import MICROSECONDS
from pytest_flux.system.process_table import (
    ancestors_of,
    has_exited,
    has_proc,
    is_runnable,
    name_of,
    parent_of,
    read_file,
)

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.listener import Channel
    from pytest_flux.embedded.broker.clock.sleepers import Sleepers
    from pytest_flux.embedded.broker.clock.timekeeper import Report
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_SHELLS = {"sh", "ash", "bash", "csh", "dash", "ksh", "tcsh", "zsh"}

_OPEN_OUTPUT = Hold(
    WORKING, in_job=True, owner="a command of the site", reason="has exited with its output still open"
)


class Look(NamedTuple):
    """What a client that drives the clock adds to a look: see ``ClockService.look``."""

    programs: Sequence[int] = ()
    passive: Sequence[int] = ()
    members: Sequence[int] = ()
    driver: int = 0
    holds: Sequence[Hold] = ()
    is_first: bool = False
    blocked: tuple[int, float] | None = None
    skips_processes: bool = False
    wakes: bool = False
    keeps_delays: bool = False
    is_step: bool = False


class HoldTable:
    """``look_again`` is called when a hold lapses."""

    def __init__(self, reactor: Reactor, sleepers: Sleepers, look_again: Callable[[], None]) -> None:
        self.watch = ProcessWatch()
        self.inferred: list[int] = []
        """The processes of the last look that do not wait on the instance."""
        self.scripts: set[int] = set()
        """Shell scripts whose ``sleep`` has ended, but that no watched process leads to, such as a watchdog."""
        self._script_watch = ProcessWatch()
        self._reactor = reactor
        self._sleepers = sleepers
        self._look_again = look_again
        # The stand-ins that are asking the test: the pid, the function's thread or 0, and whether that reads stdin.
        self._callers: dict[Channel, tuple[int, int, bool]] = {}
        self._lapses: dict[str, tuple[object, Timer, float]] = {}
        self._examined: dict[int, float] = {}
        self._reported: set[int] = set()
        # The microseconds that time has jumped since the last search for real timers.
        self._jumped = 0

    def add_caller(self, channel: Channel, request: dict[str, Any]) -> None:
        """Record a stand-in, until the channel is closed."""

        def update(message: dict[str, Any]) -> None:
            self._callers[channel] = (
                int(message["calling"]),
                int(message.get("thread", 0)),
                bool(message.get("reads")),
            )

        def forget() -> None:
            del self._callers[channel]

        update(request)
        channel.on_message, channel.on_close = update, forget

    def note_waking(self, sleeper: int) -> None:
        """Called just before the sleep of a process ends. Its script holds time until it is next blocked."""
        if sleeper not in self.watch.cpu and _is_script(parent := parent_of(sleeper)):
            self.scripts.add(parent)

    def has_lapsed(self, name: str, cause: object, seconds: float) -> bool:
        """Whether the hold ``name`` has had the same ``cause`` for ``seconds``. A false cause removes it."""
        if name in self._lapses and self._lapses[name][0] != cause:
            self._lapses.pop(name)[1].cancel()
        if cause and name not in self._lapses:
            end = self._reactor.monotonic() + seconds
            self._lapses[name] = cause, self._reactor.call_later(seconds, self._look_again), end
        return bool(cause) and self._lapses[name][2] <= self._reactor.monotonic()

    def look(self, report: Report, look: Look, *, has_commands: bool) -> list[Hold]:
        """Find the holds. The survey behind ``report`` must have begun after the previous look."""
        if look.blocked is not None:
            self.watch.note_blocked(*look.blocked)
        holds = self.of_processes(self.watch, report, look) + self._of_scripts(report)
        self.inferred = list(self.watch.cpu.keys() - {*report.clients, *self._sleepers.pids})
        self._sleepers.pause_suspended(self.watch.is_suspended)
        # Housekeeping that has exited keeps its node until its broker notices, which a child can delay indefinitely.
        dead = [pid for pid in report.roots if has_exited(pid)] if has_commands else []
        has_lapsed = self.has_lapsed("exit", dead, thresholds.OPEN_OUTPUT_LAPSE)
        return [*holds, _OPEN_OUTPUT] if dead and not has_lapsed else holds

    def clear(self) -> None:
        """Record that there are no processes to look at."""
        if self.watch.cpu:
            self.watch, self.inferred = ProcessWatch(), []

    def of_processes(self, watch: ProcessWatch, report: Report, look: Look) -> list[Hold]:
        """The holds of the instance's processes and the client's programs. A declared wait takes precedence."""
        roots, sleeping = [*report.roots, *look.programs, *look.members], set(self._sleepers.pids)
        clients = {*report.clients, *sleeping}
        # For each stand-in, the entry with a thread comes last.
        callers = {
            pid: (thread, reads) for pid, thread, reads in sorted(self._callers.values()) if pid not in sleeping
        }
        for pid, (thread, _) in list(callers.items()):
            # A function that waits for a command such as `flux run` waits on the clock, as any other parent does.
            children = _awaited_children(thread)
            if children and any(children & {each, *ancestors_of(each)} for each in clients):
                roots += children
                clients.add(pid)
                del callers[pid]
        # The driver may itself be the task of a job.
        found = watch.look(
            [*roots, *self._sleepers.watched_outside(roots)],
            {*clients, look.driver},
            {*report.ignored, look.driver},
            [*look.passive, *look.members],
        )
        holds = [
            each._replace(in_job=each.root not in look.programs)
            for each in found
            if each.pid not in callers or each.kind != WAITING
        ]
        holds += [_hold_of_stand_in(pid, *each) for pid, each in callers.items() if pid in watch.cpu]
        return [*holds, NESTED] if report.unsettled else holds

    def _of_scripts(self, report: Report) -> list[Hold]:
        if not self.scripts:
            return []
        holds = self._script_watch.look(self.scripts, {*report.clients, *self._sleepers.pids}, ())
        holds = [each for each in holds if each.kind != WAITING]
        # The script may be a daemon that never waits on the clock again.
        if self.has_lapsed("scripts", bool(holds), thresholds.SCRIPT_LAPSE):
            reports.report_jump(describe(holds[0]))
            self.has_lapsed("scripts", holds := [], thresholds.SCRIPT_LAPSE)
        if not holds:
            self.scripts.clear()
        return holds

    def report_real_timers(self, look: Look, microseconds: int) -> None:
        """Called before a jump. Report the processes of the last look that may have a timer which we cannot see."""
        # Short steps beside a hold are time that runs at real speed.
        self._jumped = microseconds + (0 if self.watch.holds or look.holds else self._jumped)
        if self._jumped < MICROSECONDS or not self.watch.cpu:
            return
        examined, self._examined, self._jumped = self._examined, dict(self.watch.cpu), 0
        self._reported &= self._examined.keys()
        known = {*look.members, *self._reported, *self._sleepers.pids, *(each.pid for each in self.watch.holds)}
        for pid, cpu in self._examined.items():
            if (
                examined.get(pid) != cpu
                and pid not in known
                and not _only_traps(pid)
                and (hold := find_real_timer(pid, look.driver))
            ):
                self._reported.add(pid)
                reports.report_jump(hold)


def _awaited_children(thread: int) -> set[int]:
    children = read_file(f"{thread}/task/{thread}", "children").split()
    return set(map(int, children)) if children and state_of(thread, thread) in (PASSIVE, POLLING) else set()


def _hold_of_stand_in(pid: int, thread: int, reads: bool) -> Hold:
    # A function that only the idle test can release, as from an Event, is not running. Waiting would be a deadlock.
    is_stuck = state_of(thread, thread) in (PASSIVE, LOCK) and not (_awaited_children(thread) or is_runnable(thread))
    if reads:
        is_stuck = not has_proc() or (read_thread(thread, thread) or [""])[0] in (POLLING, UNKNOWN)
    if thread and not is_stuck:
        return Hold(FIRM, pid, root=pid, in_job=True, reason="is a stand-in whose function is running")
    # The wait for the answer after the function is another hold, with its own grace period.
    return Hold(
        WAITING,
        pid,
        thread,
        root=thread or pid,
        in_job=True,
        reason="is a stand-in that waits for the test or for input",
    )


def _only_traps(pid: int) -> bool:
    """Whether a shell waits for a child. It has no alarm then, but may trap the SIGALRM of Flux's time limit."""
    return _is_script(pid) and any(name in read_file(pid, "wchan") for name in (b"do_wait", b"sigsuspend"))


def _is_script(pid: int) -> bool:
    # On Linux, the process of an executable script has the name of its file.
    program = read_file(pid, "cmdline").partition(b"\0")[0].rpartition(b"/")[2]
    return program.decode(errors="replace") in _SHELLS or name_of(pid) in _SHELLS

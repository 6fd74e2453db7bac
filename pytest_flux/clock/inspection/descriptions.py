"""Describe holds for messages, and recognize the processes whose timers we cannot see."""

from __future__ import annotations

from collections.abc import Iterable

from pytest_flux.clock.holds import CHANGED, WAITING, Hold
from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.job_pipes import is_shell
from pytest_flux.clock.inspection.thread_states import state_of
from pytest_flux.environment import clock_socket, following
from pytest_flux.environment.ownership.rule import variable_of
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os

_MOST_HOLDS = 5
_COMMANDS = {"flux", "flux-start", "flux-broker", "flux-shell", "job-worker"}

USE_THE_CLOCK = "give it a wait that follows the clock (see docs/clock.rst)"

# From outside, a loop that polls without a pause looks like any other computation, so the advice covers both.
_BUSY_THREAD = (
    "a thread that polls without sleeping holds the clock, so a job that it waits for runs at real speed: call "
    "time.sleep() between its polls, or call clock.advance() before waiting for the thread"
)
# Any process computes now and then, which is no evidence of polling. The manual covers that case.
_BUSY_PROCESS = "a computation holds the clock until it ends, unless a stand-in replaces it (see docs/clock.rst)"
_JUMPED_OVER = "wait for it first, as wait_all() does for jobs, use a stand-in, or let it sleep between its polls"
_SHARE = "a tool's own `flux start` shares the clock only inside `with clock.follow(processes=True)`"
_JOIN = (
    "use `with clock.follow(processes=True)`, and start it and wait for it inside this block (CPython 3.10 or later, "
    "without -S, with the environment that it inherits)"
)


def describe(hold: Hold, *, is_obstacle: bool = False) -> Hold:
    """Fill in the missing owner, reason and remedy of a hold that time jumps over, or of an obstacle to a jump."""
    pid = hold.pid
    if hold.reason:
        return hold._replace(owner=hold.owner or name_process(pid))
    if hold.kind != WAITING:
        if is_obstacle and not hold.thread and is_own_program(pid):
            # The user can do nothing about the work of our brokers and commands.
            return hold._replace(owner=hold.owner or name_process(pid), reason="is computing", remedy="")
        if not is_obstacle:
            remedy = _JUMPED_OVER
        elif hold.thread:
            remedy = _BUSY_THREAD
        else:
            remedy = _BUSY_PROCESS
        if not hold.thread and _runs_python(pid) and not _invitation_of(pid) and not open_block():
            remedy += "; a Python tool that waits for jobs also needs clock.follow(processes=True)"
        return hold._replace(owner=hold.owner or name_process(pid), reason="is computing", remedy=remedy)
    if is_shell(pid):
        # The user knows the task, not its shell.
        pid = next(iter(process_table.children_finder()(pid)), pid)
    reason = f"is waiting for {state_of(pid, hold.thread or pid)}"
    remedy = hold.remedy or (USE_THE_CLOCK if hold.thread else _suggest_remedy(pid, hold))
    return hold._replace(owner=name_process(pid), reason=reason, remedy=remedy)


def explain(holds: Iterable[Hold]) -> str:
    """The table of holds, for a message that continues "because ..."."""
    holds = list(holds)
    holds = [each for each in holds if each.kind != CHANGED] or holds
    more = [f"{len(holds) - _MOST_HOLDS} more (see `flux clock holds`)"] if holds[_MOST_HOLDS:] else []
    return "\n  and ".join([*(str(describe(each, is_obstacle=True)) for each in holds[:_MOST_HOLDS]), *more])


def _is_in_own_instance(pid: int, root: int) -> bool:
    """Whether a process belongs to an instance that the watched program ``root`` has started."""
    if root <= 0:
        return False
    lineage = {pid, *process_table.ancestors_of(pid)} - process_table.ancestors_of(root)
    return any(process_table.name_of(each).startswith(("flux-start", "flux-broker")) for each in lineage)


def _suggest_remedy(pid: int, hold: Hold) -> str:
    if not hold.in_job and not open_block() and _is_in_own_instance(pid, hold.root):
        return _SHARE
    if _arguments_of(pid)[1:2] == ["-IS"] and not _has_clock(pid):
        return "it cannot find the clock, so keep PYTEST_FLUX_CLOCK in its environment"
    if _runs_python(pid) and not is_own_program(pid):
        return _explain_real_time(pid)
    if _arguments_of(pid)[0] == "sleep":
        return "the instance's `sleep` is not first on its PATH, so give it the instance's environment and PATH"
    return "use the `sleep` on PATH or a stand-in instead, and start servers outside jobs and follow()"


def open_block() -> str:
    """The directory of the open ``follow(processes=True)`` block, in the test or a broker; empty without one."""
    directories = (
        os.environ.get(following.VARIABLE, ""),
        following.directory_of(os.environ.get(clock_socket.VARIABLE, "")),
    )
    return next((each for each in directories if os.path.isabs(each) and os.path.isdir(each)), "")


def _invitation_of(pid: int) -> str:
    return variable_of(pid, following.VARIABLE)


def _explain_real_time(pid: int) -> str:
    """Say why a Python process is off the clock. Do not advise a block to a test that is inside one."""
    if not (block := open_block()):
        return f"it has not joined the clock, so {_JOIN}"
    if _invitation_of(pid) != block:
        return (
            f"it has not joined the clock, because its environment lacks {following.VARIABLE}: it must inherit the "
            "environment that exists inside this block, so it cannot be started earlier, or by `env -i`"
        )
    return (
        "it has not joined the clock, which needs CPython 3.10 or later, without -S or gevent, started after the "
        "block has begun; with -I or another PYTHONPATH, install pytest-flux for that interpreter"
    )


def find_real_timer(pid: int, test: int) -> Hold | None:
    """Say why a blocked process that is off the clock may notice a jump. The system does not show pending alarms."""
    if real_sleep.expects_alarm(pid):
        if process_table.name_of(pid) == "timeout" and process_table.parent_of(pid) == test:
            # A test that runs /usr/bin/timeout itself wants a guard against hangs.
            return None
        reason, remedy = "has a handler for SIGALRM", "use the `timeout` on PATH, with the instance's environment"
    elif _runs_python(pid) and b"multiprocessing." not in process_table.read_file(pid, "cmdline"):
        # The helpers of multiprocessing may be older than the block, and never look at the time.
        reason, remedy = "sees the real time", _explain_real_time(pid)
    else:
        return None
    hold = Hold(WAITING, pid, reason=f"{reason}, and may miss a timeout", remedy=remedy)
    return None if is_own_program(pid) else describe(hold)


def is_own_program(pid: int) -> bool:
    """Whether a process is a command, a broker or a stand-in of ours. Their real timers only guard against hangs."""
    arguments = process_table.read_file(pid, "cmdline").partition(b"\0")[2]
    option, _, rest = arguments.removeprefix(b"-S\0").partition(b"\0")
    if not _COMMANDS.isdisjoint((process_table.name_of(pid), os.path.basename(os.fsdecode(option)))):
        return True
    if option == b"-IS":
        # Without the clock, the timers of commands such as `timeout` are the user's, and real.
        return b"/libexec/clock/" not in rest or _has_clock(pid)
    return option in (b"-c", b"-I", b"-m") and b"pytest_flux." in rest


def name_process(pid: int) -> str:
    """The id and the command of a process, which may be unknown or gone."""
    arguments = _arguments_of(pid) if pid else []
    words = [os.path.basename(word) if word.startswith("/") else word for word in arguments]
    command = " ".join(" ".join(words).split())
    if len(command) > 60:
        command = f"{command[:57]}..."
    return f"process {pid} ({command})" if command else "a thread or process"


def _has_clock(pid: int) -> bool:
    return b"PYTEST_FLUX_CLOCK=" in process_table.environment_of(pid)


def _runs_python(pid: int) -> bool:
    try:
        return os.path.basename(os.readlink(f"/proc/{pid}/exe")).startswith("python")
    except OSError:
        return "python" in process_table.name_of(pid).lower()


def _arguments_of(pid: int) -> list[str]:
    arguments = os.fsdecode(process_table.read_file(pid, "cmdline")).rstrip("\0").split("\0")
    # Brokers, shells and stand-ins that our fork server has started still have its arguments.
    is_forked = any('sys.modules["pytest_flux"]' in argument for argument in arguments[2:3])
    return arguments if arguments[0] and not is_forked else [process_table.name_of(pid)]

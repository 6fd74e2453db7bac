"""Start brokers with the signals, descriptors, limits and process group that the user's process had.

The problem: the supervisor has changed all of these for itself. It blocks and handles signals, raises the limit of
open files, and leads a process group. Brokers and their jobs must not inherit that. And with a thousand brokers, each
millisecond and each page of memory counts a thousand times.

The obvious methods cost too much. `subprocess` imports threading, whose hooks at fork make 0.4 MiB private to each
broker. Executing an interpreter for each embedded broker would import the same modules a thousand times. So a program
(a real broker, or anything under ``--wrap``) is started with posix_spawn, which resets signals and joins the group in
the child; and embedded brokers are forked from the supervisor, which has already imported their modules (`_fork`),
and then run `main`.

Invariants:

* A forked broker never returns into the supervisor's frames (`exit_after`).
* Signals are blocked from before the fork until the child has its own handlers. Otherwise the supervisor's handlers
  could run in the child.
* Nothing is allocated between two forks, and `gc.freeze` is called before them, because writing to a shared page
  copies it. For the same reason brokers call ``_signal`` directly: the enums of ``signal`` cost each 25 KiB.
* The child closes all descriptors except standard streams, its PMI channel and its lifeline. For programs, the
  supervisor makes all of its own descriptors close-on-exec (`keep_to_ourselves`).
* The limit of open files is lowered to the user's during posix_spawn, which cannot set limits in the child. Jobs must
  get the user's limit; the supervisor needs two descriptors for each broker.
* With ``--wrap``, exactly the printed command line is executed, also for embedded brokers.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import errno
import gc
import resource
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.lifeline import Lifeline
from pytest_flux.launcher.spec import PROCESS_LIMITS, LaunchError
from pytest_flux.system.current_process import keep_to_ourselves, open_descriptors
from pytest_flux.system.optional_features import name_process
from pytest_flux.system.program_exit import exit_after, flush_output
from pytest_flux.system.unpatched import open, os, signal

BrokerMain = Callable[[list[str], Lifeline], int]

# Descriptors that a supervisor needs in addition to those for brokers, for example for control clients.
_SPARE_FILES = 32
# The signals whose action can be set: all except SIGKILL, SIGSTOP, and those that valid_signals leaves out.
_SETTABLE = tuple(sorted(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}))
# Python ignores these signals from its start on, and handles the errors EPIPE and EFBIG instead.
_PYTHON_IGNORES = frozenset((signal.SIGPIPE, signal.SIGXFSZ))


class Launch:
    """A broker to start: its command line, its environment, and the descriptor that it inherits as PMI_FD.

    ``pid`` is -1 before the start.
    """

    __slots__ = ("argv", "channel", "environ", "pid", "rank")

    def __init__(self, rank: int, argv: list[str], environ: Mapping[str, str], channel: int) -> None:
        self.rank = rank
        self.argv = argv
        self.environ = {**environ, "PMI_FD": str(channel)}
        self.channel = channel
        self.pid = -1


class Spawner:
    """Starts the brokers of one engine. Raises LaunchError if the limit of open files is too low for them.

    ``size`` is the number of all brokers, ``at_once`` the number of those that start together. Rank 0 joins the
    process group ``group``, unless that is 0: the number of a group outside of our PID namespace, in which the
    supervisor and all brokers stay. Forked brokers get ``lifeline``.
    """

    def __init__(
        self, engine: Engine, size: int, group: int, lifeline: Lifeline, *, wrap: bool, at_once: int
    ) -> None:
        self._group = group
        self._wrap = wrap
        self._lifeline = lifeline
        self._limits = _raise_open_files(size, at_once)
        self._main: BrokerMain | None = None
        keep_to_ourselves()
        if engine.kind == "embedded" and not wrap:
            # Import the broker before the first fork, so that all brokers share the memory.
            from pytest_flux.embedded.broker.main import main, prepare

            prepare()
            self._main = main
            # Do not collect garbage before gc.freeze(): freed objects would leave holes in shared pages. Brokers
            # would fill the holes, and so copy the pages.
            gc.freeze()

    def spawn(self, launches: Sequence[Launch]) -> None:
        """Start brokers in order. The first that cannot be executed raises LaunchError, with path and reason."""
        if self._main is not None:
            self._fork(launches, self._main)
        else:
            for launch in launches:
                launch.pid = self._execute(launch)

    def _group_of(self, launch: Launch) -> int:
        """The process group that a broker joins; 0 if it stays in ours.

        The other ranks must not get the signals of the user's group: they would leave before rank 0 has ended the
        jobs. But a wrapper may be a debugger, which needs the terminal.
        """
        return self._group if launch.rank == 0 or self._wrap else 0

    def _mask_of(self, launch: Launch) -> tuple[int, ...]:
        """The signals that a broker starts with blocked. Brokers unblock all signals for their programs.

        Our group is in the background, where `stty tostop` would suspend all ranks when one prints an error.
        """
        return () if self._group_of(launch) == self._group else (_signal.SIGTTOU,)

    def _execute(self, launch: Launch) -> int:
        argv = launch.argv
        os.set_inheritable(launch.channel, True)
        self._limits.lower()
        try:
            spawn = partial(os.posix_spawnp, setsigmask=self._mask_of(launch), setsigdef=_SETTABLE)
            if group := self._group_of(launch):
                spawn = partial(spawn, setpgroup=group)
            return spawn(argv[0], argv, launch.environ)
        except OSError as error:
            raise LaunchError(_describe(argv[0], error)) from None
        finally:
            self._limits.raise_again()

    def _fork(self, launches: Sequence[Launch], main: BrokerMain) -> None:
        """Fork brokers, and do nothing between the forks: pages that are written in between are not shared."""
        flush_output()
        signals = _changed_signals()
        descriptors = max(open_descriptors()) + 1
        environs = [_difference(os.environ, launch.environ) for launch in launches]
        # Block signals, so that the supervisor's handlers cannot run in the child.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
        try:
            for launch, environ in zip(launches, environs, strict=True):
                launch.pid = os.fork()
                if launch.pid == 0:
                    exit_after(partial(self._become, launch, main, signals, descriptors, environ))
                if group := self._group_of(launch):
                    # As in a shell, both processes do this: either may run first.
                    os.setpgid(launch.pid, group)
        except OSError as error:
            raise LaunchError(f"cannot fork broker {launch.rank}: {error.strerror} {PROCESS_LIMITS}") from None
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def _become(
        self,
        launch: Launch,
        main: BrokerMain,
        signals: Mapping[int, int],
        descriptors: int,
        environ: Mapping[str, str | None],
    ) -> int:
        if group := self._group_of(launch):
            os.setpgid(0, group)
        name_process(f"flux-broker-{launch.rank}")
        self._lifeline.attach()
        first, second = sorted((launch.channel, self._lifeline.descriptor))
        os.closerange(3, first)
        os.closerange(first + 1, second)
        os.closerange(second + 1, descriptors)
        signal.set_wakeup_fd(-1)
        for number, action in signals.items():
            _signal.signal(number, action)
        _signal.pthread_sigmask(_signal.SIG_SETMASK, self._mask_of(launch))
        self._limits.lower()
        for name, value in environ.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
        return main(launch.argv[1:], self._lifeline)


class _Limits(NamedTuple):
    """The limit of open files (RLIMIT_NOFILE): the user's, and the raised one of the supervisor."""

    original: tuple[int, int]
    raised: tuple[int, int]

    def lower(self) -> None:
        """Lower the supervisor's limit of open files to the user's, which the next program then inherits."""
        self._set(self.original)

    def raise_again(self) -> None:
        """Raise the supervisor's limit of open files again, after a program was started."""
        self._set(self.raised)

    def _set(self, limit: tuple[int, int]) -> None:
        # Call setrlimit() only to change the limit: sandboxes may refuse the call.
        if self.original != self.raised:
            resource.setrlimit(resource.RLIMIT_NOFILE, limit)


def _raise_open_files(size: int, at_once: int) -> _Limits:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Each broker needs two descriptors in the supervisor: both ends of its connection.
    needed, raised = (2 * count + _SPARE_FILES for count in (at_once, size))
    if soft == resource.RLIM_INFINITY or soft >= raised:
        return _Limits((soft, hard), (soft, hard))
    if hard != resource.RLIM_INFINITY:
        raised = max(needed, min(raised, hard))
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
    except OSError, ValueError:
        # The instance needs more files than the hard limit allows or, if that is infinite, the limit of the kernel.
        limit = "that of the system is lower" if hard == resource.RLIM_INFINITY else f"the limit is {hard}"
        raise LaunchError(
            f"an instance of size {size} needs {needed} open files, and {limit}: raise it (ulimit -Hn)"
        ) from None
    return _Limits((soft, hard), (raised, hard))


def _changed_signals() -> dict[int, int]:
    """The signals whose action we have changed, with the action that they had when Python started."""
    found = {number: _signal.SIG_IGN if number in _PYTHON_IGNORES else _signal.SIG_DFL for number in _SETTABLE}
    return {number: action for number, action in found.items() if _signal.getsignal(number) != action}


def _difference(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str | None]:
    """The variables that differ between two environments; None marks a removed one."""
    return {**dict.fromkeys(before.keys() - after.keys()), **dict(after.items() - before.items())}


def _describe(path: str, error: OSError) -> str:
    """Explain why a program cannot be executed. ENOENT may mean that its interpreter does not exist."""
    if error.errno == errno.ENOENT and "/" in path:
        try:
            with open(path, "rb") as file:
                first = file.readline(256)
        except OSError:
            first = b""
        if first.startswith(b"#!"):
            interpreter = os.fsdecode(first[2:].strip().split(b" ")[0])
            return f"{path}: cannot execute its interpreter {interpreter}: {os.strerror(errno.ENOENT)}"
        if first:
            return f"{path}: cannot execute: its dynamic loader is missing"
    return f"{path}: {error.strerror}"

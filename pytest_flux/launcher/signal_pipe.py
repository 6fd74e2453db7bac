"""Messages from the front to the supervisor: descriptors at the start, then one byte for each signal."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.system.unpatched import signal, time

if TYPE_CHECKING:
    from pytest_flux.launcher.sweeper import Sweeper
    from pytest_flux.launcher.terminal import Terminal

#: Signals that shut an instance down.
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

#: A signal that is repeated within this many seconds is a copy: timeout(1) signals its child, and then the whole
#: group.
COPY_INTERVAL = 0.1

#: The only message on a lifeline: its holder is about to stop the session, and kills it if that takes too long.
OWNER_HAS_DEADLINE = b"deadline\n"


class FrontDescriptors(NamedTuple):
    """The descriptors that the supervisor gets from the front.

    ``signals`` forwards stop signals, and is a lifeline: closing it kills the whole session. ``lifeline``, if
    given, is a second lifeline. To ``notes`` the supervisor writes what the front must remove if the supervisor dies.
    To ``status``, if given, it writes lines for waiting programs: ``rundir PATH``, ``booted RANK``, ``ended RANK
    CODE``. ``group`` is the process group of the front. If that is 0, because the group is outside of our container
    and so has no number, the supervisor stays in it. ``watch`` is the reading end of the brokers' lifeline; its
    writing end is inherited, too.
    """

    signals: int
    notes: int
    group: int
    terminal: Terminal | None
    lifeline: int | None
    status: int | None
    watch: int
    sweeper: Sweeper


class Debounce:
    """Tells new requests to stop from copies of the last one."""

    __slots__ = ("_signum", "_time")

    def __init__(self) -> None:
        self._signum = 0
        self._time = 0.0

    def is_new(self, signum: int) -> bool:
        """Whether a signal that arrives now is new, not a copy."""
        # A closing terminal causes SIGHUP from the kernel and from each shell, at any intervals.
        if self._signum and signum == signal.SIGHUP:
            return False
        last, since = self._signum, self._time
        self._signum, self._time = signum, time.monotonic()
        # One request may cause different signals: systemd sends SIGTERM with SIGHUP, and a script's EXIT trap adds
        # SIGTERM to Ctrl-C. Pending signals arrive in the order of their numbers, so a lower one was sent later.
        return not last or signum < last or self._time - since >= COPY_INTERVAL

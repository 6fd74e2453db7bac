"""Messages from the front to the supervisor: descriptors at the start, then one byte for each signal."""

from __future__ import annotations

from pytest_flux.protocol.record import NamedTuple
from pytest_flux.system.unpatched import signal, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.launcher.sweeper import Sweeper
    from pytest_flux.launcher.terminal import Terminal

#: Signals that shut an instance down.
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

_DELIVERED = 0x80
# A signal that is repeated within this many seconds is a copy: timeout(1) signals its child, and then the whole
# group.
_DEBOUNCE = 0.1


class Links(NamedTuple):
    """The descriptors that the supervisor gets from the front.

    ``signals`` forwards stop signals, and is a lifeline: closing it kills the whole session. ``lifeline``, if
    given, is a second lifeline. To ``notes`` the supervisor writes what the front must remove if the supervisor dies.
    To ``status``, if given, it writes lines for waiting programs: ``rundir PATH``, ``booted RANK``, ``ended RANK
    CODE``. Brokers join the process group ``group``. If that is 0, because the group is outside of our container and
    so has no number, they join the supervisor's group. ``watch`` is the reading end of the brokers' lifeline; its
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


def encode_signal(signum: int, delivered: bool) -> bytes:
    """Encode a signal. ``delivered`` says that the terminal has already sent the signal to the brokers."""
    return bytes([signum | (_DELIVERED if delivered else 0)])


def decode_signals(data: bytes) -> list[tuple[int, bool]]:
    """Decode signals as pairs: a signal's number, and whether the terminal has already sent it to the brokers."""
    return [(byte & ~_DELIVERED, bool(byte & _DELIVERED)) for byte in data]


class Debounce:
    """Recognizes copies of a signal, which arrive within _DEBOUNCE seconds of each other."""

    __slots__ = ("_last",)

    def __init__(self) -> None:
        self._last: dict[int, float] = {}

    def is_new(self, signum: int) -> bool:
        """Whether a signal that arrives now is new, not a copy."""
        now = time.monotonic()
        last = self._last.get(signum)
        self._last[signum] = now
        return last is None or now - last >= _DEBOUNCE

"""Find out what happens to the process group of flux-start, of which rank 0 is a member.

Rank 0 must get a stop signal exactly once: a second one aborts Flux's cleanup. A signal does not say whether it was
sent to one process or to its group, and rank 0 cannot leave the group, because an interactive shell needs the
terminal. So we put an idle process beside rank 0, and watch what happens to it.

The witness is a shell, not a fork of ours, which ``pkill -f flux-start`` would hit while it misses a real broker.
"""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.launcher.signal_pipe import COPY_INTERVAL, STOP_SIGNALS
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.posix_spawn import posix_spawn
from pytest_flux.system.unpatched import os, signal, time

_SHELL = "/bin/sh"
_ARGV = ["sh", "-c", "read line; exit 0", "flux-witness"]
# A witness that died more than this many seconds before flux-start got a signal has died of another one.
_RECENT = 5.0


class Witness:
    """An idle process in the process group ``group``, or in ours if that is 0. Raises OSError.

    ``suspended`` is called with the signal that has suspended the group.
    """

    def __init__(self, reactor: Reactor, group: int, suspended: Callable[[int], None]) -> None:
        self._reactor = reactor
        self._signaled_at: float | None = None
        self._answer: Callable[[bool], None] | None = None
        reader, self._writer = os.pipe()
        try:
            actions = [(os.POSIX_SPAWN_DUP2, reader, 0)]
            defaults = (*STOP_SIGNALS, signal.SIGTTOU)
            self._pid = posix_spawn(_SHELL, _ARGV, {}, actions, defaults=defaults, group=group or None)
        except OSError:
            self._release()
            raise
        finally:
            os.close(reader)
        reactor.on_child(self._pid, self._ended, lambda status: suspended(os.WSTOPSIG(status)))

    def ask(self, answer: Callable[[bool], None]) -> None:
        """Call ``answer`` with whether the group has just received a stop signal. This ends the witness."""
        if self._pid < 0:
            answer(self._signaled_at is not None and time.monotonic() - self._signaled_at < _RECENT)
            return
        self._answer = answer
        # Wait first: timeout(1) signals its child, and only then the group. However busy the machine is, a witness
        # with a pending signal cannot reach its exit.
        self._reactor.call_later(COPY_INTERVAL, self._release)

    def dismiss(self) -> None:
        """End the witness, and reap it."""
        self._release()
        if self._pid >= 0:
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
            self._pid = -1

    def _release(self) -> None:
        if self._writer >= 0:
            os.close(self._writer)
            self._writer = -1

    def _ended(self, status: int) -> None:
        self._pid = -1
        if -os.waitstatus_to_exitcode(status) in STOP_SIGNALS:
            self._signaled_at = time.monotonic()
        if self._answer is not None:
            self.ask(self._answer)

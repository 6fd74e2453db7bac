"""The terminal of a session: save its settings, restore them at the end, and recognize its Ctrl-C."""

from __future__ import annotations

from typing import Any, NamedTuple

from pytest_flux.system.process_table import has_only_zombies
from pytest_flux.system.unpatched import os, signal


class TerminalInterrupt(KeyboardInterrupt):
    """A SIGINT that is known to come from the terminal, not from kill(2)."""


def is_from_terminal(interrupt: KeyboardInterrupt) -> bool:
    """Whether Ctrl-C has caused ``interrupt``. If the sender is unknown, assume so while we are in the foreground."""
    return isinstance(interrupt, TerminalInterrupt) or os.getpgrp() in map(_foreground_group, range(3))


class Terminal(NamedTuple):
    """The settings and the foreground process group of the terminal at the start of a session."""

    settings: list[Any]
    group: int
    was_foreground: bool

    @classmethod
    def save(cls) -> Terminal | None:
        """Save the terminal on standard input, and ignore SIGTTOU from now on. Return None without a terminal."""
        if not os.isatty(0):
            return None
        import termios

        try:
            settings = termios.tcgetattr(0)
        except termios.error:
            return None
        # The initial program may be a shell that moves its own group into the foreground. Then the process that
        # restores the settings is in the background, and SIGTTOU would stop it.
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        group = os.getpgrp()
        return cls(settings, group, _foreground_group() in (group, None))

    def restore(self) -> None:
        """Restore settings and foreground group, unless another process group is using the terminal now."""
        import termios

        foreground = _foreground_group()
        try:
            if foreground not in (self.group, None):
                # Another group is in the foreground. If it belonged to the instance and is dead, take the terminal
                # back. If it is the user's shell, because we run in the background, leave the terminal alone.
                if not self.was_foreground or _exists(foreground):
                    return
                os.tcsetpgrp(0, self.group)
            # TCSADRAIN would wait for output, which ^S may hold back. TCSAFLUSH would drop what the user has typed.
            termios.tcsetattr(0, termios.TCSANOW, self.settings)
        except OSError, termios.error:
            # The terminal is gone.
            return


def _foreground_group(descriptor: int = 0) -> int | None:
    """The foreground process group; None if ``descriptor`` is not our controlling terminal."""
    try:
        return os.tcgetpgrp(descriptor)
    except OSError:
        return None


def _exists(group: int | None) -> bool:
    if not group:
        return False
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    # Ignore zombies: if we are not a subreaper, process 1 must reap them, which may take long.
    return not has_only_zombies(group)

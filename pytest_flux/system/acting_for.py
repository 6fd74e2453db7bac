"""The state of a thread that acts for another process (``instance/programs/waits.py``), or for the plugin."""

from __future__ import annotations

from _thread import _local
from collections.abc import Callable


class _ActingFor(_local):
    wait: Callable[..., list[tuple[int, int]]] | None = None
    """Replaces ``waiting.wait_for_input`` in this thread."""
    sleep: Callable[[float], None] | None = None
    """Replaces the ``time.sleep`` of ``follow()`` in this thread."""
    hold: Callable[[bool], None] | None = None
    """Sets whether not even ``advance()`` may jump over this thread."""
    default_cwd: Callable[[object, bool], str | None] | None = None
    """Chooses the directory for a command that is started without one, and is told whether it runs in a sandbox."""
    check_change: Callable[[str, str], None] | None = None
    """Gets the audit event and the real path of each file that this thread is about to change, and may refuse."""
    plugin = False
    """Whether the requests of this thread are ours: see ``own_requests.py``."""
    has_failed_program = False
    """Whether ``run()`` has returned a failure since this thread last called a condition of ``faults.always()``."""


acting_for = _ActingFor()

"""Count the programs that each thread starts, to know whether a condition has relied on one.

An audit hook sees them, whether they come from ``FluxInstance.run()`` or from the tested code. Unlike a patch of
``Popen``, it cannot conflict with other patches.
"""

from __future__ import annotations

import functools
import sys
from _thread import _local

_EVENTS = frozenset({"subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty"})


class _Thread(_local):
    programs = 0


_this_thread = _Thread()


def count_started_programs() -> int:
    """A number that grows whenever the current thread starts a program."""
    _install_hook()
    return _this_thread.programs


@functools.cache
def _install_hook() -> None:
    """Python cannot remove an audit hook, so only the runs that check a condition get this one."""
    # The hook still runs when an exiting Python has set our globals to None. An error would abort the audited call.
    events, this_thread = _EVENTS, _this_thread

    def audit(event: str, _arguments: object) -> None:
        if event in events:
            this_thread.programs += 1

    sys.addaudithook(audit)

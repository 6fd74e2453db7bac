"""The races of flux-core, which rank 0 makes its clients lose.

Components call :func:`delay` wherever flux-core takes a step later than we do.

* ``steps``: the names of those steps. ``tracker``: the races.
* ``default_tracker`` and ``pedantic_tracker``: the requests that open and close them in each mode.
* ``requests``: what each request can learn about a race.
* ``requester_windows`` and ``windows``: how long a race stays open. ``clients``: whether a client has paused.
* ``catch_up``: why a delay gives no request an advantage. ``stale``: the outdated KVS views.
* ``reports``: what the user is told about a lost race.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.races import steps

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.races.tracker import Races
    from pytest_flux.protocol.message import Message

__all__ = ["active", "delay", "hide_event", "holds_step", "holds_steps", "is_delaying", "steps"]

active: Races | None = None
"""The races of this process, if it is rank 0 of the outermost instance or of a pedantic one."""


def delay(step: str, job_id: int, proceed: Callable[[], None], time_limit: float = 0.0) -> None:
    """Call ``proceed`` now, or once clients have had the chance to lose their race with ``step``.

    ``time_limit`` is that of the job if the delay counts against it, and otherwise 0.
    """
    if active is None:
        proceed()
    else:
        active.delay(step, job_id, proceed, time_limit)


def holds_step(step: str, job_id: int) -> bool:
    """Whether this step of a job is being held back."""
    return active is not None and active.holds_step(step, job_id)


def holds_steps() -> bool:
    """Whether any step is overdue, so that a virtual clock must not jump."""
    return active is not None and active.holds_steps


def is_delaying() -> bool:
    """Whether a step or an answer is being held back."""
    return active is not None and active.is_delaying


def hide_event(job_id: int, name: str, request: Message | None = None) -> None:
    """Hide a job's latest event for a moment: flux-core responds to ``request`` before it has committed the event."""
    if active is not None:
        active.hide_event(job_id, name, request)

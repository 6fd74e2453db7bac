"""The races of flux-core, which a pedantic broker makes its clients lose.

Components call :func:`delay` wherever flux-core takes a step later than we do.

* ``steps``: the names of those steps. ``tracker``: the races, and the requests that open and close them.
* ``requests``: what each request can learn about a race.
* ``windows``: how long a race stays open. ``clients``: whether a client has paused.
* ``catch_up``: why a delay gives no request an advantage. ``stale``: the outdated KVS views.
* ``reports``: what the user is told about a lost race.

Every broker imports this file, but only rank 0 of a pedantic instance imports the tracker.
"""

from __future__ import annotations

from pytest_flux.embedded.broker.races import steps

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_flux.embedded.broker.races.tracker import Races

__all__ = ["active", "delay", "hide_event", "holds_step", "holds_steps", "is_delaying", "steps"]

active: Races | None = None
"""The races of this process, if it is rank 0 of a pedantic instance."""


def delay(step: str, job_id: int, proceed: Callable[[], None], time_limit: float = 0.0) -> None:
    """Call ``proceed`` now, or in pedantic mode once clients have had the chance to lose their race with ``step``.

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


def hide_event(job_id: int, name: str) -> None:
    """In pedantic mode, hide a job's latest event for a moment: flux-core responds before it has committed it."""
    if active is not None:
        active.hide_event(job_id, name)

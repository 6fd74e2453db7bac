"""Fault injection: lost nodes, killed jobs, stopped queues and more.

The repr of a :class:`BadDay` is Python code, and ``from pytest_flux.faults import *`` imports the names that it uses.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.clock import Delay
from pytest_flux.clock.driving.patches import find_time_machine
from pytest_flux.clock.errors import NothingDue
from pytest_flux.instance.copying import copy_containers
from pytest_flux.instance.fault_injection.base import Fault, ImpossibleFault
from pytest_flux.instance.fault_injection.days import Day, check_settings, locate_inputs
from pytest_flux.instance.fault_injection.injector import Broken, Faults
from pytest_flux.instance.fault_injection.kinds import KINDS
from pytest_flux.instance.fault_injection.kinds.instance import disconnect, expire, fill_disk, outage, slow
from pytest_flux.instance.fault_injection.kinds.jobs import hold, kill, preempt, time_out
from pytest_flux.instance.fault_injection.kinds.nodes import drain, lose
from pytest_flux.instance.fault_injection.kinds.queues import refuse, stop_queue
from pytest_flux.instance.settings import Settings
from pytest_flux.instance.standalone import make_standalone

if TYPE_CHECKING:
    from typing import Unpack

    from hypothesis.strategies import SearchStrategy

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import SettingsKeywords

    Condition = Callable[[FluxInstance], object]

__all__ = [
    "BadDay",
    "Broken",
    "Faults",
    "ImpossibleFault",
    "NothingDue",
    "bad_day",
    "disconnect",
    "drain",
    "expire",
    "fill_disk",
    "hold",
    "kill",
    "lose",
    "outage",
    "preempt",
    "refuse",
    "slow",
    "stop_queue",
    "time_out",
]

_DEFAULT_KINDS = tuple(kind for kind in KINDS if kind.is_default)


class BadDay(Day):
    """Faults, and the settings of the instance in which they happen. Its repr can be pasted into a test.

    Attributes that are not described here are internal.
    """

    @contextmanager
    def instance(
        self, *, always: Condition | Iterable[Condition] = (), stretch: bool | Delay = False
    ) -> Iterator[FluxInstance]:
        """Start the instance in which the faults happen. Code in the ``with`` block uses the time of the instance.

        ``always`` is a condition for :meth:`Faults.always`, or several conditions. An exception that leaves the
        block gets a note with the code of this day and the faults that have happened. ``stretch`` is passed to
        ``clock.follow()``.
        """
        find_time_machine()
        conditions = tuple(always) if isinstance(always, Iterable) and not callable(always) else (always,)
        instance = make_standalone(self.instance_settings())
        # The day must be the same in whichever test it is repeated.
        instance.lifecycle.keeps_job_ids = True
        with instance as flux, flux.environ(), self.happen(flux, *conditions, stretch=stretch):
            yield flux


def bad_day(*faults: Fault, mock: Delay | None = None, **settings: Unpack[SettingsKeywords]) -> BadDay:
    """Create a BadDay from faults: ``bad_day(drain(rank=2, at="3m"), kill(job=5, at="7m"))``.

    With ``mock="10m"``, no job runs its command: each takes ten minutes and succeeds. The other keywords are those
    of Settings; ``size`` defaults to 4. The brokers are always embedded, because only they have a virtual clock.
    """
    return BadDay(faults, mock, settings)


def bad_days(
    *,
    within: Delay = "12h",
    jobs: int = 20,
    most: int = 8,
    faults: Collection[type[Fault]] = _DEFAULT_KINDS,
    mock: Delay | None = None,
    **settings: Unpack[SettingsKeywords],
) -> SearchStrategy[BadDay]:
    """A Hypothesis strategy that generates BadDay objects with one to ``most`` faults.

    A fault begins at the start, when one of the first ``jobs`` jobs starts, or at a time up to ``within``. Lasting
    faults, such as ``drain``, end after at most three hours. ``faults`` selects the kinds: ``faults=[drain, kill]``.
    By default there is no ``disconnect``, ``outage`` or ``expire``, which few tools survive, and no ``fill_disk``,
    which few tools notice. The other keywords are those of ``bad_day``.
    """
    from pytest_flux.instance.fault_injection.strategies import random_days

    check_settings("bad_days", settings)
    given: dict[str, Any] = copy_containers(settings)
    inputs, resolved = locate_inputs(given), dict(given)
    if resolved.get("cluster") is not None:
        resolved["cluster"] = Settings(cluster=resolved["cluster"]).cluster
    return random_days(
        lambda day: BadDay(day, mock, given, is_generated=True, inputs=inputs), within, jobs, most, faults, resolved
    )

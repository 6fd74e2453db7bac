"""Let Hypothesis generate lists of faults and their times: ``@given(pytest_flux.bad_days(size=4, within="12h"))``."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import fields
from typing import TYPE_CHECKING

from pytest_flux.faults.days import SIZE, BadDay
from pytest_flux.injection.kinds import Fault, drain, hold, kill, lose, preempt, refuse, slow, stop_queue, time_out
from pytest_flux.simtime.clock import Delay, seconds_of

try:
    from hypothesis import strategies as st
except ImportError:
    raise ImportError("bad_days() needs Hypothesis: pip install 'pytest-flux[faults]'") from None

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from pytest_flux.instance.settings import SettingsKeywords

_KINDS: tuple[type[Fault], ...] = (drain, kill, preempt, time_out, hold, lose, stop_queue, refuse, slow)
"""The default kinds of faults. If several kinds make a test fail, Hypothesis shows the first of them."""

_MINUTE, _HOUR = 60, 3600
_SPREAD = 60
"""Faults happen in groups. This is the longest time between the middle of a group and a fault of the group.

The unit is a minute, or a second if the faults are spread over less than an hour.
"""


def bad_days(
    *,
    within: Delay = "12h",
    jobs: int = 20,
    most: int = 8,
    faults: Collection[type[Fault]] = _KINDS,
    mock: Delay | None = None,
    **settings: Unpack[SettingsKeywords],
) -> st.SearchStrategy[BadDay]:
    """A strategy of Hypothesis that generates BadDay objects with up to ``most`` faults.

    Faults begin at most ``within`` after the start, at full minutes, or at full seconds if ``within`` is less than an
    hour. Lasting faults, such as ``drain``, end after at most three hours. A fault of a job hits one of the first
    ``jobs`` jobs. ``faults`` selects the kinds of faults: ``faults=[drain, kill]``. By default, ``disconnect`` and
    ``expire`` do not happen, because few tools survive them, nor does ``fill_disk``, which few tools notice. Other
    keywords are those of ``bad_day``.
    """
    seconds = int(seconds_of(within))
    unit = _MINUTE if seconds >= _HOUR else 1
    last = seconds // unit
    size = settings.get("size") or SIZE
    values = {
        "rank": st.integers(0, size - 1),
        "job": st.integers(1, jobs),
        "signal": st.sampled_from([9, 15]),
        "lasts": st.sampled_from(["1h", "10m", "3h"]),
        "by": st.sampled_from(["30s", "5m"]),
    }
    # Never lose rank 0, because the whole instance would end.
    lost = {"rank": st.integers(1, size - 1)} if size > 1 else {}
    kinds = [kind for kind in faults if kind is not lose or lost]
    if not kinds:
        raise ValueError(f"bad_days(): size={size}, faults={[kind.__name__ for kind in faults]}: no fault can happen")

    @st.composite
    def days(draw: st.DrawFn) -> BadDay:
        # Most bugs only appear if two faults happen within a short time. So let faults happen near a few moments, as
        # on real clusters. One of these moments is always the start, because most tests submit their jobs then.
        troubles = st.sampled_from([0, *draw(st.lists(st.integers(0, last), max_size=3))])
        at = st.builds(
            lambda trouble, later: float(min(max(trouble + later, 0), last) * unit),
            troubles,
            st.integers(-_SPREAD, _SPREAD),
        )
        strategies = []
        for kind in kinds:
            known = {"at": at, **values, **(lost if kind is lose else {})}
            own = {field.name: known[field.name] for field in fields(kind) if field.name in known}
            strategies.append(st.builds(kind, **own))
        return BadDay(
            draw(st.lists(st.one_of(strategies), min_size=1, max_size=most)), mock, settings, is_generated=True
        )

    return days()

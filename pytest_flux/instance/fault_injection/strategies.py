"""Let Hypothesis generate days with faults: ``@given(pytest_flux.bad_days(size=4, within="12h"))``.

Every example and every step of shrinking costs a whole run of the test, so a day consists of only two choices. The
first picks a fault that ends one of the first jobs, or rarely none. The second is a string with one character for
each other fault, which indexes a table. With a list of composite faults instead, Hypothesis would spend most days on
near copies of the previous day, and would need about twice as many runs to shrink one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from pytest_flux.clock.clock import Delay, seconds_of
from pytest_flux.instance.fault_injection.base import Fault, OfJob
from pytest_flux.instance.fault_injection.catalog import Catalog, sample
from pytest_flux.instance.fault_injection.days import SIZE

try:
    from hypothesis import strategies as st
except ImportError:
    raise ImportError("bad_days() needs Hypothesis: pip install 'pytest-flux[faults]'") from None


_FIRST_JOBS = (1, 1, 1, 1, 1, 2)
"""The jobs that the first fault of a day may end. Every test has a job 1, so that is the likeliest."""

_LIKELY = 256
"""Hypothesis takes four of five characters from the first 256 of an alphabet. All variants follow after those."""

_ALPHABET, _MOST_VARIANTS = 0xF0000, 0xFFFE
"""Private-use characters, which do not occur among the strings that Hypothesis collects from source code."""


def random_days[Day](
    make_day: Callable[[list[Fault]], Day],
    within: Delay,
    jobs: int,
    most: int,
    faults: Collection[type[Fault]],
    settings: Mapping[str, Any],
) -> st.SearchStrategy[Day]:
    """Return a strategy that passes random faults to ``make_day``. The other arguments are those of ``bad_days``."""
    for name, value in (("jobs", jobs), ("most", most)):
        if type(value) is not int or value < 1:
            raise ValueError(f"bad_days(): invalid {name}={value!r}: expected an integer >= 1")
    # A generator can be read only once.
    faults = list(faults)
    given: Collection[object] = faults
    if not all(isinstance(kind, type) and issubclass(kind, Fault) for kind in given):
        raise TypeError(f"bad_days(): expected a list such as faults=[drain, kill], got faults={faults!r}")
    catalog = Catalog(int(seconds_of(within)), jobs, settings)
    variants = {kind: found for kind in faults if (found := catalog.variants(kind))}
    if not variants:
        names = [kind.__name__ for kind in faults]
        raise ValueError(f"bad_days(): none of the faults {names} can happen with size={settings.get('size', SIZE)}")
    share = _LIKELY // len(variants)
    table = [partial(kind, **keywords) for kind, found in variants.items() for keywords in sample(found, share)]
    table += [partial(kind, **keywords) for kind, found in variants.items() for keywords, _ in found]
    ending = [kind for kind in variants if issubclass(kind, OfJob) and kind.ends_job]
    first_faults: list[Callable[[], Fault]] = [
        partial(kind, job=job) for job in _FIRST_JOBS for kind in ending if job <= jobs
    ]
    alphabet = st.characters(min_codepoint=_ALPHABET, max_codepoint=_ALPHABET + min(len(table), _MOST_VARIANTS) - 1)

    @st.composite
    def days(draw: st.DrawFn) -> Day:
        first = draw(st.sampled_from([None, *first_faults]))
        others = draw(st.text(alphabet, min_size=0 if first else 1, max_size=most - bool(first)))
        makers = [first] if first else []
        makers += [table[ord(character) - _ALPHABET] for character in others]
        return make_day([make() for make in makers])

    return days()

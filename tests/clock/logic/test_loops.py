"""Which waits ``stretch=DURATION`` lengthens."""

from __future__ import annotations

import pytest

from pytest_flux.clock.loops import Loop
from tests.clock.logic.fakes import S


def stretch(waits, limit):
    """The seconds that consecutive waits take, long after the last event."""
    loop, now, lengths = Loop(), 9999 * S, []
    for seconds in waits:
        length = loop.stretch(seconds * S, now, 0, limit * S)
        loop.note_expiry(seconds * S, now, now + length, limit * S)
        now += length
        lengths.append(length / S)
    return lengths


@pytest.mark.parametrize(
    ("waits", "limit", "last"),
    [
        pytest.param([1] * 100, 5, 1, id="the first hundred"),
        pytest.param([5] * 150, 5, 60, id="at the limit"),
        pytest.param([5.01] * 150, 5, 5.01, id="above the limit"),
        pytest.param([1] * 150, 0, 1, id="no limit"),
        pytest.param([120] * 150, 300, 1200, id="longer than a minute"),
        pytest.param([1, 2] * 99 + [1.5], 5, 60, id="jitter"),
        pytest.param([1] * 150 + [3], 5, 3, id="another wait after a loop"),
        pytest.param([1] * 150 + [600, 1, 1], 5, 1, id="a new loop"),
    ],
)
def test_only_repeated_waits_up_to_the_limit_grow(waits, limit, last):
    assert stretch(waits, limit)[-1] == last

"""A timeout that the real call rejects is rejected on the virtual clock too."""

from __future__ import annotations

import math
import select
import selectors
import threading

import pytest

from pytest_flux import flux_instance

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

MONTH = 30 * 86400


@pytest.mark.parametrize(
    "wait",
    [
        lambda: threading.Event().wait(math.inf),
        lambda: select.select([], [], [], 1e18),
        lambda: select.poll().poll(MONTH * 1000),
        lambda: selectors.PollSelector().select(MONTH),
    ],
    ids=["event", "select", "poll", "selector"],
)
def test_a_timeout_that_is_too_large(instance, wait):
    with pytest.raises(OverflowError):
        wait()
    with instance.clock.follow(processes=True), pytest.raises(OverflowError):
        wait()


def test_select_and_run_take_longer_timeouts_than_poll(instance):
    with instance.clock.follow(processes=True):
        assert select.select([], [], [], MONTH) == ([], [], [])
        assert instance.run("sleep 1h", timeout=MONTH).returncode == 0

"""A timeout that the real call rejects is rejected on the virtual clock too."""

from __future__ import annotations

import math
import select
import selectors
import socket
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
        lambda: select.poll().poll(1e21),
    ],
    ids=["event", "select", "poll"],
)
def test_a_timeout_that_is_too_large(instance, wait):
    with pytest.raises(OverflowError):
        wait()
    with instance.clock.follow(processes=True), pytest.raises(OverflowError):
        wait()


def poll_for_a_month(name):
    """Return the result or the error. The descriptor is ready, so a Python that accepts the timeout does not wait."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        try:
            if name == "poll":
                poll = select.poll()
                poll.register(ours, select.POLLOUT)
                return len(poll.poll(MONTH * 1000))
            with getattr(selectors, name)() as selector:
                selector.register(ours, selectors.EVENT_WRITE)
                return len(selector.select(MONTH))
        except OverflowError as error:
            return type(error)


@pytest.mark.parametrize("name", ["poll", "PollSelector", "DefaultSelector"])
def test_polls_have_the_limit_of_this_python(instance, name):
    real = poll_for_a_month(name)
    with instance.clock.follow(processes=True):
        assert poll_for_a_month(name) == real


@pytest.mark.slow
def test_select_and_run_take_longer_timeouts_than_poll(instance):
    with instance.clock.follow(processes=True):
        assert select.select([], [], [], MONTH) == ([], [], [])
        assert instance.run("sleep 1h", timeout=MONTH).returncode == 0

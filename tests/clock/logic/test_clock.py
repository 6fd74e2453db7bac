"""What InstanceClock asks of the instance and of the driver."""

from __future__ import annotations

import errno
import math
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest

from pytest_flux import ClockError
from pytest_flux.clock.clock import InstanceClock, _find_directory, cause_of_delay, seconds_of
from pytest_flux.clock.driving import patches
from pytest_flux.clock.errors import OutlivedError
from pytest_flux.clock.following.current import followers, here
from pytest_flux.protocol.errors import FluxError
from tests.clock.logic.fakes import Instance, S


def moment(seconds):
    return datetime.fromtimestamp(seconds, UTC)


@pytest.fixture
def flux():
    flux = mock.Mock(uri=Instance.uri)
    flux.answer = flux.rpc.return_value.get
    flux.answer.return_value = {"now": 60, "next": None, "mode": "auto"}
    return flux


@pytest.fixture
def clock(flux):
    return InstanceClock(lambda: flux, 9)


@pytest.fixture
def followed(driver, monkeypatch):
    monkeypatch.setattr(here, "followed", (driver, driver.leader))
    followers.append(driver)
    yield driver
    followers.clear()


def test_requests(clock, flux):
    clock.mode = "manual"
    assert (clock.mode, clock.next_event(), cause_of_delay(clock)) == ("auto", None, "")
    assert clock.advance("1m") == clock.advance_to(moment(5)) == moment(60)
    assert [call[0] for call in flux.rpc.call_args_list] == [
        ("clock.mode", {"mode": "manual"}),
        ("clock.now", {}),
        ("clock.next", {}),
        ("clock.advance", {"seconds": 60}),
        ("clock.advance", {"to": 5}),
    ]


def test_durations_and_moments(clock):
    assert list(map(seconds_of, (0.0, 2, "1m", timedelta(hours=1)))) == [0, 2, 60, 3600]
    for wrong in (-1.0, math.inf, math.nan):
        with pytest.raises(ValueError, match="finite number"):
            seconds_of(wrong)
    with pytest.raises(ValueError, match="pass tzinfo"):
        clock.advance_to(moment(5).replace(tzinfo=None))


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (KeyboardInterrupt(), KeyboardInterrupt),
        (FluxError(errno.EINVAL, "no"), ClockError),
        (FluxError(errno.EDEADLK, "no"), OutlivedError),
    ],
)
def test_other_errors(clock, flux, error, kind):
    flux.answer.side_effect = error
    with pytest.raises(kind) as raised:
        clock.now()
    assert (raised.type, flux.rpc().cancel.called) == (kind, kind is KeyboardInterrupt)


def test_a_missing_clock_socket(flux, tmp_path):
    flux.answer.return_value = {"value": str(tmp_path)}
    with pytest.raises(ClockError, match="clock is missing"):
        _find_directory(flux, 9)


@pytest.mark.parametrize(("goal", "asked"), [(30, {"seconds": 0}), (10, {"to": 10})])
def test_members_act_on_the_way_to_a_moment(clock, flux, followed, block, monkeypatch, goal, asked):
    mover = mock.Mock(driver=followed, step=lambda *_: followed.set_time(followed.now + 10 * S))
    mover.arbiter.configure_mock(is_running=False, duration=0)
    monkeypatch.setattr(patches, "movers", [mover])
    followed.see(10)
    clock.advance_to(moment(goal))
    assert (flux.rpc.call_args[0], followed.now) == (("clock.advance", asked), 60 * S)


def test_faults_reach_only_the_driver_of_their_instance(followed, monkeypatch):
    monkeypatch.setattr(patches, "_late", set())
    for uri, is_late, expected in (("other", True, False), (Instance.uri, True, True), (Instance.uri, False, False)):
        patches.expect_late_answers(uri, is_late=is_late)
        assert (followed.is_answered_late, patches.is_followed(uri)) == (expected, uri != "other")
    assert patches._late == {"other"}
    with patches.outlive():
        assert followed.link._ending.locked()
    patches.interrupt(error := KeyError())
    assert followed.leader.error is error

"""Signals that the front forwards to the supervisor."""

from __future__ import annotations

import signal

import pytest

from pytest_flux.launcher.signal_pipe import Debounce


@pytest.mark.parametrize(
    ("first", "delay", "second", "is_new"),
    [
        ("SIGTERM", 0.05, "SIGTERM", False),
        ("SIGTERM", 0.11, "SIGTERM", True),
        ("SIGTERM", 0.0, "SIGINT", True),
        ("SIGINT", 0.05, "SIGTERM", False),
        ("SIGINT", 0.11, "SIGTERM", True),
        ("SIGHUP", 0.05, "SIGINT", False),
        ("SIGHUP", 60.0, "SIGHUP", False),
        ("SIGINT", 60.0, "SIGHUP", False),
        ("SIGHUP", 0.05, "SIGTERM", False),
        ("SIGHUP", 0.11, "SIGTERM", True),
    ],
)
def test_copy_is_told_from_a_second_signal(
    monkeypatch: pytest.MonkeyPatch, first: str, delay: float, second: str, is_new: bool
) -> None:
    now = 0.0
    monkeypatch.setattr("pytest_flux.system.unpatched.time.monotonic", lambda: now)
    debounce = Debounce()
    assert debounce.is_new(signal.Signals[first])
    now = delay
    assert debounce.is_new(signal.Signals[second]) == is_new


def test_each_copy_restarts_the_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr("pytest_flux.system.unpatched.time.monotonic", lambda: now)
    debounce = Debounce()
    assert debounce.is_new(signal.SIGINT)
    for _ in range(3):
        now += 0.06
        assert not debounce.is_new(signal.SIGTERM)

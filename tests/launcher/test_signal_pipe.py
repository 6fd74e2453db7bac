"""Signals that the front forwards to the supervisor."""

from __future__ import annotations

import signal

import pytest

from pytest_flux.launcher.signal_pipe import STOP_SIGNALS, Debounce, decode_signals, encode_signal


def test_signals_arrive_as_they_were_given() -> None:
    signals = [(signum, delivered) for signum in STOP_SIGNALS for delivered in (False, True)]
    assert decode_signals(b"".join(encode_signal(*pair) for pair in signals)) == signals


def test_copy_is_told_from_a_second_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr("pytest_flux.system.unpatched.time.monotonic", lambda: now)
    debounce = Debounce()
    assert debounce.is_new(signal.SIGTERM)
    now = 0.05
    assert not debounce.is_new(signal.SIGTERM)
    assert debounce.is_new(signal.SIGINT)
    now = 0.16
    assert debounce.is_new(signal.SIGTERM)

"""Which signals a program of ours passes on to the user's command. The signals and the command are scripted."""

import signal
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux.embedded import foreground


@pytest.fixture
def child(monkeypatch):
    child = mock.Mock(handlers={}, group=1)
    monkeypatch.setattr(foreground, "signal", SimpleNamespace(signal=child.handlers.__setitem__))
    monkeypatch.setattr(foreground, "os", SimpleNamespace(getpid=lambda: 1, getpgrp=lambda: child.group))
    monkeypatch.setattr(foreground, "subprocess", SimpleNamespace(Popen=child.start))
    child.start.return_value = child
    return child


@pytest.mark.parametrize(("group", "passed_on"), [(1, set()), (2, {signal.SIGHUP, signal.SIGTERM})])
@pytest.mark.parametrize(("status", "code"), [(0, 0), (-9, 137)])
def test_only_signals_that_miss_the_command_are_passed_on(child, group, passed_on, status, code):
    child.group, child.wait.return_value = group, status
    assert foreground.run_in_foreground(["a", "b"]) == code
    for signum in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGTERM):
        child.handlers[signum](signum, None)
    assert {call.args[0] for call in child.send_signal.mock_calls} == passed_on


@pytest.mark.parametrize(("error", "code"), [(FileNotFoundError(2, "missing"), 127), (OSError(13, "denied"), 126)])
def test_a_command_that_cannot_start(child, capfd, error, code):
    child.start.side_effect = error
    assert foreground.run_in_foreground(["a", "b"]) == code
    assert f"a: {error.strerror}" in capfd.readouterr().err


def test_an_error_during_the_wait_ends_the_command(child):
    child.wait.side_effect = KeyError
    with pytest.raises(KeyError):
        foreground.run_in_foreground(["a", "b"])
    child.terminate.assert_called_once()

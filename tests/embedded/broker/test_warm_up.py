"""Two brokers warm_up in this process, and leave nothing of it."""

from __future__ import annotations

import errno
import os
import signal
import tempfile
from pathlib import Path

import pytest

from pytest_flux.embedded.broker.overlay.overlay import Overlay
from pytest_flux.embedded.broker.warm_up import warm_up


def test_instance_comes_up_and_leaves_nothing(monkeypatch, capfd):
    environ, handlers = dict(os.environ), [signal.getsignal(number) for number in signal.valid_signals()]
    monkeypatch.setattr("pytest_flux.embedded.broker.warm_up._TIMEOUT", 60)
    descriptors = os.listdir("/dev/fd")
    # Not pytest's directory: its path is too long for sockets.
    with tempfile.TemporaryDirectory() as rundir:
        assert warm_up(rundir)
        assert os.listdir(rundir) == []
    assert os.listdir("/dev/fd") == descriptors
    assert dict(os.environ) == environ
    assert [signal.getsignal(number) for number in signal.valid_signals()] == handlers
    assert capfd.readouterr() == ("", "")


def test_failure_is_silent_and_needs_no_timeout(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    def fail(*_: object, **_options: object) -> None:
        raise OSError(errno.EACCES, os.strerror(errno.EACCES))

    monkeypatch.setattr(Overlay, "bind", fail)
    # A failure must be noticed by itself, not through the timeout. Otherwise this test would hang.
    monkeypatch.setattr("pytest_flux.embedded.broker.warm_up._TIMEOUT", 86400)
    with tempfile.TemporaryDirectory() as rundir:
        assert not warm_up(rundir)
        assert os.listdir(rundir) == []
    assert capfd.readouterr() == ("", "")


def test_long_path_is_no_place_to_warm_up(tmp_path: Path) -> None:
    rundir = tmp_path / ("long" * 30)
    rundir.mkdir()
    assert not warm_up(str(rundir))
    assert list(rundir.iterdir()) == []


def test_missing_directory_is_no_place_to_warm_up(tmp_path: Path) -> None:
    assert not warm_up(str(tmp_path / "missing"))

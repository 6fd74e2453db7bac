"""Which plugins are loaded: by request and by configuration."""

from __future__ import annotations

import errno
from typing import Any

import pytest

from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.jobtap import Jobtap


def test_patterns_need_the_dot() -> None:
    jobtap = Jobtap()
    number = len(jobtap.names())
    jobtap.remove("all")
    with pytest.raises(FluxError, match="Failed to find plugin to remove"):
        jobtap.remove("*-duration")
    assert len(jobtap.names()) == number
    jobtap.remove(".*-duration")
    assert len(jobtap.names()) == number - 3
    assert ".update-duration" not in jobtap


def test_settings_come_with_loading() -> None:
    jobtap = Jobtap()
    jobtap.load(".update-duration", {"owner-allow-any": 0})
    assert jobtap.setting(".update-duration", "owner-allow-any", 1) == 0
    assert jobtap.names()[-1] == ".update-duration"
    jobtap.load(".update-duration")
    assert jobtap.setting(".update-duration", "owner-allow-any", 1) == 1
    for path, errnum in ((".nope", errno.ENOENT), ("submit-hold.so", errno.ENOSYS), ("./.history", errno.ENOSYS)):
        with pytest.raises(FluxError) as caught:
            jobtap.load(path)
        assert caught.value.errnum == errnum


def _config(plugins: list[Any]) -> dict[str, Any]:
    return {"job-manager": {"plugins": plugins}}


def test_configuration() -> None:
    jobtap = Jobtap()
    jobtap.configure(_config([{"remove": ".history"}, {"remove": ".begin-time", "load": ".begin-time"}]))
    assert ".history" not in jobtap
    assert jobtap.names()[-1] == ".begin-time"
    for plugins, text in (
        ([{"remove": "x"}], r"\[0\]: remove x: Failed to find plugin to remove"),
        ([{"load": ".history"}, {"load": "x.so"}], r"\[1\]: load: x.so: an embedded broker cannot load C plugins"),
        ([{"load": ".nope"}], r"\[0\]: load: No such file or directory"),
        ([7], r"\[0\]: Expected object, got integer"),
    ):
        with pytest.raises(ProtocolError, match=text):
            jobtap.configure(_config(plugins))

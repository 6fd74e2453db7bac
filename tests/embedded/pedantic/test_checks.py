"""Which settings and jobspecs are reported, and which are rejected in pedantic mode."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux import FluxError
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.pedantic import ignored, reporter


def _job(system=None, environment=None):
    return lambda: ignored.check_job(system or {}, environment)


def _start(attributes, config=None):
    return lambda: ignored.check_start(attributes.get, config or {})


def _config(config, before=None):
    return lambda: ignored.check_config(config, before or {})


JOB = "job.0000.0000.0000.0001"
REJECTED = {
    "exec.service=sdexec has": _config({"exec": {"service": "sdexec"}}),
    "modules has": _start({}, {"modules": {"a": 1}}),
    "conf.shell_initrc=rc": _start({"conf.shell_initrc": "rc"}),
    "option coprocess": _job({"shell": {"options": {"coprocess": {"a": {}}}}}),
    "FLUX_SHELL_RC_PATH=rc": _job(environment={"FLUX_SHELL_RC_PATH": "rc"}),
    "sd-notify=1": _start({"broker.rc1_path": "rc1", "broker.sd-notify": "1"}),
    "sdexec has": _start({"broker.rc1_path": "rc1"}, {"sdexec": {"a": 1}}),
}
ONLY_REPORTED = {
    ".eventlog was": lambda: ignored.check_overwrite(f"{JOB}.eventlog", lambda _: True),
    "tbon.zmqdebug=1": _config({"tbon": {"zmqdebug": 1}}),
    "option pmi=pmix": _job({"shell": {"options": {"pmi": "simple,pmix"}}}),
    "option rexec.sign-required": _job({"shell": {"options": {"rexec": {"sign-required": 1}}}}),
}
SILENT = [
    _config({"exec": {"service": "rexec"}, "systemd": {"enable": False}, "of-a-module": {"a": 1}}),
    _config({"sdexec": {"a": 1}}, {"sdexec": {"a": 1}}),
    _start({"broker.rc1_path": "rc1", "rank": "0"}, {"modules": {"a": 1}}),
    _job({"shell": {"options": {"verbose": 1, "of-a-plugin": 1, "pmi": "off"}}}, {"A": "é"}),
    lambda: ignored.check_overwrite(f"{JOB}.user.J", lambda _: True),
    lambda: ignored.check_overwrite(f"{JOB}.J", lambda _: False),
    lambda: ignored.check_attribute("rank", "0"),
    lambda: ignored.check_overwrite(f"{JOB}.eventlog", lambda _: False),
]


@pytest.fixture
def reports(monkeypatch):
    for name in (pedantic.VARIABLE, *ignored.VARIABLES):
        monkeypatch.delenv(name, raising=False)
    reported = []
    monkeypatch.setattr(pedantic, "report", lambda text, *_: reported.append(text))
    return reported


@pytest.mark.parametrize("text", {**REJECTED, **ONLY_REPORTED})
def test_reports(reports, monkeypatch, text):
    check = {**REJECTED, **ONLY_REPORTED}[text]
    check()
    assert len(reports) == 1
    assert text in reports.pop()
    monkeypatch.setenv(pedantic.VARIABLE, "1")
    if text in REJECTED:
        with pytest.raises(FluxError, match="pedantic mode"):
            check()
    else:
        check()
    assert len(reports) == (text in ONLY_REPORTED)


@pytest.mark.parametrize("check", SILENT)
def test_honoured_settings_are_not_reported(reports, check):
    check()
    assert not reports


@pytest.mark.parametrize(
    ("name", "value", "rc1", "is_reported"),
    [
        ("FLUX_MODPROBE_PATH", "a", "", True),
        ("FLUX_MODPROBE_PATH", "a", "rc1", False),
        ("HWLOC_XMLFILE", "a", "rc1", True),
        ("FLUXION_QMANAGER_OPTIONS", "a", "", True),
    ],
)
def test_variables_of_a_broker(reports, monkeypatch, name, value, rc1, is_reported):
    monkeypatch.setenv(name, value)
    _start({"broker.rc1_path": rc1})()
    assert [f"{name}={value}" in report for report in reports] == [True] * is_reported


@pytest.mark.slow
@pytest.mark.parametrize("is_pedantic", [False, True])
def test_a_command_asks_its_broker(monkeypatch, is_pedantic):
    monkeypatch.delenv(pedantic.VARIABLE, raising=False)
    with pytest_flux.start(broker="embedded", pedantic=is_pedantic) as instance:
        uri = instance.uri
        monkeypatch.setenv("FLUX_URI", uri)
        assert reporter.is_pedantic(instance.client) == is_pedantic
        assert reporter.is_lenient(uri) == pedantic.allows("") == (not is_pedantic)
    assert reporter.ask(uri, "") is None
    assert reporter.ask(None, "") is None
    assert pedantic.allows("")


def test_a_setting_that_is_only_reported_needs_a_broker(reports, monkeypatch):
    monkeypatch.setattr(pedantic, "report", None)
    ignored.report_setting("a", "b")
    assert not reports


def test_fluxion_honours_its_variables(reports, monkeypatch):
    monkeypatch.setenv("FLUXION_QMANAGER_OPTIONS", "a")
    monkeypatch.setenv(ignored.schedulers.VARIABLE, "fluxion")
    _start({})()
    assert not reports

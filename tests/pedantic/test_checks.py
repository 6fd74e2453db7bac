"""Which settings and jobspecs are reported, and which are rejected in pedantic mode."""

from __future__ import annotations

import os
import stat

import pytest

import pytest_flux
from pytest_flux import FluxError, pedantic
from pytest_flux.pedantic import ignored, reporter, stdio


def _job(system=None, encoded=b"{}", environment=None):
    return lambda: ignored.check_job(system or {}, encoded, environment)


def _start(attributes, config=None):
    return lambda: ignored.check_start(attributes.get, config or {})


def _config(config, before=None):
    return lambda: ignored.check_config(config, before or {})


def _hosts(constraint):
    return lambda: ignored.check_hosts(constraint, {"n0"})


JOB = "job.0000.0000.0000.0001"
VIRTUAL = {"queues": {"a": {}, "b": {"parent": "a"}}}
REJECTED = {
    "exec.service=sdexec has": _config({"exec": {"service": "sdexec"}}),
    "modules has": _start({}, {"modules": {"a": 1}}),
    "conf.shell_initrc=rc": _start({"conf.shell_initrc": "rc"}),
    "queues.b.parent": _config(VIRTUAL),
    "system.batch": _job({"batch": {}}),
    "option coprocess": _job({"shell": {"options": {"coprocess": {"a": {}}}}}),
    "FLUX_SHELL_RC_PATH=rc": _job(environment={"FLUX_SHELL_RC_PATH": "rc"}),
    "invalid UTF-8": _job(environment={"A": "\udcff"}),
    "contains invalid": _job(encoded='"\udcff"'.encode("utf-8", "surrogatepass")),
    ".J was": lambda: ignored.check_overwrite(f"{JOB}.J", lambda _: True),
    ".eventlog was": lambda: ignored.check_overwrite(f"{JOB}.eventlog", lambda _: True),
    "n0": _hosts({"and": [{"properties": ["^n0"]}]}),
    "n[0-1]": _hosts({"hostlist": ["n[0-1]"]}),
    "sd-notify=1": _start({"broker.rc1_path": "rc1", "broker.sd-notify": "1"}),
    "sdexec has": _start({"broker.rc1_path": "rc1"}, {"sdexec": {"a": 1}}),
}
TOLERATED = {
    "opens /dev/stdin": lambda: ignored.check_command(["cat", "/dev/stdin", "/dev/stdin"]),
    "opens /dev/fd/2": _job(encoded=b'{"tasks": [{"command": ["tee", "/dev/fd/2"]}], "attributes": {"system": {}}}'),
    "variable N": _job(environment={"A": "a", "N": 1}),
}
ONLY_REPORTED = {
    "tbon.zmqdebug=1": _config({"tbon": {"zmqdebug": 1}}),
    "option pmi=pmix": _job({"shell": {"options": {"pmi": "simple,pmix"}}}),
    "option rexec.sign-required": _job({"shell": {"options": {"rexec": {"sign-required": 1}}}}),
}
SILENT = [
    _config({"exec": {"service": "rexec"}, "systemd": {"enable": False}, "of-a-module": {"a": 1}}),
    _config({**VIRTUAL, "sdexec": {"a": 1}}, {**VIRTUAL, "sdexec": {"a": 1}}),
    _start({"broker.rc1_path": "rc1", "rank": "0"}, {"modules": {"a": 1}}),
    _job({"shell": {"options": {"verbose": 1, "of-a-plugin": 1, "pmi": "off"}}}, '"é"'.encode(), {"A": "é"}),
    _hosts({"properties": ["gpu"], "ranks": ["n0"]}),
    lambda: ignored.check_overwrite(f"{JOB}.user.J", lambda _: True),
    lambda: ignored.check_overwrite(f"{JOB}.J", lambda _: False),
    lambda: ignored.check_attribute("rank", "0"),
    lambda: ignored.check_overwrite(f"{JOB}.eventlog", lambda _: False),
    _config({"queues": {"a": {}, "b": "parent"}}),
    _config({"queues": 1}),
]


@pytest.fixture
def reports(monkeypatch):
    for name in (pedantic.VARIABLE, "SHELL", *ignored.VARIABLES):
        monkeypatch.delenv(name, raising=False)
    reported = []
    monkeypatch.setattr(pedantic, "report", lambda text, *_: reported.append(text))
    return reported


@pytest.mark.parametrize("text", {**REJECTED, **TOLERATED, **ONLY_REPORTED})
def test_reports(reports, monkeypatch, text):
    check = {**REJECTED, **TOLERATED, **ONLY_REPORTED}[text]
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
        ("SHELL", "/no/such/shell", "", True),
        ("SHELL", "/bin/sh", "", False),
        ("SHELL", "sh", "", False),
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


@pytest.mark.parametrize(("mode", "value"), [("0", 1), ("1", "(null)")])
def test_pedantic_mode_replaces_a_number_in_the_environment(reports, monkeypatch, mode, value):
    monkeypatch.setenv(pedantic.VARIABLE, mode)
    environment = {"A": "a", "N": 1}
    _job(environment=environment)()
    assert environment == {"A": "a", "N": value}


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


@pytest.mark.parametrize(("mode", "is_kind"), [("", stat.S_ISFIFO), ("1", stat.S_ISSOCK)])
def test_the_streams_of_tasks(monkeypatch, mode, is_kind):
    monkeypatch.setenv(pedantic.VARIABLE, mode)
    reading, writing = stdio.make_stream()
    with open(reading, "rb"), open(writing, "wb"):
        assert is_kind(os.fstat(writing).st_mode)

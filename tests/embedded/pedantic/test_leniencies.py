"""Each lenient difference is reported by default, and pedantic mode rejects most of them.

Each case is a shell script that succeeds only if the instance is lenient.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.embedded.broker.core.rejected_tables import check_tables
from pytest_flux.embedded.pedantic import PREFIX, ignored
from pytest_flux.embedded.pedantic.leniencies import LENIENCIES
from tests.embedded.pedantic.leniencies import CASES
from tests.embedded.pedantic.printed import find_reports
from tests.parity.differences import DIFFERENCES, LENIENT

_QUICK = ("eventlog", "coprocess")
NAMES = [name if name in _QUICK else pytest.param(name, marks=pytest.mark.slow) for name in CASES]

lenient = pytest_flux.flux_instance(broker="embedded", scope="module")
pedantic = pytest_flux.flux_instance(broker="embedded", scope="module", pedantic=True)


def _run(instance, name, directory):
    return instance.run(["sh", "-ec", CASES[name].script], cwd=directory, input="", timeout=100)


@pytest.mark.parametrize("name", NAMES)
def test_reported_by_default(lenient, tmp_path, name):
    before = len(lenient.log)
    done = _run(lenient, name, tmp_path)
    assert done.returncode == 0, done.stderr
    (report,) = find_reports(lenient.log[before:])
    assert CASES[name].reported in report
    assert PREFIX not in done.stderr


@pytest.mark.parametrize("name", NAMES)
def test_pedantic_mode(pedantic, tmp_path, name):
    before = len(pedantic.log)
    done = _run(pedantic, name, tmp_path)
    assert (done.returncode != 0) == CASES[name].is_rejected
    assert "Traceback" not in done.stderr
    assert (PREFIX in pedantic.log[before:]) != CASES[name].is_rejected


@pytest.mark.system_flux
@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case.fails_on_flux_core])
def test_fails_on_flux_core(system_flux, tmp_path, name):
    command = [system_flux, "start", "sh", "-c", 'sh -ec "$0"; echo status=$?', CASES[name].script]
    done = subprocess.run(command, cwd=tmp_path, input="", capture_output=True, errors="replace", timeout=100)
    assert int(done.stdout.rpartition("status=")[2]) != 0


def test_every_lenient_difference_is_detected_and_tested():
    lenient = {name for name, difference in DIFFERENCES.items() if difference.kind == LENIENT}
    assert lenient == LENIENCIES.keys()
    tested_elsewhere = {
        "the site's scripts are dropped",
        "arguments that resemble options",
        "local URIs work across nodes",
        "a step may be as long as its allocation",
        "bulksubmit accepts more",
        "jobs share an output file",
        "jobs do not notice that job-exec is gone",
    }
    assert lenient == {case.difference for case in CASES.values()} | tested_elsewhere


def _flux_start(*arguments, **variables):
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "-s2", *arguments]
    return subprocess.run(command, capture_output=True, text=True, env={**os.environ, **variables}, timeout=100)


@pytest.mark.slow
def test_flux_start_prints_each_report_once():
    done = _flux_start(
        "--conf=exec.service=sdexec", "flux", "submit", "--wait", "--cc=1-3", "true", FLUX_SHELL_RC_PATH="/x"
    )
    assert done.returncode == 0
    assert [line.split()[3] for line in done.stderr.splitlines()] == ["FLUX_SHELL_RC_PATH=/x", "exec.service=sdexec"]


@pytest.mark.slow
def test_pedantic_instance_does_not_start_with_an_ignored_setting():
    done = _flux_start("--pedantic", "--conf=exec.service=sdexec", "echo", "started")
    assert (done.returncode, done.stdout) == (1, "")
    assert "exec.service=sdexec has no effect on embedded brokers" in done.stderr


@pytest.mark.slow
def test_tuning_is_only_reported_and_defaults_are_not():
    conf = {"exec": {"service": "rexec"}, "systemd": {"enable": False}, "tbon": {"zmq_io_threads": 2}}
    done = _flux_start("--pedantic", f"--conf={json.dumps(conf)}", "true")
    assert done.returncode == 0
    assert [report.split()[0] for report in find_reports(done.stderr)] == ["tbon.zmq_io_threads=2"]


@pytest.mark.slow
@pytest.mark.parametrize("config", [{"exec": 1}, {"queues": []}, {"queues": {"a": None}}, {"tbon": {"zmqdebug": 0}}])
def test_malformed_tables_are_left_to_their_modules(monkeypatch, config):
    reports = []
    monkeypatch.setattr("pytest_flux.embedded.pedantic.report", lambda text, *_: reports.append(text))
    ignored.check_config(config, {})
    check_tables(config, {})
    assert reports == []

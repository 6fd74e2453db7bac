"""Each lenient difference is reported by default, and is gone in pedantic mode.

Each case is a shell script that succeeds only if the instance is lenient.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.embedded.broker.jobs.request import make_request
from pytest_flux.faults import fill_disk
from pytest_flux.pedantic import PREFIX, ignored
from pytest_flux.pedantic.leniencies import LENIENCIES
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.resource_set import resources_from_config
from tests.parity.differences import DIFFERENCES, LENIENT
from tests.pedantic.leniencies import CASES
from tests.pedantic.printed import find_reports

_OWN_INSTANCE = ("hosts", "required host", "SHELL", "unknown key for Fluxion")
"""These start an instance that is not a job, so it only inherits the mode through the environment."""
_QUICK = ("job cancel", "number", "stderr of a task", "virtual queue")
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
def test_fails_in_pedantic_mode(pedantic, tmp_path, monkeypatch, name):
    if name in _OWN_INSTANCE:
        monkeypatch.setenv("PYTEST_FLUX_PEDANTIC", "1")
    done = _run(pedantic, name, tmp_path)
    assert done.returncode != 0
    assert "Traceback" not in done.stderr
    assert PREFIX not in pedantic.log


@pytest.mark.system_flux
@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case.fails_on_flux_core])
def test_fails_on_flux_core(system_flux, tmp_path, name):
    command = [system_flux, "start", "sh", "-c", 'sh -ec "$0"; echo status=$?', CASES[name].script]
    done = subprocess.run(command, cwd=tmp_path, input="", capture_output=True, errors="replace", timeout=100)
    assert int(done.stdout.rpartition("status=")[2]) != 0


@pytest.mark.slow
@pytest.mark.parametrize("is_pedantic", [False, True])
def test_jobs_of_other_users_in_recovery(tmp_path, is_pedantic):
    with pytest_flux.start(broker="embedded", attrs={"statedir": tmp_path}) as first:
        job = first.submit(["true"])
        job.wait()
        key = kvs_key(job.id, "eventlog")
        first.kvs.put(key, first.kvs.get_text(key).replace(f'"userid":{os.getuid()}', '"userid":4242'))
    with pytest_flux.start(broker="embedded", recovery=tmp_path, pedantic=is_pedantic) as second:
        listed = second.run(["flux", "jobs", "-an"], check=True).stdout
        assert (bool(listed), "`flux jobs -A`" in second.log) == (not is_pedantic, not is_pedantic)


@pytest.mark.slow
@pytest.mark.parametrize("is_pedantic", [False, True])
@pytest.mark.parametrize("command", ["flux kvs put --sync b=1", "flux content flush"])
def test_sync_after_a_full_disk(command, is_pedantic):
    with pytest_flux.start(broker="embedded", pedantic=is_pedantic) as flux:
        flux.faults.add(fill_disk(lasts=None))
        for _ in range(2):
            assert "No space left" in flux.run("flux kvs put --sync a=1").stderr
        assert PREFIX not in flux.log
        flux.faults.end()
        assert (flux.run(command).returncode, "flux-core hangs" in flux.log) == (is_pedantic, not is_pedantic)


@pytest.mark.parametrize(("clock", "is_reported"), [(None, True), ("manual", False)])
def test_mock_job_on_a_lost_node(clock, is_reported):
    with pytest_flux.start(2, broker="embedded", clock=clock) as flux:
        job = flux.submit_mock("1h", nodes=2)
        job.wait("RUN")
        flux.kill(rank=1)
        assert job.wait() == "FAILED"
        assert ("ended by the loss of a node" in flux.log) == is_reported


@pytest.mark.parametrize(("version", "ranks"), [("0.83.1", [1]), ("0.84.0", [0, 1])])
def test_a_negated_host_name_is_a_property_only_at_older_sites(monkeypatch, version, ranks):
    monkeypatch.setenv("PYTEST_FLUX_PEDANTIC", "1")
    monkeypatch.setenv("PYTEST_FLUX_SITE_VERSION", version)
    slot = {"type": "slot", "count": 1, "with": [{"type": "core", "count": 1}]}
    system = {"duration": 0, "constraints": {"properties": ["^n0"]}}
    request = make_request({"resources": [slot], "attributes": {"system": system}})
    wanted = request.wanted(resources_from_config([{"hosts": "n[0-1]", "cores": "0"}]))
    assert list(filter(wanted, [0, 1])) == ranks


def test_every_lenient_difference_is_detected_and_tested():
    lenient = {name for name, difference in DIFFERENCES.items() if difference.kind == LENIENT}
    assert lenient == LENIENCIES.keys()
    tested_above = {"recovery shows all jobs", "there may be room again"}
    tested_with_a_site = {
        "the site's scripts are dropped",
        "bank queries need no format",
        "features of later releases",
        "arguments that resemble options",
        "local URIs work across nodes",
    }
    in_test_modules = {"personalities have all services", "modules may stay loaded"}
    tested_with_faults = {"waits fail without their broker"}
    in_test_step_limits = {"a step may be as long as its allocation"}
    tested_elsewhere = tested_above | tested_with_a_site | in_test_modules | tested_with_faults | in_test_step_limits
    in_test_subsystems = {"nodes can be excluded after the start"}
    tested_elsewhere |= in_test_subsystems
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
    monkeypatch.setattr("pytest_flux.pedantic.report", lambda text, *_: reports.append(text))
    ignored.check_config(config, {})
    assert reports == []

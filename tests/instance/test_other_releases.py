"""Older releases of flux-core, as far as they can be imitated. The `system_flux` tests run on the real ones."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.client.connection import Connection
from pytest_flux.instance.broker_run import BrokerRun
from pytest_flux.instance.preparation import with_capable_broker
from pytest_flux.launcher.engine import EMBEDDED_BROKER, find_engine
from pytest_flux.launcher.recovery.old_broker import find_reused_database
from pytest_flux.launcher.recovery.recovery_risk import find_recovery_risk
from pytest_flux.launcher.spec import LaunchSpec
from tests.findings.support import avoids, produces, recorded
from tests.shell import PYTHON


@produces("unsupported-flux")
@avoids("unsupported-flux")
@pytest.mark.parametrize(
    ("version", "is_real", "is_supported"),
    [
        ("0.60.0", True, False),
        ("0.62.0-5-gabc", True, False),
        ("0.63.0", True, True),
        ("0.60.0", False, True),
    ],
)
def test_support_depends_on_the_version_of_a_real_broker(monkeypatch, version, is_real, is_supported):
    def without_extension(self, topic, *arguments, rpc=Connection.rpc, **keywords):
        return rpc(self, topic.replace(".lenient", ".unknown"), *arguments, **keywords)

    if is_real:
        monkeypatch.setattr(Connection, "rpc", without_extension)
    # As for an attached instance, the kind of broker is unknown.
    monkeypatch.setattr(BrokerRun, "engine", lambda _: None)
    conf = {"pytest-flux": {"flux-version": version}}
    with recorded() as found, pytest_flux.start(broker="embedded", conf=conf):
        assert {each.code for each in found} == (set() if is_supported else {"unsupported-flux"})


@pytest.mark.slow
@avoids("recovery-runs-scripts")
@pytest.mark.parametrize(
    ("version", "settings", "environ", "expected"),
    [
        ("0.63.0", {}, {}, []),
        ("0.83.0", {"sysconfig": True}, {}, ["housekeeping", "0.84"]),
        ("0.83.0", {"recovery_target": None}, {}, ["housekeeping", "0.84"]),
        ("0.83.0", {}, {"FLUX_CONF_DIR": "/site"}, ["housekeeping", "0.84"]),
        ("0.84.0", {"sysconfig": True}, {}, []),
        ("0.78.0", {"setattrs": ("cron.directory=/site",)}, {}, ["cron", "0.79"]),
        ("0.79.0", {"setattrs": ("cron.directory=/site",)}, {}, []),
    ],
)
def test_the_risks_of_a_recovery(install_flux, version, settings, environ, expected):
    engine = find_engine(install_flux(version), os.environ)
    spec = LaunchSpec(recovery=True, recovery_target="dump.tar")._replace(**settings)
    risk = str(find_recovery_risk(spec, engine, environ))
    assert [word for word in ("housekeeping", "cron", "0.79", "0.84") if word in risk] == expected


@produces("recovery-runs-scripts")
def test_the_warning_precedes_the_recovery(install_flux, tmp_path):
    install_flux("0.78.0")
    (dump := tmp_path / "dump.tar").touch()
    command = [
        Path(sys.executable).with_name("flux-start"),
        f"--recovery={dump}",
        "--allow-damaged",
        f"--config-path={tmp_path}",
        "true",
    ]
    warning, _, started = subprocess.run(command, capture_output=True, text=True).stderr.splitlines()
    assert warning.startswith("flux-start: Warning: in recovery mode, flux-core 0.78.0 may run the prolog")
    assert started == "broker started"
    with recorded() as found, pytest.raises(pytest_flux.InstanceError, match="broker started"):
        pytest_flux.start(recovery=dump, allow_damaged=True, attrs={"cron.directory": str(tmp_path)})
    assert [each.code for each in found] == ["recovery-runs-scripts", "state-damaged"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "count"), [("--capture=fd", 1), ("-s", 1), ("--flux-findings=ignore:recovery-runs-scripts", 0)]
)
def test_pytest_shows_the_warning_before_the_recovery(install_flux, pytester, option, count):
    install_flux("0.78.0")
    pytester.makepyfile("""
        import os
        from pytest_flux.instance import broker_run

        def test_it(flux_instance_factory, tmp_path):
            broker_run.DetachedSession = lambda *arguments, **keywords: os._exit(42)
            (dump := tmp_path / "dump.tar").touch()
            flux_instance_factory(recovery=dump, allow_damaged=True, attrs={"cron.directory": str(tmp_path)})
    """)
    result = pytester.runpytest_subprocess(option)
    assert result.ret == 42
    assert result.stderr.str().count("[recovery-runs-scripts] in recovery mode, flux-core 0.78.0 may run") == count


@pytest.mark.parametrize(
    ("version", "settings", "broker"),
    [
        ("0.83.0", {}, "auto"),
        ("0.83.0", {"recovery": "dump.tar"}, "embedded"),
        ("0.83.0", {"personality": "system"}, "embedded"),
        ("0.84.0", {"recovery": "dump.tar"}, "auto"),
    ],
)
def test_conf_that_no_file_can_replace_needs_the_embedded_broker(install_flux, version, settings, broker):
    install_flux(version)
    assert with_capable_broker(pytest_flux.Settings(conf={"queues": {"a": {}}}, **settings)).broker == broker


@pytest.mark.slow
def test_the_spooler_keeps_no_descriptor_of_rc1(tmp_path):
    """Older brokers leak pipes to rc1 and wait for EOF, as ``cat`` does here, so the spooler must close them."""
    script = Path(EMBEDDED_BROKER).parent / "archive/rc1.d/spool-jobs"
    rc1 = f"PYTEST_FLUX_ARCHIVER={PYTHON} PYTEST_FLUX_SPOOL={tmp_path} {shlex.quote(str(script))} 7>&1 | cat"
    with pytest_flux.start(broker="embedded") as flux:
        flux.run(["flux", "alloc", "-n1", "sh", "-c", rc1], check=True, timeout=30)
    assert len(list(tmp_path.iterdir())) == 1


def test_host_names_and_input_work_with_every_release(engine):
    ours = [sys.executable, "-m", "pytest_flux.embedded.commands.flux"]
    with pytest_flux.start(broker=engine, hosts="node[1-2]", personality="minimal") as flux:
        assert flux.client.getattr("hostlist") == "node[1-2]"
        assert flux.run([*ours, "exec", "-r1", "cat"], input="text", timeout=30).stdout == "text"


@avoids("database-reused")
@pytest.mark.parametrize(
    ("version", "settings", "is_reused"),
    [
        ("0.77.0", {}, True),
        ("0.77.0", {"size": None, "rundir": None, "broker_opts": ("-Srundir=.",)}, True),
        ("0.78.0", {}, False),
        ("0.77.0", {"rundir": "new"}, False),
        ("0.77.0", {"recovery": True}, False),
        ("0.77.0", {"setattrs": ("statedir=.",)}, False),
        ("0.77.0", {"setattrs": ("content.restore=dump.tar",)}, False),
        ("0.77.0", {"setattrs": ("broker.rc1_path=",)}, False),
    ],
)
def test_a_database_counts_only_if_the_broker_loads_it(
    install_flux, tmp_path, monkeypatch, version, settings, is_reused
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "content.sqlite").touch()
    spec = LaunchSpec(size=1, rundir=".")._replace(**settings)
    assert bool(find_reused_database(spec, find_engine(install_flux(version), os.environ), os.environ)) == is_reused


@pytest.mark.slow
@produces("database-reused")
def test_a_reused_database_is_reported_and_kept(install_flux, tmp_path):
    install_flux("0.77.0")
    (database := tmp_path / "content.sqlite").touch()
    command = [sys.executable, "-m", "pytest_flux", "-s1", f"--test-rundir={tmp_path}", "true"]
    assert f"jobs and keys from {database};" in subprocess.run(command, capture_output=True, text=True).stderr
    with recorded() as found, pytest.raises(pytest_flux.InstanceError, match="broker started"):
        pytest_flux.start(rundir=tmp_path)
    assert [each.code for each in found] == ["database-reused"]
    assert database.exists()

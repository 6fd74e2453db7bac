"""A test that asks for a sandbox never runs without one. None of these tests needs bubblewrap."""

import io
import sys

import pytest

import pytest_flux
from pytest_flux import InstanceError, Settings, SettingsError
from pytest_flux.sandbox import bubblewrap


@pytest.mark.parametrize("value", ["", "scratch", None, 0, ["/p"], ("/p", True)])
def test_invalid_value(value):
    with pytest.raises(SettingsError, match=r"sandbox=.*: expected"):
        Settings(sandbox=value)


def test_no_directories_is_still_a_sandbox():
    assert Settings(sandbox=()).sandbox is True


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"sandbox": "/"}, "would hide /bin/sh"),
        ({"sandbox": "/usr"}, "name a subdirectory"),
        ({"sandbox": sys.prefix}, "name a subdirectory"),
        ({"sandbox": "/bin/sh"}, "name its directory"),
        ({"sandbox": __file__}, "is a file"),
    ],
)
def test_impossible_directory(settings, message):
    with pytest.raises(InstanceError, match=message):
        pytest_flux.start(broker="embedded", **settings)


def test_rundir_cannot_contain_python(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path / "python"))
    with pytest.raises(InstanceError, match=r"would leave .*/python unprotected"):
        pytest_flux.start(broker="embedded", sandbox=True, rundir=tmp_path)


@pytest.mark.needs("subreapers")
@pytest.mark.parametrize(
    ("script", "message"),
    [
        (None, "install the package bubblewrap"),
        ("echo 'bwrap: setting up uid map: Permission denied' >&2; exit 1", "uid map.*allow user namespaces"),
        ('while [ "$1" != -- ]; do shift; done; shift; exec "$@"', "without a sandbox"),
    ],
    ids=["missing", "restricted", "ineffective"],
)
def test_broken_bubblewrap(tmp_path, monkeypatch, script, message):
    if script:
        (tmp_path / "bwrap").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "bwrap").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(InstanceError, match=message):
        pytest_flux.start(broker="embedded", sandbox=True)


def test_attached_instance(pytester, run_pytest):
    pytester.makepyfile("def test(flux_instance): pass")
    with pytest_flux.start(broker="embedded") as flux:
        result = run_pytest(f"--flux-uri={flux.uri}", "--flux-sandbox=true", "-rs")
        with pytest.raises(ValueError, match="this instance has no sandbox"):
            flux.path("/p/scratch")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["*sandbox=True was requested, but the instance at * has none*"])


@pytest.mark.slow
def test_instance_of_the_whole_session(run_pytest):
    result = run_pytest("--flux-environ=session", "--flux-sandbox=true")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["*each test needs a new sandbox*"])


@pytest.mark.system_flux
def test_real_brokers(system_flux):
    with pytest.raises(InstanceError, match="a sandbox needs embedded brokers"):
        pytest_flux.start(broker=system_flux, sandbox=True)


@pytest.mark.parametrize("value", ["0", "1"])
def test_the_remedy_for_containers_does_not_depend_on_the_host(monkeypatch, value):
    monkeypatch.setattr(bubblewrap, "open", lambda path, **_: io.StringIO(value if "apparmor" in path else "1"))
    remedy = bubblewrap.remedy_for_namespaces()
    assert "seccomp=unconfined" in remedy
    assert ("sysctl kernel.apparmor_restrict_unprivileged_userns=0" in remedy) == (value == "1")

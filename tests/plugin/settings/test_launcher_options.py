"""The fixture has the options of `flux-start`, and the forms that people try first lead to the right one."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import FluxInstance, InstanceError, Settings, SettingsError
from tests.login_node import skip_on_login_node


@pytest.mark.slow
def test_options_reach_the_brokers_and_state_survives(engine, tmp_path):
    state = tmp_path / "missing" / "state"
    options = {"pmi_clique": "per-broker", "broker_opts": "-Stbon.topo=kary:1,-Slog-level=6"}
    with pytest_flux.start(size=2, broker=engine, statedir=state, **options) as first:
        assert (first.getattr("tbon.topo"), first.getattr("log-level")) == ("kary:1", "6")
        assert first.getattr("broker.mapping") == "[[0,2,1,1]]"
        first.run("flux run true", check=True)
    with pytest_flux.start(broker=engine, recovery=state) as second:
        assert second.run("flux jobs -ano {status}").stdout == "COMPLETED\n"


def test_dump_is_restored_whatever_the_personality(engine, tmp_path):
    with pytest_flux.start(broker="embedded") as first:
        first.kvs.put("key", "value")
        first.dump(tmp_path / "dump.tar")
    with pytest_flux.start(broker=engine, personality="kvs", recovery=tmp_path / "dump.tar") as second:
        assert second.kvs.get("key") == b"value"


@pytest.mark.slow
def test_in_leader_mode_other_ranks_do_not_start_the_exit_timer():
    with pytest_flux.start(size=2, broker="embedded", exit_mode="leader", exit_timeout=0) as flux:
        flux.kill(rank=1)
        flux.wait_status("degraded")
        assert flux.run("flux run echo alive").stdout == "alive\n"
        # An orderly stop would also have to finish within the exit timeout.
        flux.lifecycle.kill()


def test_statedir_inside_a_missing_rundir_is_not_removed_with_it():
    with tempfile.TemporaryDirectory(dir="/tmp") as here:
        with pytest_flux.start(broker="embedded", rundir=f"{here}/run", statedir=f"{here}/run/state") as flux:
            flux.kvs.put("key", "value")
        with pytest_flux.start(broker="embedded", statedir=f"{here}/run/state") as flux:
            assert flux.kvs.get("key") == b"value"


@pytest.mark.parametrize("target", [".", "removed", True])
def test_recovery_without_state_names_statedir(target, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if target is True:
        skip_on_login_node()
    if target is True and os.path.exists("/var/lib/flux"):
        pytest.skip("this machine has a system instance")
    with pytest.raises(InstanceError, match=r"(?s)No such file or directory.* statedir=DIR"):
        pytest_flux.start(broker="embedded", recovery=target)


def test_a_missing_dump_is_named_by_its_absolute_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InstanceError, match="No such file or directory") as error:
        pytest_flux.start(broker="embedded", recovery="typo.tar")
    assert str(error.value).splitlines()[-1] == f"recovery='typo.tar': cannot find {tmp_path}/typo.tar"
    assert "rundir" not in str(error.value)


def test_sticky_statedir_is_rejected(tmp_path):
    tmp_path.chmod(0o1700)
    with pytest.raises(InstanceError, match="use a subdirectory"):
        pytest_flux.start(broker="embedded", statedir=tmp_path)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"exit_mode": "leder"}, "did you mean 'leader'"),
        ({"pmi_clique": "per_broker"}, "expected single, per-broker"),
        ({"pmi_clique": "none", "personality": "system"}, "does not use PMI"),
        ({"broker_opts": "tbon.topo=kary:1"}, "expected options"),
        ({"statedir": True}, "expected a path"),
        ({"statedir": "state", "recovery": True}, "use recovery='state'"),
        ({"statedir": "state", "attrs": {"statedir": "other"}}, "mutually exclusive"),
    ],
)
def test_invalid_settings(given, message):
    with pytest.raises(SettingsError, match=message):
        Settings(**given)


@pytest.mark.slow
def test_list_of_broker_options_is_one_command_line(run):
    source = """
        import pytest

        @pytest.mark.flux(broker_opts=["-Stbon.topo=kary:1", "-Slog-level=6"])
        def test_both(flux_instance):
            assert (flux_instance.getattr("tbon.topo"), flux_instance.getattr("log-level")) == ("kary:1", "6")

        @pytest.mark.flux(broker_opts=[("-Slog-level=5",), ("-Slog-level=6",)])
        def test_each(flux_instance, request):
            assert f"level={flux_instance.getattr('log-level')}" in request.node.name
    """
    run(source).assert_outcomes(passed=3)


IN_RUNDIR = """
import os, pytest

@pytest.mark.flux(personality=["full", "system"])
def test_it(flux_instance, pytestconfig):
    other = flux_instance(size=1)
    assert other.getattr("rundir") != flux_instance.rundir
    assert {os.path.dirname(each.rundir) for each in (flux_instance, other)} == {pytestconfig.option.flux_rundir}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments", [["--flux-prestart=1"], pytest.param(["-n2", "--flux-shared"], marks=pytest.mark.slow)]
)
def test_rundir_option_keeps_instances_apart(run, arguments):
    with tempfile.TemporaryDirectory(dir="/tmp") as here:
        run(IN_RUNDIR, f"--flux-rundir={here}/run", *arguments).assert_outcomes(passed=2)
        assert os.listdir(here) == []


@pytest.mark.slow
def test_rundir_option_leaves_an_existing_directory(run):
    with tempfile.TemporaryDirectory(dir="/tmp") as here:
        run(IN_RUNDIR, f"--flux-rundir={here}").assert_outcomes(passed=2)
        assert os.listdir(here) == []


def test_constructor_shows_the_right_form():
    with pytest.raises(TypeError, match=r"pytest_flux.start\(size=3\)"):
        FluxInstance(size=3)
    with pytest.raises(TypeError, match="takes a Settings object"):
        FluxInstance(3)


@pytest.mark.slow
def test_wide_fixture_is_shown_the_factory(pytester, run_pytest):
    pytester.makepyfile("""
        import pytest

        @pytest.fixture(scope="module")
        def ours(flux_instance): pass

        @pytest.fixture(scope="module")
        def other(tmp_path): pass

        def test_ours(ours): pass
        def test_other(other): pass
    """)
    result = run_pytest("-rN")
    result.assert_outcomes(errors=2)
    assert result.stdout.str().count("def cluster(flux_instance_factory):") == 1


@pytest.mark.slow
def test_package_runs_flux_start(tmp_path):
    (tmp_path / "json.py").write_text("raise SystemExit('a module of the project')")
    argv = [sys.executable, "-m", "pytest_flux", "--broker=embedded", "-s2", "flux getattr size; exit 3"]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (3, "2\n")


@pytest.mark.slow
def test_a_word_of_a_wrapper_may_be_a_path():
    with pytest_flux.start(broker="embedded", wrap=[Path(shutil.which("env")), "WRAPPED=yes"]) as flux:
        assert flux.rpc("broker.getenv", {"names": ["WRAPPED"]})["env"] == {"WRAPPED": "yes"}

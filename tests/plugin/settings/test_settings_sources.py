"""The rules for each source of settings: relative paths, TOML arrays, inheritance, and validation after merging."""

import pytest

from pytest_flux import Settings, SettingsError

PRINT_AND_SKIP = """
import pytest

def pytest_flux_settings(settings, nodeid):
    print(f"\\n{nodeid.partition('::')[2]}: {settings}")
    pytest.skip()
"""


@pytest.fixture
def dry(pytester):
    """Print the settings of each instance instead of starting it."""
    pytester.makeconftest(PRINT_AND_SKIP)


def settings_of(result, test):
    return next(line for line in result.outlines if line.startswith(f"{test}: Settings("))


def test_relative_paths(pytester, run_pytest, monkeypatch):
    source = """
        import pytest

        @pytest.fixture
        def moved(tmp_path, monkeypatch):
            (tmp_path / "ini.tar").touch()
            monkeypatch.chdir(tmp_path)

        def test_ini(flux_instance): pass
        def test_moved(moved, flux_instance): pass

        @pytest.mark.flux(recovery="beside.tar", sandbox_copy="data")
        def test_beside(flux_instance): pass

        def test_both(flux_instance_factory): flux_instance_factory(recovery="both.tar")
    """
    # pytest runs in the directory above the project.
    root = pytester.path / "project"
    pytester.makefile(".ini", **{"project/pytest": "[pytest]\nflux_recovery = ini.tar\nflux_sandbox_copy = a, ~/b"})
    pytester.makepyfile(**{"project/tests/test_it": source, "project/conftest": PRINT_AND_SKIP})
    for name in ("ini.tar", "tests/beside.tar", "tests/both.tar", "../both.tar"):
        (root / name).touch()
    (root / "tests/data").mkdir()
    monkeypatch.setenv("HOME", f"{root}/home")
    result = run_pytest("-s", "project")
    assert f"recovery='{root}/ini.tar'" in settings_of(result, "test_ini")
    assert f"sandbox=True, sandbox_copy=('{root}/a', '{root}/home/b')" in settings_of(result, "test_ini")
    assert "recovery='ini.tar'" in settings_of(result, "test_moved")
    assert f"recovery='{root}/tests/beside.tar'" in settings_of(result, "test_beside")
    assert f"sandbox_copy=('{root}/tests/data',)" in settings_of(result, "test_beside")
    assert "recovery='both.tar'" in settings_of(result, "test_both")


@pytest.mark.parametrize("value", ["", 3, True, ["a"], ("a", None), "a\0"])
def test_sandbox_copy_takes_only_paths(value):
    with pytest.raises(SettingsError, match=r"sandbox_copy=.*: expected the path of a directory"):
        Settings(sandbox_copy=value)


@pytest.mark.slow
@pytest.mark.parametrize("table", ["tool.pytest.ini_options", "tool.pytest"])
def test_toml_arrays(pytester, run, dry, table):
    pytester.makefile(".toml", a='[[resource.config]]\nhosts = "n1"\ncores = "0"', b="")
    pytester.makepyprojecttoml(f"""
        [{table}]
        flux_wrap = ["env", "A=1,2"]
        flux_broker_opts = ["-v", "-Sa=b"]
        flux_cluster = ["a.toml", "b.toml"]
        flux_sandbox = ["/p/a", "/p/b"]
    """)
    found = settings_of(run("def test(flux_instance): pass", "-s", "-Werror"), "test")
    assert "wrap=('env', 'A=1,2')" in found
    assert "broker_opts=('-v', '-Sa=b'), sandbox=('/p/a', '/p/b')" in found
    assert f"cluster=('{pytester.path}/a.toml', '{pytester.path}/b.toml')" in found

    pytester.makepyprojecttoml(f'[{table}]\nflux_faults = ["drain", "kill"]\nflux_workers_args = ["-q", "a b"]')
    shown = run("", "--flux-show-config", "-Werror").stdout
    shown.fnmatch_lines(["flux_faults = drain,kill *", "flux_workers_args = -q 'a b' *"])


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ('flux_report = ["a.html"]', "expected a single value, not an array"),
        ('flux_wrap = [["env"]]', "not a table or nested array"),
        ("flux_attr = [1]", "expected an array of strings, each NAME=VALUE"),
    ],
)
def test_toml_arrays_that_mean_nothing(pytester, run, line, error):
    pytester.makepyprojecttoml(f"[tool.pytest.ini_options]\n{line}")
    result = run("")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines([f"ERROR: *{line.split()[0]}: *{error}"])


@pytest.mark.slow
def test_combinations_are_judged_after_merging(run, dry):
    source = """
        import pytest, pytest_flux

        late = pytest_flux.flux_instance(size=2, start_mode="leader")
        def test_fixture(late): pass

        @pytest.mark.flux(size=2, start_mode="leader")
        def test_marker(flux_instance): pass

        @pytest.mark.flux(size=2, start_mode="leader")
        @pytest.mark.parametrize("flux_instance", [{"personality": "system"}], indirect=True)
        def test_parameter(flux_instance): pass
    """
    run(source, "--flux-personality=system").assert_outcomes(skipped=3)
    result = run(source, "--flux-personality=job")
    result.assert_outcomes(skipped=1, errors=2)
    result.stdout.fnmatch_lines(["*::test_marker: start_mode='leader', personality='job': *"])
    # No other source gives test_marker a personality.
    assert run(source).ret == pytest.ExitCode.INTERRUPTED


@pytest.mark.slow
def test_one_instance_at_a_time_gets_the_directories_of_a_marker(run):
    source = """
        import pytest, pytest_flux

        other = pytest_flux.flux_instance()

        @pytest.mark.flux(statedir="state", rundir="run", timeout=77)
        def test(flux_instance, other):
            flux_instance.kvs.put("key", "1")
            for second in (other, flux_instance(size=2)):
                assert (second.settings.statedir, second.settings.rundir, second.settings.timeout) == (None, None, 77)
            flux_instance.stop()
            with flux_instance(recovery="state") as recovered:
                assert recovered.kvs.get("key") == b"1"
            restarted = flux_instance()
            assert restarted.kvs.get("key") == b"1"
    """
    run(source).assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_restart_inherits_the_statedir_once_rank_0_has_gone(run, engine):
    source = """
        import pytest

        @pytest.mark.flux(statedir="shut-down")
        def test_shutdown(flux_instance):
            flux_instance.kvs.put("key", "1")
            flux_instance.run("flux shutdown", check=True)
            assert flux_instance().kvs.get("key") == b"1"

        @pytest.mark.flux(statedir="killed", size=2)
        def test_kill(flux_instance):
            flux_instance.kill(rank=0)
            assert flux_instance().settings.statedir == flux_instance.settings.statedir
    """
    run(source, f"--flux-broker={engine}").assert_outcomes(passed=2)


@pytest.mark.slow
def test_a_conftest_that_is_collected_later_can_turn_on_a_feature(pytester, run_pytest):
    directory = pytester.mkdir("integration")
    (directory / "conftest.py").write_text("def pytest_configure(config): config.option.flux_environ = 'test'")
    (directory / "test_it.py").write_text(
        "import os\ndef test_it(flux_instance): assert os.environ['FLUX_URI'] == flux_instance.uri"
    )
    run_pytest("--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
def test_tables_are_merged_with_those_of_the_run(run, pytester, engine):
    pytester.makeini("""
        [pytest]
        flux_conf =
            policy.limits.duration=1h
            policy.limits.job-size.max.nnodes=1
        flux_attr = log-level=6
    """)
    source = """
        import pytest

        def limits(flux):
            return flux.rpc("config.get").get("policy", {}).get("limits")

        @pytest.mark.flux(conf={"policy": {"limits": {"duration": "2h"}}}, attrs={"tbon.topo": "kary:1"})
        def test_overrides(flux_instance):
            assert limits(flux_instance) == {"duration": "2h", "job-size": {"max": {"nnodes": 1}}}
            assert [flux_instance.getattr(name) for name in ("log-level", "tbon.topo")] == ["6", "kary:1"]

        @pytest.mark.flux(conf={"policy": {"limits": {"job-size": None}}}, attrs={"log-level": None})
        def test_removes(flux_instance):
            assert limits(flux_instance) == {"duration": "1h"}
            assert flux_instance.getattr("log-level") == "7"

        def test_keywords(flux_instance_factory):
            assert limits(flux_instance_factory(conf={"ingest": {"batch-count": 1}}))["duration"] == "1h"
            assert limits(flux_instance_factory(conf={"policy": None})) is None
    """
    run(source, f"--flux-broker={engine}").assert_outcomes(passed=3)


@pytest.mark.slow
def test_filters_accumulate_with_the_nearest_last(run):
    source = """
        import pytest
        from pytest_flux.findings import Finding, report

        pytestmark = pytest.mark.flux(findings=["ignore:missed-fault", "error:fresh-ignored"])

        def test_module_overrides_run(): report(Finding("missed-fault", "a"))

        @pytest.mark.flux(findings="error:missed-fault")
        class TestClass:
            def test_fails_by_run(self): report(Finding("leaked-state", "b"))
            def test_fails_by_module(self): report(Finding("fresh-ignored", "c"))
            def test_fails_by_class(self): report(Finding("missed-fault", "d"))

            @pytest.mark.flux(findings=("default",))
            def test_own(self): report(Finding("fresh-ignored", "e"))
    """
    result = run(source, "--flux-findings=error")
    result.assert_outcomes(passed=2, failed=3)
    assert all("test_fails" in line for line in result.outlines if line.startswith("FAILED"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "fixture", "error"),
    [("'error:leaked'", "", "did you mean 'leaked-state'?"), ("[1]", "flux_instance", "or a list of filters")],
)
def test_wrong_filters_are_collection_errors(run, value, fixture, error):
    result = run(f"import pytest\n@pytest.mark.flux(findings={value})\ndef test({fixture}): pass")
    assert result.ret == pytest.ExitCode.INTERRUPTED
    result.stdout.fnmatch_lines([f"flux: test_it.py::test: findings=*{error}"])

"""Options take effect whether the user, a conftest or another plugin sets them."""

import re

import pytest

SIZE_IS_3 = "def test_it(pytestconfig): assert pytestconfig.getoption('--flux-size') == '3'"


@pytest.mark.slow
def test_a_test_module_loads_the_plugin_for_a_report(pytester, run_pytest):
    pytester.makeini("[pytest]\nflux_report = report.html")
    pytester.makepyfile("pytest_plugins = ['pytest_flux.plugin']\ndef test_it(): pass")
    run_pytest("-pno:flux").assert_outcomes(passed=1)
    assert (pytester.path / "report.html").exists()


def test_a_conftest_sets_an_option(pytester, run_pytest):
    pytester.makeconftest("def pytest_configure(config): config.option.flux_size = '3'")
    pytester.makepyfile(SIZE_IS_3)
    run_pytest().assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize("argument", ["-v", "--flux-strict", "--flux-report=other.html"])
def test_a_conftest_asks_for_a_report(pytester, run_pytest, argument):
    pytester.makeconftest("def pytest_configure(config): config.option.flux_report = 'report.html'")
    pytester.makepyfile("def test_it(): pass")
    run_pytest(argument).assert_outcomes(passed=1)
    assert [path.name for path in pytester.path.glob("*.html")] == ["report.html"]


@pytest.mark.slow
@pytest.mark.parametrize(("given", "days"), [(0, 2), (5, 2), (5, 0)])
def test_a_conftest_sets_the_number_of_bad_days(pytester, given, days):
    pytester.makeconftest(f"def pytest_configure(config): config.option.flux_bad_days = {days}")
    pytester.makepyfile("def test_it(flux_instance): flux_instance.submit_mock(0.01); flux_instance.wait_all()")
    result = pytester.runpytest_subprocess("--flux-broker=embedded", f"--flux-bad-days={given}")
    result.assert_outcomes(passed=1)
    assert re.findall(r"on (\d+) days", result.stdout.str()) == ([str(days)] if days else [])


@pytest.mark.slow
def test_an_ini_setting_has_its_type(pytester, run_pytest):
    pytester.makepyfile("def test_it(pytestconfig): assert pytestconfig.getini('flux_strict') is False")
    pytester.makeini("[pytest]\nflux_strict = no")
    run_pytest().assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize("argument", ["--help", "-h", "-qh"])
def test_the_help_lists_the_options(run_pytest, argument):
    run_pytest(argument).stdout.fnmatch_lines(["*--flux-size=N*default number*", "*flux_size (*default number*"])


def test_help_starts_with_the_most_used_options(run_pytest):
    run_pytest("--help").stdout.fnmatch_lines(
        [
            *("Flux: common options:", "  --flux-size=*", "  --flux-recovery=*", "  --flux-rundir=*"),
            *("Flux: starting brokers:", "  --flux-personality=*"),
            *("Flux: testing tools and scripts for a site:", "  --flux-cluster=*"),
        ]
    )

"""A run that mentions none of our options only reserves their names. Other code must not notice the difference."""

import re

import pytest

from pytest_flux.plugin import essentials, interface

SIZE_IS_3 = "def test_it(pytestconfig): assert pytestconfig.getoption('--flux-size') == '3'"


def test_the_reserved_names_are_those_of_the_tables():
    assert [f"flux_{setting.name}" for setting in (*interface.SHAPE, *interface.RUN)] == essentials.SETTINGS


def test_the_defaults_are_those_of_the_declared_options(pytester, run_pytest):
    pytester.makeconftest("""
        def pytest_addoption(parser, pluginmanager):
            global seen
            config = pluginmanager.get_plugin("pytestconfig")
            namespaces = config.option, config.known_args_namespace, parser.parse_known_args([])
            seen = [sorted(pair for pair in vars(each).items() if "flux" in pair[0]) for each in namespaces]
            seen += [config.getoption("--" + name.replace("_", "-")) for name, _ in seen[0]]
            seen += [(name, config.getini(name)) for name in parser._inidict if "flux" in name]

        def pytest_unconfigure():
            print(seen)
    """)
    reserved, declared = (run_pytest(f"--ignore={text}").outlines[-1] for text in ("other", "--flux"))
    assert reserved == declared
    assert "('flux_size', None)" in reserved


def test_a_conftest_sets_an_option(pytester, run_pytest):
    pytester.makeconftest("def pytest_configure(config): config.option.flux_size = '3'")
    pytester.makepyfile(SIZE_IS_3)
    run_pytest().assert_outcomes(passed=1)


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


@pytest.mark.parametrize("source", ["command line", "ini", "override", "environment", "file"])
def test_an_option_is_known_before_the_conftests_are_loaded(pytester, run_pytest, monkeypatch, source):
    if source == "file" and pytest.version_tuple < (8, 2):
        pytest.skip("pytest reads arguments from files since 8.2")
    pytester.makeconftest("""
        def pytest_addoption(pluginmanager):
            assert pluginmanager.get_plugin("pytestconfig").known_args_namespace.flux_size == "3"
    """)
    pytester.makepyfile(SIZE_IS_3)
    pytester.makefile(".txt", arguments="--flux-size=3")
    pytester.makeini("[pytest]\naddopts = --flux-size 3" if source == "ini" else "[pytest]")
    monkeypatch.setenv("PYTEST_ADDOPTS", "--flux-size 3" if source == "environment" else "")
    arguments = {"command line": "--flux-size=3", "override": "-oaddopts=--flux-size=3", "file": "@arguments.txt"}
    run_pytest(arguments.get(source, "-v")).assert_outcomes(passed=1)


@pytest.mark.parametrize("is_loaded_by_conftest", [False, True])
@pytest.mark.parametrize("order", ["tryfirst", "trylast", "tryfirst=True, hookwrapper"])
def test_another_plugin_adds_an_option(pytester, order, is_loaded_by_conftest):
    pytester.makepyfile(
        SIZE_IS_3,
        other=f"""
            import pytest

            @pytest.hookimpl({order}=True)
            def pytest_load_initial_conftests(args):
                {"yield" if "wrapper" in order else ""}
                args += ["--flux-size", "3"]
        """,
    )
    pytester.makeconftest("pytest_plugins = ['pytest_flux.plugin']" if is_loaded_by_conftest else "")
    result = pytester.runpytest_subprocess("-pother", "-pno:flux" if is_loaded_by_conftest else "-v")
    result.assert_outcomes(passed=1)


def test_an_ini_setting_has_its_type(pytester, run_pytest):
    pytester.makepyfile("def test_it(pytestconfig): assert pytestconfig.getini('flux_strict') is False")
    pytester.makeini("[pytest]\nflux_strict = no")
    run_pytest().assert_outcomes(passed=1)


@pytest.mark.parametrize("argument", ["--help", "-h", "-qh"])
def test_the_help_lists_the_options(run_pytest, argument):
    run_pytest(argument).stdout.fnmatch_lines(["*--flux-size=N*default number*", "*flux_size (*default number*"])

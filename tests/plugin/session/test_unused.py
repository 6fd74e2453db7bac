"""An unused plugin loads almost nothing, and works as usual if it is first needed in the middle of a test."""

from __future__ import annotations

import ast
import os
import sys
from importlib import import_module
from pathlib import Path

import pytest

import pytest_flux

LOADED = {
    *("_host", "_safeguards", "protocol", "protocol.literals"),
    *("plugin", "plugin.activation", "plugin.events", "plugin.hooks", "plugin.host"),
    *("plugin.reports", "plugin.reports.header"),
    *("plugin.session", "plugin.session.state", "plugin.settings", "plugin.settings.interface"),
    *("instance", "instance.setting_table"),
    *(f"instance.setting_table.{name}" for name in ("kinds", "path_kinds", "row", "table")),
}
"""Every pytest run pays for these modules. The aim is 10 % of an empty run (``python -m benchmarks.unused``)."""

# The process that inner sessions are forked from has imported the whole package, which counts as a use.
NOT_PRELOADED = "from pytest_flux.plugin import activation; activation._SIGNS_OF_USE = ()\n"

UNRELATED = """
import pytest

@pytest.fixture(scope="module")
def wide(request):
    return request.scope

@pytest.mark.parametrize("number", [1, 2])
def test_compares(wide, tmp_path, number):
    assert number == 1

def test_skips():
    pytest.skip()
"""

MAIN = """
import sys, pytest

code = pytest.main(["-p", "no:cacheprovider"])
print("loaded:", *(name.removeprefix("pytest_flux.") for name in sys.modules if name.startswith("pytest_flux.")))
"""


@pytest.fixture
def run(pytester, run_pytest):
    """Run a test module without any of our options, because each of them would activate the plugin."""

    def run_module(source, *arguments):
        pytester.makepyfile(test_it=source)
        return run_pytest("-p", "no:cacheprovider", *arguments)

    return run_module


@pytest.mark.slow
def test_what_an_unused_plugin_imports(pytester, monkeypatch):
    monkeypatch.setenv("PATH", str(pytester.path))
    pytester.makepyfile(test_it=UNRELATED)
    result = pytester.run(sys.executable, "-c", MAIN)
    result.assert_outcomes(passed=1, failed=1, skipped=1)
    assert "flux: embedded broker" in result.outlines
    assert set(result.outlines[-1].split()[1:]) == LOADED


@pytest.mark.slow
def test_looking_for_flux_loads_no_more_of_the_plugin(pytester, monkeypatch):
    monkeypatch.setenv("FLUX_EXEC_PATH", str(pytester.path))
    pytester.makepyfile(test_it=UNRELATED)
    loaded = set(pytester.run(sys.executable, "-c", MAIN).outlines[-1].split()[1:])
    assert "launcher.engine" in loaded
    assert [name for name in loaded - LOADED if name.startswith("plugin")] == ["plugin.session.users_flux"]


@pytest.mark.parametrize("variable", ["PATH", "FLUX_EXEC_PATH", "FLUX_EXEC_PATH_PREPEND"])
def test_the_header_names_an_installed_flux(run, pytester, monkeypatch, variable):
    for name in ("bin/flux", "libexec/flux/cmd/flux-broker"):
        path = pytester.path / name
        path.parent.mkdir(parents=True)
        path.touch(0o755)
    monkeypatch.setenv("PATH", os.devnull)
    monkeypatch.setenv(variable, str(pytester.path / ("bin" if variable == "PATH" else "libexec/flux/cmd")))
    assert "flux: flux-core of unknown version (or the embedded broker, if a test needs it)" in run("").outlines


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "ini", "conftest", "is_active"),
    [
        ((), "", "", False),
        (("-o", "xfail_strict=true"), "xfail_strict = true", "", False),
        (("--flux-strict",), "", "", True),
        (("--flux-attr=a=b",), "", "", True),
        (("-o", "flux_strict=true"), "", "", True),
        ((), "flux_strict = true", "", True),
        ((), "flux_attr = a=b", "", True),
        ((), "", "config.option.flux_strict = True", True),
        ((), "", "config.addinivalue_line('flux_attr', 'a=b')", True),
    ],
)
def test_a_setting_from_anywhere_activates_the_plugin(run, pytester, arguments, ini, conftest, is_active):
    pytester.makeini(f"[pytest]\n{ini}")
    pytester.makeconftest(f"{NOT_PRELOADED}def pytest_configure(config): {conftest or 'pass'}")
    source = f"""
        def test_it(pytestconfig):
            assert pytestconfig.pluginmanager.has_plugin("pytest_flux.plugin.instances.run") is {is_active}
    """
    run(source, *arguments).assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hook", "has_header"),
    [
        ("pytest_addoption(pluginmanager): pluginmanager", False),
        ("pytest_configure(config): config.pluginmanager", False),
        ("pytest_sessionstart(session): session.config.pluginmanager", False),
        ("pytest_collection_finish(session): session.config.pluginmanager", True),
    ],
)
def test_unregistering_the_plugin_removes_its_hooks(run, pytester, hook, has_header):
    pytester.makeconftest(f"{NOT_PRELOADED}def {hook}.unregister(name='flux')")
    result = run("""
        def test_it(pytestconfig):
            callers = vars(pytestconfig.pluginmanager.hook).values()
            hooks = [each for hook in callers for each in hook.get_hookimpls()]
            assert [each for each in hooks if each.function.__module__.startswith("pytest_flux")] == []
    """)
    result.assert_outcomes(passed=1)
    assert any(line.startswith("flux: ") for line in result.outlines) == has_header


@pytest.mark.slow
@pytest.mark.parametrize("place", ["conftest", "test_it"])
def test_the_plugin_is_loaded_by_its_module_name(run, pytester, place):
    line = "pytest_plugins = ['pytest_flux.plugin']"
    pytester.makeconftest(line if place == "conftest" else "")
    source = f"""
        import pytest
        {line if place == "test_it" else ""}

        @pytest.mark.flux(broker="embedded", size=[1])
        def test_it(flux_instance):
            assert flux_instance.submit(["false"]).wait() == 0
    """
    result = run(source, "-p", "no:flux")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*- flux: job * (flux_instance) -*"])


@pytest.mark.slow
def test_the_wrappers_of_a_conftest_see_our_sections(run, pytester):
    pytester.makeconftest("""
        import pytest

        @pytest.hookimpl(wrapper=True)
        def pytest_runtest_makereport():
            report = yield
            print("\\nseen:", *(title for title, _ in report.sections))
            return report
    """)
    result = run("""
        import pytest

        @pytest.mark.flux(broker="embedded")
        def test_it(flux_instance):
            assert flux_instance.submit(["false"]).wait() == 0
    """)
    result.stdout.fnmatch_lines(["seen: flux: observed flux: submitted * flux: job *"])


@pytest.mark.slow
def test_a_program_imports_the_package_before_it_runs_pytest(pytester):
    pytester.makepyfile("def test_it(): pass")
    # pytest does this itself unless our installation is editable.
    pytester.makeconftest("import pytest; pytest.register_assert_rewrite('pytest_flux')")
    program = "import pytest_flux, pytest; pytest.main(['-W', 'error::pytest.PytestAssertRewriteWarning'])"
    pytester.run(sys.executable, "-c", program).assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_notice_of_a_module_that_the_test_imports(pytester):
    pytester.makepyfile("""
        def test_it():
            from pytest_flux import findings

            findings.report(findings.Finding("missed-fault", "something"))
    """)
    result = pytester.run(sys.executable, "-c", MAIN)
    result.stdout.fnmatch_lines(["*= flux: planned faults that never happened =*", "*::test_it: something"])


@pytest.mark.slow
def test_the_first_instance_is_requested_by_name(run):
    result = run("""
        import pytest

        @pytest.mark.flux(broker="embedded")
        def test_it(request):
            flux = request.getfixturevalue("flux_instance")
            assert flux.submit(["sh", "-c", "echo oh $((40 + 2)) >&2; exit 3"]).wait() == 0
    """)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*- flux: job * (flux_instance) -*", "*oh 42"])


@pytest.mark.slow
def test_the_first_instance_is_requested_by_a_wide_fixture(run):
    result = run("""
        import pytest

        @pytest.fixture(scope="module")
        def flux(request):
            flux = request.getfixturevalue("flux_instance_factory")(broker="embedded")
            flux.kvs.put("of_the_fixture", "1")
            return flux

        def test_leaks(flux):
            flux.kvs.put("of_the_test", "1")

        def test_next(flux):
            assert flux.kvs.get("of_the_fixture")
    """)
    result.assert_outcomes(passed=2)
    result.stdout.fnmatch_lines(["*flux: state leaked by tests*", "test_it.py::test_leaks: *of_the_test*"])


@pytest.mark.slow
def test_an_instance_of_the_library_is_reported(run):
    pytest.importorskip("time_machine")
    result = run("""
        from pytest_flux.faults import bad_day, kill

        def test_it():
            with bad_day(kill(job=1), size=1).instance():
                pass
    """)
    result.assert_outcomes(failed=1, warnings=0)
    result.stdout.fnmatch_lines(["*planned faults that never happened*", "test_it.py::test_it: kill(job=1*"])


@pytest.mark.slow
def test_an_error_of_the_library_is_shown_without_our_frames(run):
    result = run("import pytest_flux\ndef test_it(): pytest_flux.start(size=0)")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["E *SettingsError*size*"])
    result.stdout.no_fnmatch_line("*pytest_flux/*.py:*")


@pytest.mark.slow
def test_a_missing_program_is_shown_without_the_frames_of_subprocess(run):
    result = run("def test_it(flux_instance): flux_instance.run(['no-such-program'])")
    result.stdout.fnmatch_lines(["E *FileNotFoundError*no-such-program*"])
    result.stdout.no_fnmatch_line("*subprocess.py:*")
    result.stdout.no_fnmatch_line("*pytest_flux/*.py:*")


def test_type_checkers_see_the_names_that_are_imported_on_first_use():
    *imports, listed = ast.parse(Path(pytest_flux.__file__).with_suffix(".pyi").read_text()).body
    declared = {
        alias.asname or alias.name: getattr(import_module(line.module), alias.name)
        for line in imports
        for alias in line.names
    }
    assert declared == {name: getattr(pytest_flux, name) for name in [*dir(pytest_flux), "bindings", "faults"]}
    assert ast.literal_eval(listed.value) == pytest_flux.__all__


@pytest.mark.slow
def test_an_invalid_marker_is_rejected(run):
    result = run("import pytest\n@pytest.mark.flux_faults('drain')\ndef test_it(): pass")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*expected a fault such as*"])


@pytest.mark.slow
def test_a_plugin_that_cannot_start_its_thread(run, pytester):
    pytest.importorskip("pytest_rerunfailures")
    pytester.makeconftest("""
        import threading

        def start(self):
            raise RuntimeError("can't start new thread")

        threading.Thread.start = start
    """)
    result = run("", "-p", "rerunfailures")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["ERROR: cannot start threads, but pytest-rerunfailures *"])
    assert "INTERNALERROR" not in result.stdout.str() + result.stderr.str()

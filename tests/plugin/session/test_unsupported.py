"""In an imitation of Windows, Flux tests skip and all others run."""

import shutil
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

import pytest_flux
from pytest_flux import faults
from pytest_flux.system.unsupported import faults as replaced_faults
from pytest_flux.system.unsupported import placeholders
from tests import lanes

SUITE = Path(lanes.__file__).with_name("windows_suite.py")

IMITATION = """
import os, select, signal, socket, sys
# These would look for the modules of Windows.
import asyncio, concurrent.futures.process, multiprocessing.popen_spawn_posix, pdb, pytest, unittest.mock, uuid
import sysconfig, zoneinfo
if os.path.exists("test_suite.py"):
    import hypothesis

sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "posix", "pwd", "grp", "resource", "termios"]))
del os.uname, os.fork, os.getuid, os.posix_spawn, select.poll, signal.SIGKILL, socket.AF_UNIX
"""
REASON = "Flux needs Linux, and this platform is win32"


@pytest.fixture
def python(pytester, monkeypatch):
    """Run a program in the imitation."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return lambda program, *arguments: pytester.run(sys.executable, "-c", IMITATION + program, *arguments)


@pytest.fixture
def run(python):
    main = "sys.exit(pytest.main())"
    return lambda *options: python(main, "-s", "-rs", "-Werror", "--strict-markers", "-p", "flux", *options)


def misjudged(junit):
    """The tests in a JUnit report with a wrong outcome. Exactly those named ``test_flux_*`` must skip."""
    cases = list(ElementTree.parse(junit).iter("testcase"))
    wrong = []
    for case in cases:
        needs_flux = case.get("name").startswith("test_flux_")
        if [child.tag for child in case] != (["skipped"] if needs_flux else []):
            wrong.append(case.get("name"))
    return wrong if cases else ["no tests ran"]


@pytest.mark.slow
def test_only_flux_tests_skip(pytester, run):
    shutil.copy(SUITE, "test_suite.py")
    pytester.makeconftest("""
        from pytest_flux import bindings
        from pytest_flux.faults import *

        bindings.enable()

        def pytest_flux_instance_started(instance): ...
    """)
    # A worker would not be part of the imitation.
    result = run("--flux-size=2", "--flux-bindings", "--junit-xml=report.xml", "-k", "not worker")
    assert misjudged(pytester.path / "report.xml") == []
    result.stdout.fnmatch_lines([f"SKIPPED * {REASON}"])


@pytest.mark.slow
def test_the_suite_is_correct_on_linux(pytester):
    shutil.copy(SUITE, "test_suite.py")
    result = pytester.runpytest_subprocess("--flux-broker=embedded")
    assert (result.ret, result.parseoutcomes().get("skipped")) == (0, None)


def test_other_failures_remain(pytester, run):
    pytester.makepyfile(
        test_module="import no_such_module",
        test_tests="""
            from pytest_flux.faults import *
            DAY = bad_day(drain(rank=1))
            def test_failing(): assert 1 == 2
            def test_importing(): import no_such_module
        """,
    )
    run("--flux-bindings", "--continue-on-collection-errors").assert_outcomes(failed=2, errors=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ini", "conftest", "outcomes"),
    [
        ("flux_bindings = true", "", {"skipped": 3}),
        ("", "import pytest_flux; pytest_flux.bindings.enable()", {"skipped": 3}),
        ("flux_bindings = false", "", {"failed": 1, "errors": 2}),
    ],
)
def test_importing_flux_skips_if_we_provide_the_bindings(pytester, run, ini, conftest, outcomes):
    pytester.makeini(f"[pytest]\n{ini}")
    pytester.makeconftest(f"import sys; sys.modules['flux'] = None\n{conftest}")
    pytester.makepyfile(
        test_module="import flux",
        test_inside="def test_it(): import flux",
        test_fixture="def setup_function(): import flux\ndef test_it(): pass",
    )
    run("--continue-on-collection-errors").assert_outcomes(**outcomes)


@pytest.mark.slow
def test_a_conftest_that_imports_flux_skips_only_its_directory(pytester, run):
    conftest = "import sys; sys.modules['flux'] = None; import flux"
    test = "def test_it(): pass"
    pytester.makepyfile(**{"cluster/conftest": conftest, "cluster/test_jobs": test, "test_unrelated": test})
    run("--flux-bindings").assert_outcomes(passed=1, skipped=1)


def test_the_package_needs_no_plugin(python, monkeypatch):
    monkeypatch.setenv("PMI_RANK", "0")
    program = """
del sys.modules["pytest"]
import pytest_flux
from pytest_flux.faults import *
assert not hasattr(pytest_flux, "sin")
bad_day(drain(rank=1)).instance()
"""
    assert python(program).errlines[-1] == f"pytest_flux.InstanceError: {REASON}"


@pytest.mark.slow
@pytest.mark.parametrize("module", ["pytest_flux", "pytest_flux.launcher.flux_start"])
def test_flux_start(python, module):
    program = f"import runpy; runpy.run_module({module!r}, run_name='__main__')"
    shown, refused = python(program, "--version"), python(program, "-s2", "python", "--version")
    assert (shown.ret, shown.outlines) == (0, [f"flux-start {pytest_flux.__version__}"])
    assert (refused.ret, refused.errlines) == (1, [f"flux-start: {REASON}"])


def test_placeholders_resemble_the_real_names():
    assert sorted(replaced_faults.__all__) == sorted(faults.__all__)
    for name in pytest_flux.__all__:
        real, placeholder = getattr(pytest_flux, name), placeholders.find(name)
        assert isinstance(real, type) == isinstance(placeholder, type), name
        if isinstance(real, type):
            for base in (Exception, OSError, LookupError, ValueError, pytest_flux.PytestFluxError):
                assert issubclass(real, base) == issubclass(placeholder, base), name


def test_a_patched_platform_alone_is_not_windows(pytester):
    """Instances start even if ``pytest_flux`` was first imported while ``sys.platform`` was patched to win32."""
    program = """
import shutil, subprocess, sys, tempfile
from unittest import mock

with mock.patch("sys.platform", "win32"):
    import pytest_flux
with pytest_flux.start(broker="embedded") as flux:
    print(flux.getattr("size"))
"""
    assert pytester.runpython_c(program).outlines == ["1"]

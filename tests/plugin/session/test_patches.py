"""The plugin works whatever the test has patched, and whether it did so before or after the fixture."""

from __future__ import annotations

import importlib.util
import os
import re
import sys
from pathlib import Path
from unittest import mock

import pytest

PACKAGE = Path(__file__).parents[3] / "pytest_flux"
OTHER_PROCESSES = (
    "sandbox/unshare.py",
    "embedded/broker/",
    "embedded/commands/",
    "embedded/libexec/",
    "environment/stand_ins/stand_in.py",
)

PATCHES = {
    "freezegun": """
        import freezegun
        with freezegun.freeze_time("2001-02-03"):
            yield
    """,
    "time_machine": """
        import time_machine
        with time_machine.travel(1e9, tick=False):
            yield
    """,
    "pyfakefs": """
        yield request.getfixturevalue("fs")
    """,
    "pytest_subprocess": """
        yield request.getfixturevalue("fp")
    """,
    "pytest_socket": """
        import pytest_socket
        pytest_socket.disable_socket()
        yield
        pytest_socket.enable_socket()
    """,
    "gevent": """
        import gevent.monkey
        gevent.monkey.patch_all(ssl=False)
        yield
    """,
    "time": """
        with mock_functions("time", "time time_ns monotonic monotonic_ns perf_counter sleep", return_value=500):
            yield
    """,
    "os": """
        names = "kill killpg pipe read write close fork waitpid getpid getuid mkdir makedirs listdir unlink remove"
        with mock_functions("os", names + " open rename replace chdir getcwd access", side_effect=forbidden):
            with mock.patch("builtins.open", mock.mock_open()):
                yield
    """,
    "sys": """
        with mock.patch("sys.platform", "win32"):
            yield
    """,
    "socket": """
        import socket
        socket.setdefaulttimeout(30)
        with mock_functions("socket", "socket socketpair create_connection gethostname", side_effect=forbidden):
            yield
    """,
    "subprocess": """
        with mock_functions("subprocess", "Popen run call check_call check_output", side_effect=forbidden):
            yield
    """,
}
"""The body of a fixture that patches, by the module that it needs."""

CONFTEST = """
import importlib, sys
from unittest import mock
import pytest

def mock_functions(module, names, **options):
    mocks = {{}}
    for name in names.split():
        mocks[name] = mock.Mock(wraps=getattr(importlib.import_module(module), name), **options)
    return mock.patch.multiple(module, **mocks)

def forbidden(*arguments, **options):
    # pytest itself needs the real functions, so fail only if the plugin is nearer to the call than pytest is.
    frame = sys._getframe()
    while not (package := frame.f_globals["__name__"].partition(".")[0]).startswith(("pytest", "_pytest")):
        frame = frame.f_back
    assert package != "pytest_flux", f"{{frame}} has called a mock"
    return mock.DEFAULT

@pytest.fixture
def patch(request):
    if True:{patch}

@pytest.fixture(autouse=True)
def in_order({order}):
    pass
"""

TESTS = """
import pytest
import pytest_flux

def test_job(flux_instance):
    job = flux_instance.submit(["echo", "hello"])
    assert job.output(text=True).stdout == "hello\\n"

@pytest.mark.flux(size=4)
def test_ranks(flux_instance):
    done = flux_instance.run("flux exec -r all flux getattr rank | sort")
    assert done.stdout.split() == ["0", "1", "2", "3"]

def test_timeout(flux_instance):
    job = flux_instance.submit(["sleep", "inf"])
    with pytest.raises(pytest_flux.JobTimeout):
        job.wait(timeout=0.2)
    with pytest.raises(pytest_flux.ProgramTimeout):
        flux_instance.run(["sleep", "inf"], timeout=0.2)

def test_program(flux_instance):
    solver = flux_instance.program("solver")
    assert flux_instance.run("solver").returncode == 0
    assert len(solver.calls) == 1

def test_report(flux_instance):
    assert flux_instance.submit(["sh", "-c", "echo oh $((40 + 2)) >&2; exit 3"]).wait() == 0
"""


@pytest.fixture
def pytester(pytester, monkeypatch):
    """Inner sessions load the two plugins whose fixtures they use."""
    options = os.environ["PYTEST_ADDOPTS"]
    monkeypatch.setenv("PYTEST_ADDOPTS", re.sub(r"-p no:(fakefs|pytest-subprocess)", "", options))
    return pytester


@pytest.mark.slow
@pytest.mark.parametrize("order", ["patch, flux_instance", "flux_instance, patch"], ids=["before", "after"])
@pytest.mark.parametrize("name", PATCHES)
def test_patch(pytester, name, order):
    pytest.importorskip(name)
    pytester.makeconftest(CONFTEST.format(patch=PATCHES[name], order=order))
    pytester.makepyfile(test_it=TESTS)
    # A fresh interpreter, so that the plugin's lazy imports happen while the patches are in place.
    result = pytester.runpytest_subprocess("--flux-broker=embedded", timeout=100)
    result.assert_outcomes(passed=4, failed=1)
    result.stdout.fnmatch_lines(["E *exit code 3> == 0", "oh 42", "FAILED test_it.py::test_report*"])


@pytest.mark.slow
@pytest.mark.parametrize("name", PATCHES)
def test_patch_before_the_plugin_is_active(pytester, name):
    """Jobs and failure reports work if a library patches the standard library before the plugin is activated.

    Without command-line options, the plugin copies the standard library while the patches are in place.
    """
    pytest.importorskip(name)
    pytester.makeconftest(CONFTEST.format(patch=PATCHES[name], order="patch"))
    source = """
        import pytest

        @pytest.mark.flux(broker="embedded")
        def test_it(request):
            flux = request.getfixturevalue("flux_instance")
            assert flux.run("flux run echo hello").stdout == "hello\\n"
            assert flux.submit(["sh", "-c", "echo oh $((40 + 2)) >&2; exit 3"]).wait() == 0
    """
    pytester.makepyfile(test_it=source)
    result = pytester.runpytest_subprocess("-q", timeout=100)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["E *exit code 3> == 0", "oh 42"])


@pytest.mark.slow
def test_gevent_before_pytest(pytester):
    pytest.importorskip("gevent")
    follow = """
        import pytest

        @pytest.mark.flux(clock="manual")
        def test_follow(flux_instance):
            with pytest.raises(RuntimeError, match="after gevent"), flux_instance.clock.follow():
                pass
    """
    pytester.makepyfile(test_it=TESTS, test_follow=follow)
    command = [sys.executable, "-m", "gevent.monkey", "--module", "pytest", "--flux-broker=embedded"]
    pytester.run(*command, timeout=100).assert_outcomes(passed=5, failed=1)


def test_modules_survive_their_removal_from_sys_modules():
    """Reimporting one of our modules gives the same classes. pyfakefs unloads modules imported while it is active."""
    from pytest_flux.instance.job import JobTimeout

    with mock.patch.dict(sys.modules):
        del sys.modules["pytest_flux.instance.job"], sys.modules["pytest_flux.instance"]
        assert importlib.import_module("pytest_flux.instance.job").JobTimeout is JobTimeout


def test_files_are_opened_with_the_unpatched_function():
    """Modules that run in the test process import ``open`` from ``unpatched``; ruff cannot ban a builtin."""
    offenders = []
    for path in PACKAGE.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        name = path.relative_to(PACKAGE).as_posix()
        if name.startswith(OTHER_PROCESSES) or not re.search(r"(?<![\w.`])(?<!def )open\(", text):
            continue
        if not re.search(r"unpatched import .*\bopen\b", text):
            offenders.append(name)
    assert offenders == []


@pytest.mark.slow
def test_the_bindings_are_found_under_pyfakefs(pytester):
    pytest.importorskip("pyfakefs")
    if importlib.util.find_spec("flux") is None:
        pytest.skip("flux-python is not installed")
    pytester.makepyfile("def test_it(fs, flux_instance): assert flux_instance.handle().attr_get('size') == '1'")
    pytester.runpytest_subprocess("--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_patched_executable_does_not_reach_later_tests(pytester):
    pytester.makepyfile(
        """
        import sys, pytest

        @pytest.fixture
        def patched(monkeypatch):
            monkeypatch.setattr(sys, "executable", "/site/bin/python")

        def test_first(patched, flux_instance):
            pass

        def test_later(flux_instance):
            assert flux_instance.run("flux getattr size").stdout == "1\\n"
        """
    )
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "-v", "-p", "no:randomly")
    result.stdout.fnmatch_lines(["*::test_later PASSED*"])


@pytest.mark.slow
@pytest.mark.parametrize("directory", [".", "project/unit"])
def test_a_conftest_repairs_the_executable(pytester, directory):
    """Instances start if ``sys.executable`` names a program that embeds Python and a conftest.py corrects it."""
    repair = f"import sys; sys.executable = {sys.executable!r}"
    test = "def test_it(flux_instance): assert flux_instance.run('flux getattr size').stdout.strip() == '1'"
    pytester.makepyfile(**{f"{directory}/conftest": repair, f"{directory}/test_it": test})
    host = "import sys; sys.executable = '/site/host'; import pytest; sys.exit(pytest.main(sys.argv[1:]))"
    pytester.run(sys.executable, "-c", host, "--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize("value", ["'/site/bin/python'", "Path(sys.executable)", "Mock()", "Mock(spec=str)"])
def test_an_executable_that_was_patched_during_collection(pytester, value):
    pytester.makepyfile(
        f"""
        import sys, pytest
        from pathlib import Path
        from unittest.mock import Mock

        real, sys.executable = sys.executable, {value}

        @pytest.fixture(autouse=True)
        def restore():
            sys.executable = real

        def test_it(flux_instance):
            assert flux_instance.run("flux getattr size").stdout == "1\\n"
        """
    )
    pytester.runpytest_subprocess("--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_session_inside_a_test_ignores_its_patched_executable(pytester):
    test = "def test_it(flux_instance): assert flux_instance.run('flux getattr size').stdout.strip() == '1'"
    outer = """
        import sys, pytest

        def test_outer(flux_instance, monkeypatch):
            monkeypatch.setattr(sys, "executable", "/site/bin/python")
            assert pytest.main(["--flux-broker=embedded", "inner.py"]) == 0
    """
    pytester.makepyfile(inner=test, test_outer=outer)
    assert pytester.runpytest_subprocess("--flux-broker=embedded").ret == 0

"""Users' scripts, patches and fixtures beside release 0.2.0. They pass on it, and must keep passing unedited."""

import multiprocessing.pool
import os
import pickle
import subprocess
import sys
import threading
from unittest import mock

import pytest

import pytest_flux

flux = pytest_flux.flux_instance(scope="module", broker="embedded")

PROBES = """
declare -p UNSET >/dev/null || typeset -p UNSET || UNSET=1
type absent || hash absent || command -v absent
source absent 2>/dev/null
export -f module
"""
MESSAGES = """\
restart.chk: No such file or directory.
cache: File exists.
search: No match.
Division by 0.
model.py:12: division by zero
finder: no matches found: x
mesh.in: line 3: read: 40 values
deck.in: line 3: syntax error near X, ignored
step 1/3: 2: test: passed
pool: fork: 4 workers
INFO:test:12: starting
"""
PRELOADING = """
import multiprocessing, os, pytest_flux
context = multiprocessing.get_context("forkserver")
context.set_forkserver_preload(["library"])
with pytest_flux.start(broker="embedded") as flux, flux.environ(), context.Pool(1) as pool:
    assert pool.apply(os.getenv, ["LIBRARY_THREADS"]) == "1"
"""


def test_check_accepts_probes(flux):
    flux.program("module")
    flux.submit(["bash", "-c", f"{PROBES}true"]).check()


def test_check_accepts_the_messages_of_an_application(flux, tmp_path):
    flux.submit(["echo", MESSAGES], output=tmp_path / "out").check()


def test_the_error_of_check_can_be_pickled(flux):
    with pytest.raises(pytest_flux.JobFailed) as caught:
        flux.submit("absent").check()
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)


def test_a_mock_of_multiprocessing_gets_the_arguments_of_the_call(flux):
    with mock.patch("multiprocessing.process.BaseProcess.start") as start, flux.environ():
        multiprocessing.Process().start()
    start.assert_called_once_with()


def test_a_patch_outlasts_environ(flux, monkeypatch):
    monkeypatch.setattr(multiprocessing.pool.Pool, "imap", multiprocessing.pool.Pool.imap)
    with flux.environ():
        monkeypatch.setattr(multiprocessing.pool.Pool, "imap", mock.sentinel.imap)
    assert multiprocessing.pool.Pool.imap is mock.sentinel.imap


@pytest.mark.slow
def test_a_preloaded_module_sets_a_variable(tmp_path):
    (tmp_path / "library.py").write_text("import os; os.environ['LIBRARY_THREADS'] = '1'")
    subprocess.run([sys.executable, "-c", PRELOADING], cwd=tmp_path, check=True)


@pytest.fixture
def hook(flux, monkeypatch):
    monkeypatch.setattr(threading, "excepthook", mock.Mock())


@pytest.mark.skipif(pytest.version_tuple < (8, 4), reason="pytest itself replaces the hook in each phase")
def test_the_hook_for_threads_is_that_of_a_fixture(hook):
    threading.excepthook.assert_not_called()


def test_a_timeout_ends_a_program_that_imitates_a_job(flux, tmp_path):
    reader, writer = os.pipe()
    with open(reader, "rb", buffering=0) as pipe:
        with open(writer, "wb"), pytest.raises(pytest_flux.ProgramTimeout):
            flux.run(
                "(sleep 30; echo survived) & wait", env={"FLUX_JOB_TMPDIR": str(tmp_path)}, stdout=writer, timeout=0.3
            )
        assert pipe.read() == b""


@pytest.fixture(scope="module")
def tool(request):
    return request.getfixturevalue("flux")


def test_a_wide_fixture_looks_up_its_instance(tool):
    assert tool.getattr("size") == "1"


class TestOverride:
    @pytest.fixture
    def flux(self):
        return "a fake"

    def test_the_wide_fixture_keeps_its_instance(self, tool):
        assert tool.getattr("size") == "1"

    def test_the_test_gets_the_override(self, tool, flux):
        assert (tool.size, flux) == (1, "a fake")


@pytest.mark.system_flux
@pytest.mark.slow
def test_a_suite_provides_for_real_brokers(pytester, system_flux, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    pytester.makepyfile("""
        import shutil, pytest

        @pytest.mark.xfail(shutil.which("flux") is not None, reason="real brokers", strict=True)
        def test_condition(flux_instance):
            flux_instance.program("./solver")

        @pytest.mark.xfail(raises=RuntimeError, strict=True)
        def test_raises(flux_instance):
            assert flux_instance.rejections == []

        def test_skip(flux_instance):
            try:
                assert flux_instance.rejections == []
            except RuntimeError:
                pytest.skip("real brokers")
    """)
    pytester.runpytest_subprocess("--flux-scope=module").assert_outcomes(xfailed=2, skipped=1)

"""Tests in places that are not kind to a plugin."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from pytest_flux.system.process_table import has_proc
from tests.plugin.conftest import Run

TEST = """
def test_it(flux_instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "heapq.py").write_text("raise SystemExit('trapped')")
    assert flux_instance.run(["flux", "exec", "flux", "getattr", "size"]).stdout == "1\\n"
"""
BATCH = """
def test_batch(flux_instance):
    job = flux_instance.run("flux batch -n1 --wrap flux getattr instance-level").stdout.strip()
    assert flux_instance.run(["flux", "job", "attach", job]).returncode == 0
"""


@pytest.mark.slow
def test_modules_beside_the_tests_do_not_shadow_those_of_brokers(pytester: pytest.Pytester) -> None:
    # Which pytest puts first of all places to import from.
    tests = pytester.mkdir("tests")
    (tests / "test_it.py").write_text(TEST)
    for name in ("json", "pwd", "resource", "selectors", "signal", "struct"):
        (tests / f"{name}.py").write_text("raise SystemExit('trapped')")
    pytester.runpytest_subprocess("--flux-broker=embedded", "-p", "no:cacheprovider").assert_outcomes(passed=1)


@pytest.mark.skipif(not has_proc(), reason="other systems need psutil to look at processes")
def test_a_project_with_a_psutil_of_its_own(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(psutil="mine = 1", test_it="def test_it(flux_instance): pass")
    result = pytester.runpytest_subprocess("-p", "no:cacheprovider", "-p", "no:xdist")
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_project_with_names_of_the_standard_library(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Jobs run even if the project has modules named json, signal and socket, which ``python -m pytest`` imports."""
    # Other plugins may import these modules, and fail.
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in ("json", "signal", "socket"):
        pytester.makepyfile(**{name: "mine = 1"})
    pytester.makepyfile(
        test_it="import json, signal, socket\n"
        "def test_it(flux_instance):\n"
        "    assert json.mine == signal.mine == socket.mine == 1\n"
        "    assert flux_instance.submit(['echo', 'hi']).output(text=True).stdout == 'hi\\n'\n"
    )
    result = pytester.runpytest_subprocess(
        "-p", "pytest_flux.plugin", "-p", "no:cacheprovider", "--flux-broker=embedded"
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "darwin", reason="names of files are Unicode there")
@pytest.mark.parametrize("personality", ["full", "system"])
def test_temporary_directories_of_any_bytes(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, personality: str
) -> None:
    directory = os.fsencode(tmp_path) + b"/\xff\xfe"
    os.mkdir(directory)
    monkeypatch.setitem(os.environb, b"TMPDIR", directory)
    run("def test(flux_instance): pass\n", f"--flux-personality={personality}").assert_outcomes(passed=1)
    assert os.listdir(directory) == []


@pytest.mark.slow
def test_working_directory_that_is_gone(run: Run) -> None:
    result = run(
        """
        import os

        def test(tmp_path, monkeypatch, request):
            (tmp_path / "gone").mkdir()
            monkeypatch.chdir(tmp_path / "gone")
            os.rmdir(tmp_path / "gone")
            assert request.getfixturevalue("flux_instance").getattr("size") == "1"
        """
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_threads_and_forks_have_connections_of_their_own(run: Run) -> None:
    result = run(
        """
        import os
        from concurrent.futures import ThreadPoolExecutor

        def test_threads(flux_instance):
            flux_instance.kvs.put("key", "value")
            with ThreadPoolExecutor(8) as threads:
                answers = list(threads.map(lambda number: flux_instance.kvs.get("key"), range(100)))
            assert answers == [b"value"] * 100

        def test_forks(flux_instance):
            flux_instance.kvs.put("parent", "1")
            child = os.fork()
            if child == 0:
                try:
                    flux_instance.kvs.put("child", "1")
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
            assert flux_instance.kvs.exists("child")
        """,
        "-Wignore::DeprecationWarning",
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_instances_inside_of_instances(pytester: pytest.Pytester) -> None:
    """A nested in-process pytest session has its own instances and leaves those of the outer session working."""
    pytester.makeconftest('pytest_plugins = ["pytester"]')
    pytester.makepyfile(
        '''
        def test_outer(flux_instance, pytester):
            pytester.makepyfile("""
                def test_inner(flux_instance, flux_instance_factory):
                    assert flux_instance.uri != flux_instance_factory(size=2).uri
            """)
            pytester.runpytest_inprocess("--flux-broker=embedded").assert_outcomes(passed=1)
            assert flux_instance.getattr("size") == "1"

        def test_after(flux_instance):
            assert flux_instance.getattr("size") == "1"
        '''
    )
    pytester.runpytest_subprocess("--flux-broker=embedded").assert_outcomes(passed=2)


@pytest.mark.slow
def test_unittest(run: Run) -> None:
    result = run(
        """
        import unittest, pytest

        @pytest.mark.flux(size=2)
        class TestCase(unittest.TestCase):
            @pytest.fixture(autouse=True)
            def instance(self, flux_instance):
                self.flux = flux_instance

            def test_size(self):
                self.assertEqual(self.flux.getattr("size"), "2")
        """
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.needs("user namespaces")
def test_file_systems_that_run_no_programs(pytester: pytest.Pytester, short_path: Path) -> None:
    """Instances and batch jobs work if ``TMPDIR`` is mounted with ``noexec``."""
    pytester.makepyfile(test_it=TEST + BATCH)
    script = 'mount -t tmpfs -o noexec tmpfs "$1" && TMPDIR=$1 exec "$0" -m pytest --flux-broker=embedded'
    pytester.run("unshare", "-Urm", "sh", "-c", script, sys.executable, short_path).assert_outcomes(passed=2)

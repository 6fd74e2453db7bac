"""Beside other plugins, and in odd surroundings."""

from __future__ import annotations

import importlib.util
import os
import tempfile
from pathlib import Path

import pytest

from tests.client.report.pages import data_of
from tests.plugin.conftest import Run

SOURCE = """
import pytest

def test_one(flux_instance):
    assert flux_instance.client.size == 1

@pytest.mark.flux(size=[1, 2])
def test_two(flux_instance):
    assert flux_instance.client.size == flux_instance.size
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "arguments"),
    [
        ("", ("--import-mode=importlib",)),
        ("", ("-p", "no:terminal")),
        ("pytest_randomly", ("-p", "randomly", "--randomly-seed=7")),
        ("xdist", ("-n2", "--dist=loadfile")),
    ],
)
def test_plain_runs(run: Run, module: str, arguments: tuple[str, ...]) -> None:
    if module and importlib.util.find_spec(module) is None:
        pytest.skip(f"{module} is not installed")
    result = run(SOURCE, *arguments)
    assert result.ret == 0


def test_coroutines(run: Run) -> None:
    pytest.importorskip("pytest_asyncio")
    result = run(
        """
        import asyncio, pytest

        @pytest.mark.asyncio
        async def test(flux_instance):
            await asyncio.sleep(0)
            process = await asyncio.create_subprocess_exec("flux", "getattr", "size", env=flux_instance.env)
            assert await process.wait() == 0
        """,
        "-p",
        "asyncio",
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_reruns_get_instances_of_their_own(run: Run, pytester: pytest.Pytester) -> None:
    pytest.importorskip("pytest_rerunfailures")
    result = run(
        """
        import os

        def test(flux_instance):
            with open("uris", "a") as file:
                file.write(flux_instance.uri + "\\n")
            assert len(open("uris").readlines()) == 3
        """,
        "-p",
        "rerunfailures",
        "--reruns=2",
    )
    assert result.parseoutcomes()["passed"] == 1
    assert len(set((pytester.path / "uris").read_text().split())) == 3


@pytest.mark.slow
def test_each_test_in_a_fork(run: Run, pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    # As pytest-forked does, which does not know pytest 9.2 yet.
    pytester.makeconftest(
        """
        import os, pickle, pytest
        from _pytest.runner import runtestprotocol

        @pytest.hookimpl(tryfirst=True)
        def pytest_runtest_protocol(item):
            reader, writer = os.pipe()
            if os.fork() == 0:
                with open(writer, "wb") as file:
                    pickle.dump([report._to_json() for report in runtestprotocol(item, log=False)], file)
                os._exit(0)
            os.close(writer)
            with open(reader, "rb") as file:
                for values in pickle.load(file):
                    item.ihook.pytest_runtest_logreport(report=pytest.TestReport._from_json(values))
            os.wait()
            return True
        """
    )
    source = """
        import pytest

        @pytest.mark.flux(attrs={"broker.rc3_path": "echo cannot clean up; exit 7"})
        def test_culprit(flux_instance): pass

        def test_fails(flux_instance): assert 0

        def test_passes(flux_instance): pass
        """
    with tempfile.TemporaryDirectory(prefix="k-") as directory:
        monkeypatch.setenv("TMPDIR", directory)
        result = run(source, "--flux-keep=failed", "--flux-prestart=2", "--flux-report=page.html")
        result.assert_outcomes(passed=2, failed=1, errors=1)
        result.stdout.fnmatch_lines(["_* teardown *test_culprit*", "*cannot clean up*"])
        # Nothing but the two that the report names.
        kept = [path for path in Path(directory).iterdir() if path.name.startswith("flux-")]
        assert len(kept) == 2
        assert all("quorum->run" in (path / "log").read_text() for path in kept)
        assert all(str(path) in result.stdout.str() for path in kept)
    page = data_of((pytester.path / "page.html").read_text(encoding="utf-8"))
    assert sorted(test["instances"] for test in page["tests"]) == [[0], [1], [2]]


@pytest.mark.slow
def test_deep_directories(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    deep = tmp_path
    while len(str(deep)) < 200:
        deep = deep / "deeper-and-deeper"
    deep.mkdir(parents=True)
    monkeypatch.setenv("TMPDIR", str(deep))
    result = run(SOURCE, f"--basetemp={deep}/base")
    result.assert_outcomes(passed=3)
    assert not [name for name in os.listdir(deep) if name.startswith("flux-")]


@pytest.mark.slow
def test_runs_in_a_process_that_lives_on(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_it=SOURCE)
    script = pytester.makepyfile(
        runner="""
        import pytest
        for _ in range(2):
            assert pytest.main(["--flux-broker=embedded", "-p", "no:cacheprovider", "test_it.py"]) == 0
        """
    )
    assert pytester.runpython(script).ret == 0

"""What a report says when something goes wrong, and the header when nothing has yet."""

from __future__ import annotations

import glob
import re
import shutil
import tempfile
import xml.etree.ElementTree as ElementTree
from pathlib import Path

import pytest

from pytest_flux.launcher.engine import EMBEDDED_BROKER
from tests.plugin.conftest import Run


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "module", "session"])
def test_logs_of_the_tests_own_time(run: Run, scope: str) -> None:
    result = run(
        """
        def log(flux, text):
            flux.run(["flux", "logger", "--severity=err", text], check=True)

        def test_before(flux_instance):
            log(flux_instance, "not of this test")

        def test_fails(flux_instance):
            log(flux_instance, "of this test")
            assert False
        """,
        f"--flux-scope={scope}",
    )
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*flux: log of rank 0 (flux_instance)*", "*logger.err[[]0]: of this test*"])
    assert "not of this test" not in result.stdout.str()


def test_instances_of_unrelated_fixtures_are_not_reported(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module")
        def busy(flux_instance_factory):
            flux = flux_instance_factory()
            flux.submit(["sleep", "1000"])
            return flux

        def test_busy(busy): assert 0
        def test_factory(flux_instance_factory): assert flux_instance_factory() is None
        """
    )
    result.assert_outcomes(failed=2)
    busy, other = result.stdout.str().split("___ test_factory ___")
    assert "flux: active job" in busy
    assert "flux: broker" in other
    assert "flux: active job" not in other


@pytest.mark.slow
def test_a_flood_of_log_lines(run: Run) -> None:
    source = """
        def test(flux_instance):
            flux_instance.run("yes the same | head -30000 | flux logger; flux logger the last", check=True)
            assert False
        """
    result = run(source, "-v")
    result.stdout.fnmatch_lines(
        ["[[]... 2???? lines; --flux-keep=failed keeps them[]]", "*: the same", "*: the last"]
    )
    assert len(result.outlines) < 10_000


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_the_first_test_of_an_instance_has_the_log_of_its_start(run: Run, scope: str) -> None:
    result = run(
        "def test(flux_instance): assert not flux_instance.run('flux logger hello')\n", f"--flux-scope={scope}"
    )
    result.stdout.fnmatch_lines(["*flux: log of rank 0 (flux_instance)*", "(normal boot)", "*short test summary*"])


@pytest.mark.slow
def test_a_report_begins_with_the_findings_and_omits_a_normal_boot(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(3)
        def test(flux_instance):
            print("output of the test")
            flux_instance.run("flux logger --severity=err of the test", check=True)
            flux_instance.submit("echo no such file; exit 3").wait()
            assert False
        """
    )
    lines = result.outlines[result.outlines.index("test_it.py:8: AssertionError") + 1 :]
    assert [re.sub(r"-{3,}|ƒ\w+|; ran from \S+ to [\w.]+", "", line).strip() for line in lines[:18]] == [
        "flux: observed",
        "[job-failed] job  (sh) failed with exit code 3",
        "flux: submitted (flux_instance)",
        "job  FAILED: `/bin/sh -c 'echo no such file; exit 3'`; 1 task, 1 core; stdout ends with `no such file`",
        "flux: job  (flux_instance)",
        "sh: failed, exit code 3",
        "command: /bin/sh -c 'echo no such file; exit 3'",
        "stdout:",
        "no such file",
        "Captured stdout call",
        "output of the test",
        "flux: broker (flux_instance)",
        "embedded",
        "flux: log of rank 0 (flux_instance)",
        "(normal boot)",
        "<3>logger.err[0]: of the test",
        "=================== flux: observed in failed or stuck tests ====================",
        "[job-failed] test_it.py::test",
    ]


@pytest.mark.slow
def test_failed_jobs_and_their_output(run: Run) -> None:
    result = run(
        """
        def test(flux_instance):
            job = flux_instance.submit(["sh", "-c", "echo to stdout; echo to stderr >&2; exit 3"])
            assert job.result().success
        """
    )
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(
        ["*flux: job ƒ* (flux_instance)*", "sh: failed, exit code 3", "to stdout", "to stderr"]
    )


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "module", "session"])
def test_failed_jobs_of_a_teardown(run: Run, scope: str) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture
        def used(flux_instance):
            yield
            flux_instance.submit("echo from the function; exit 3").result().check()

        @pytest.fixture(scope="module")
        def cluster(flux_instance_factory):
            flux = flux_instance_factory(size=2)
            yield
            flux.submit("echo from the module; exit 4").result().check()

        def test_function(used): pass
        def test_before(cluster): pass
        def test_module(): pass
        """,
        f"--flux-scope={scope}",
    )
    result.assert_outcomes(passed=3, errors=2)
    result.stdout.fnmatch_lines(
        [
            "_* teardown *test_function*",
            "*flux: job ƒ* (flux_instance)*",
            "from the function",
            "_* teardown *test_module*",
            "*flux: job ƒ* (flux_instance_factory)*",
            "from the module",
            "*flux: broker (flux_instance_factory)*",
        ]
    )


@pytest.mark.slow
def test_failed_jobs_of_the_last_teardown_of_a_module(run: Run) -> None:
    """The report shows a job that failed in a teardown, although the module's fixtures are torn down before it."""
    source = """
        import pytest

        @pytest.fixture(scope="module")
        def prepared(flux_instance): flux_instance.kvs.put("a", "1")

        @pytest.fixture
        def used(prepared, flux_instance):
            yield
            flux_instance.submit("echo why; exit 3").result().check()

        def test(used): pass
        """
    result = run(source, "--flux-scope=session")
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*flux: job ƒ* (flux_instance)*", "why"])


@pytest.mark.slow
def test_failed_jobs_of_an_instance_with_a_clock(run: Run) -> None:
    """On a virtual clock, which starts in 2000, a test's report shows its failed job but not earlier ones."""
    result = run(
        """
        import pytest
        from pytest_flux import flux_instance

        shared = flux_instance(clock="manual", scope="module", name="shared")

        def test_first(shared):
            shared.submit_mock("1h", status=3)
            shared.clock.advance("2h")

        def test_second(shared):
            job = shared.submit_mock("1h", status=7)
            shared.clock.advance("2h")
            assert job.result().success
        """
    )
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*flux: job ƒ* (shared)*"])
    assert result.stdout.str().count("flux: job ƒ") == 1


@pytest.mark.slow
def test_pmi_trace_if_asked(run: Run) -> None:
    source = "def test(flux_instance): assert False\n"
    assert "flux: PMI" not in run(source).stdout.str()
    result = run(source, "--flux-pmi-trace")
    result.stdout.fnmatch_lines(["*flux: PMI (flux_instance)*", "*cmd=init*"])


@pytest.mark.slow
@pytest.mark.parametrize(("keep", "kept"), [("failed", ["fails"]), ("all", ["fails", "passes"])])
def test_directories_are_kept_and_named(run: Run, pytester: pytest.Pytester, keep: str, kept: list[str]) -> None:
    result = run(
        """
        import os, pytest

        @pytest.fixture(autouse=True)
        def note(request, flux_instance):
            open(request.node.name, "w").write(flux_instance.rundir)

        def test_fails(flux_instance):
            flux_instance.kvs.put("a", "1")
            assert False

        def test_passes(flux_instance): pass
        """,
        f"--flux-keep={keep}",
    )
    result.assert_outcomes(passed=1, failed=1)
    for name in ("fails", "passes"):
        rundir = (pytester.path / f"test_{name}").read_text()
        assert Path(rundir).exists() is (name in kept)
        if name in kept:
            assert "quorum->run" in (Path(rundir) / "log").read_text()
            assert (Path(rundir) / "state" / "content.sqlite").exists()
            assert not list(Path(rundir).glob("local-*"))
            shutil.rmtree(rundir)
    result.stdout.fnmatch_lines(["*flux: kept (flux_instance)*", (pytester.path / "test_fails").read_text()])
    if keep == "all":
        passes = f"test_it.py::test_passes: flux_instance: {(pytester.path / 'test_passes').read_text()}"
        result.stdout.fnmatch_lines(["*= flux: kept =*", passes])


@pytest.mark.slow
def test_a_kept_directory_of_several_tests_is_named_once(run: Run) -> None:
    source = "def test_one(flux_instance): pass\ndef test_two(flux_instance): pass\n"
    result = run(source, "--flux-keep=all", "--flux-scope=module")
    kept = [line.split(": ") for line in result.outlines if line.startswith("test_it.py::")]
    shutil.rmtree(kept[0][-1])
    assert [test for test, _, _ in kept] == ["test_it.py::test_one"]


@pytest.mark.slow
def test_state_and_log_are_kept_beside_a_run_directory_of_the_user(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory(prefix="k-") as directory:
        monkeypatch.setenv("TMPDIR", directory)
        result = run(
            """
            import pytest

            @pytest.mark.flux(rundir="own")
            def test_fails(flux_instance): assert False

            @pytest.mark.flux(rundir="other")
            def test_passes(flux_instance): pass
            """,
            "--flux-keep=failed",
        )
        result.assert_outcomes(passed=1, failed=1)
        (kept,) = Path(directory).glob("flux-*")
        result.stdout.fnmatch_lines(["*flux: kept (flux_instance)*", str(kept)])
        assert "quorum->run" in (kept / "log").read_text()
        assert (kept / "state" / "content.sqlite").exists()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["--flux-scope=session", "--flux-prestart=3"])
def test_only_directories_of_failures_are_kept(run: Run, monkeypatch: pytest.MonkeyPatch, how: str) -> None:
    source = """
        import pytest

        def test_kills(flux_instance): flux_instance.brokers[0].kill()
        def test_next(flux_instance): pass

        @pytest.mark.flux(attrs={"broker.rc3_path": "exit 7"})
        def test_stop(flux_instance): pass

        @pytest.mark.flux(attrs={"broker.rc1_path": "exit 7"})
        def test_start(flux_instance): pass

        def test_without(): pass

        @pytest.mark.skip
        @pytest.mark.flux(size=2)
        def test_skipped(flux_instance): pass
        """
    with tempfile.TemporaryDirectory(prefix="k-") as directory:
        monkeypatch.setenv("TMPDIR", directory)
        result = run(source, "--flux-keep=failed", how)
        result.assert_outcomes(passed=4, skipped=1, errors=2)
        named = re.findall(r"--- kept ---\nE? *(\S+)", result.stdout.str())
        assert sorted(named) == sorted(glob.glob(f"{directory}/flux-*"))
        assert len(named) == 2


@pytest.mark.slow
@pytest.mark.parametrize("workers", [[], ["-n1"]], ids=["alone", "xdist"])
def test_the_summary_on_ci_has_first_lines(run: Run, monkeypatch: pytest.MonkeyPatch, workers: list[str]) -> None:
    monkeypatch.setenv("CI", "true")
    source = """
        import pytest

        @pytest.mark.flux(attrs={"broker.rc3_path": "exit 7"})
        def test_stop(flux_instance): pass

        @pytest.mark.flux(attrs={"broker.rc1_path": "exit 7"})
        def test_start(flux_instance): pass
        """
    result = run(source, *workers)
    result.assert_outcomes(passed=1, errors=2)
    assert result.stdout.str().count("rc1.0: exit 7 Exited") == result.stdout.str().count("rc3.0: exit 7 Exited") == 1
    summary = result.stdout.str().partition("short test summary info")[2].splitlines()[1:-1]
    assert "--full-trace" not in result.stdout.str()
    start, stop = sorted(summary)
    assert start.endswith(
        "test_start - pytest_flux.InstanceError: instance of 1 broker: the instance exited with code 7 during startup"
    )
    assert stop.endswith("test_stop - InstanceError: instance of 1 broker ended: rank 0 with exit code 7")


@pytest.mark.slow
def test_a_directory_to_keep_that_a_test_has_removed(run: Run) -> None:
    result = run(
        """
        import shutil

        def test_removes(flux_instance): shutil.rmtree(flux_instance.rundir)
        def test_next(flux_instance): shutil.rmtree(flux_instance.rundir)
        """,
        "--flux-keep=all",
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_facts_for_junit(run: Run, pytester: pytest.Pytester) -> None:
    run("import pytest\n@pytest.mark.flux(size=2)\ndef test(flux_instance): pass\n", "--junit-xml=out.xml")
    tree = ElementTree.parse(pytester.path / "out.xml")
    properties = {element.get("name"): element.get("value") for element in tree.iter("property")}
    assert "size 2, local://" in str(properties["flux: flux_instance"])


@pytest.mark.slow
def test_facts_are_there_once_with_subtests(run: Run, pytester: pytest.Pytester) -> None:
    source = """
        def test(flux_instance, subtests):
            for number in range(3):
                with subtests.test(number=number): assert number != 1
        """
    run(source, "--junit-xml=out.xml")
    (element,) = ElementTree.parse(pytester.path / "out.xml").iter("property")
    assert element.get("name") == "flux: flux_instance"


@pytest.mark.slow
def test_junit_has_each_failure_with_its_own_jobs(run: Run, pytester: pytest.Pytester) -> None:
    source = """
        import pytest

        @pytest.fixture
        def used(flux_instance):
            yield
            flux_instance.submit("echo the teardown; exit 3").result().check()

        def test(used, flux_instance): flux_instance.submit("echo the test; exit 4").result().check()
        """
    run(source, "--junit-xml=out.xml").assert_outcomes(failed=1, errors=1)
    cases = ElementTree.parse(pytester.path / "out.xml").iter("testcase")
    told = ["".join(element.text or "" for element in case.iter("system-out")) for case in cases]
    assert ["the teardown" in text for text in told] == [False, True]
    assert "the test" in told[0]


@pytest.mark.slow
def test_header_names_the_engine(run: Run) -> None:
    result = run("def test(): pass\n")
    result.stdout.fnmatch_lines(["flux: embedded broker"])
    result = run("def test(): pass\n", "-v")
    result.stdout.fnmatch_lines(["flux: embedded broker, *embedded/libexec/flux-broker"])


@pytest.mark.system_flux
def test_header_names_a_real_engine(run: Run, system_flux: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{system_flux.rpartition('/')[0]}:/usr/bin:/bin")
        result = run("def test(): pass\n", "--flux-broker=system", "-v")
    result.stdout.fnmatch_lines(["flux: flux-core [0-9]*.[0-9]*.[0-9]*, */flux-broker"])


@pytest.mark.slow
def test_skips_are_loud_and_can_be_failures(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    source = "import pytest\n@pytest.mark.flux(broker='system')\ndef test(flux_instance): pass\n"
    result = run(source, "-rs")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["SKIPPED * no real Flux: Could not locate broker in *"])
    result = run(source, "--flux-require=system")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*no real Flux: Could not locate broker in *(--flux-require=system)"])
    result.stdout.no_fnmatch_line("During handling*")


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_errors_of_a_background_stop_are_the_tests_own(run: Run, scope: str) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(attrs={"broker.rc3_path": "echo cannot clean up; exit 7"})
        def test_culprit(flux_instance): pass

        def test_innocent(flux_instance): pass
        """,
        f"--flux-scope={scope}",
    )
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["_* teardown *test_culprit*", "*ended: rank 0 with exit code*"])
    result.stdout.fnmatch_lines(["*cannot clean up*"])
    assert result.ret == pytest.ExitCode.TESTS_FAILED


@pytest.mark.slow
@pytest.mark.parametrize(("scope", "leaks"), [("function", 0), ("module", 1)])
def test_tests_that_a_plugin_repeats(run: Run, pytester: pytest.Pytester, scope: str, leaks: int) -> None:
    pytester.makeconftest(
        """
        import pytest
        from _pytest.runner import runtestprotocol

        @pytest.hookimpl(tryfirst=True)
        def pytest_runtest_protocol(item, nextitem):
            for _ in range(3):
                runtestprotocol(item, nextitem=nextitem)
            return True
        """
    )
    result = run(
        """
        count = iter(range(3))

        def test_leak(flux_instance):
            if next(count) == 0:
                flux_instance.kvs.put("left", "1")
        """,
        f"--flux-scope={scope}",
        "--flux-dump=failed",
    )
    result.assert_outcomes(passed=3)
    assert result.outlines.count("test_it.py::test_leak: flux_instance: KVS key left") == leaks


@pytest.mark.slow
def test_the_path_of_the_embedded_broker_is_shown_where_it_may_matter(run):
    source = """
        import pytest

        def test_running(flux_instance): assert False

        @pytest.mark.flux(attrs={"broker.rc1_path": "false"})
        def test_unstarted(flux_instance): pass
    """
    path = f"embedded ({EMBEDDED_BROKER})"
    assert [run(source, *options).outlines.count(path) for options in ([], ["-v"])] == [1, 2]

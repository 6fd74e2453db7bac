"""``pytest --flux-bad-days``: whole tests on days with faults."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from pytest_flux import faults
from tests.plugin.conftest import Run

pytest.importorskip("hypothesis")
pytest.importorskip("time_machine")


@pytest.fixture(autouse=True)
def storage(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hypothesis reads all modules for interesting numbers. Share what it has found with the other tests."""
    monkeypatch.setenv("HYPOTHESIS_STORAGE_DIRECTORY", str(Path(__file__).parents[4] / ".hypothesis"))


TOOL = """
    import time

    import pytest
    from pytest_flux.faults import drain, kill, stop_queue

    def run_all(flux, *, attempts):
        jobs = [flux.submit_mock("10m") for _ in range(2)]
        for _ in range(attempts):
            time.sleep(60)
            if all(job.state == "INACTIVE" for job in jobs):
                return jobs
        raise RuntimeError("the jobs take too long")
"""


@pytest.mark.slow
def test_the_smallest_day_is_shown(run: Run) -> None:
    result = run(
        TOOL
        + """
    def test_impatient(flux_instance):
        assert run_all(flux_instance, attempts=40)

    def test_patient(flux_instance):
        assert run_all(flux_instance, attempts=4000)

    def test_without_an_instance():
        pass
    """,
        "--flux-bad-days=5",
    )
    result.assert_outcomes(passed=2, failed=1)
    found = re.search(r"^bad_day\(.*\)$", result.stdout.str(), re.MULTILINE)
    assert found is not None
    day = eval(found[0], vars(faults))
    assert len(day.faults) == 1
    assert day.settings == {"size": 1}
    result.stdout.fnmatch_lines(
        [
            "E *RuntimeError: the jobs take too long",
            "*flux: bad day*",
            "bad_day(*, size=1)",
            "*flux: faults (flux_instance)*",
            "* begins",
            "tests that survived: 1, on 5 days with faults",
        ]
    )


@pytest.mark.slow
def test_the_test_chooses_its_faults(run: Run) -> None:
    result = run(
        TOOL
        + """
    runs = []

    @pytest.mark.flux_faults(kinds=[kill])
    def test_kind(flux_instance):
        assert all(job.returncode == 0 for job in run_all(flux_instance, attempts=4000))

    @pytest.mark.flux_faults()
    def test_none(flux_instance):
        runs.append(1)
        assert len(runs) == 1

    @pytest.mark.flux_faults(kinds=[kill])
    def test_missed(flux_instance):
        pass
    """,
        "--flux-bad-days=2",
    )
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["bad_day(kill(*size=1)", "test_it.py::test_missed: no fault could hit this test"])


@pytest.mark.slow
def test_fixture_scopes_across_bad_days(run: Run) -> None:
    """Function fixtures are set up again for each bad day, module fixtures only once.

    Threads that a fixture starts follow the virtual clock.
    """
    result = run(
        """
        import threading, time
        import pytest, pytest_flux

        two = pytest_flux.flux_instance(size=2, scope="module")
        counts = {"module": 0, "function": 0}

        @pytest.fixture(scope="module")
        def wide():
            counts["module"] += 1

        @pytest.fixture
        def done(two):
            counts["function"] += 1
            assert two.size == 2
            job, event = two.submit_mock("1h"), threading.Event()

            def watch():
                while job.state != "INACTIVE":
                    time.sleep(600)
                event.set()

            thread = threading.Thread(target=watch)
            thread.start()
            yield event
            thread.join()

        def test_thread(wide, done):
            print("waits")
            assert done.wait()

        def test_counts(wide):
            # Without faults, on three days, and for the reports.
            assert counts == {"module": 1, "function": 5}
        """,
        "--flux-bad-days=3",
        "-rP",
    )
    result.assert_outcomes(passed=2)
    assert result.stdout.str().count("waits\n") == 1


@pytest.mark.slow
@pytest.mark.heavy
def test_failures_without_a_reason_in_the_day(run: Run) -> None:
    result = run(
        """
        runs = []

        def test_without_faults(flux_instance):
            runs.append(1)
            raise ValueError(f"run {len(runs)}")

        def test_only_once(flux_instance):
            runs.append(2)
            assert runs.count(2) != 3
        """,
        "--flux-bad-days=3",
    )
    result.assert_outcomes(failed=2)
    result.stdout.fnmatch_lines(
        [
            "E *ValueError: run 1",
            "The test fails without a fault.*",
            "bad_day(*)",
            "The test fails only intermittently on this day.",
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "text"),
    [
        (["--flux-bad-days=3", "--flux-broker=system"], "*--flux-broker=system: a real Flux has no virtual clock*"),
        (["--flux-bad-days=3", "--flux-keep-alive"], "*--flux-keep-alive: each test needs its own instances*"),
        (
            ["--flux-bad-days=3", "--flux-faults=drian"],
            "*--flux-faults, flux_faults: 'drian': did you mean 'drain'*",
        ),
        (["--flux-faults=drain"], "*--flux-faults requires --flux-bad-days=N*"),
    ],
)
def test_wrong_options(run: Run, options: list[str], text: str) -> None:
    result = run("", *options)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines([text])


def test_without_hypothesis(pytester: pytest.Pytester, run: Run) -> None:
    pytester.makeconftest("import sys; sys.modules['hypothesis'] = None")
    result = run("", "--flux-bad-days=3")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["*--flux-bad-days: *pip install 'pytest-flux?faults?'*"])


@pytest.mark.slow
def test_each_run_has_the_whole_time_limit(run: Run) -> None:
    pytest.importorskip("pytest_timeout")
    result = run(
        """
        import time
        from _pytest.timing import sleep

        def test_slow(flux_instance):
            sleep(0.5)
        """,
        *("--flux-bad-days=5", "-p", "pytest_timeout", "--timeout=2"),
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_workers_draw_the_same_days(run: Run) -> None:
    pytest.importorskip("xdist")
    source = (
        TOOL
        + """
    @pytest.mark.parametrize("number", range(3))
    def test_impatient(flux_instance, number):
        assert run_all(flux_instance, attempts=40)
    """
    )
    outputs = [run(source, "--flux-bad-days=3", *more).stdout.str() for more in ([], ["-n2"])]
    days = [re.findall("^bad_day.*", output, re.MULTILINE) for output in outputs]
    assert len(days[0]) == 3
    assert sorted(days[0]) == sorted(days[1])


@pytest.mark.slow
def test_a_time_limit_is_for_one_test(run: Run) -> None:
    pytest.importorskip("pytest_timeout")
    result = run(
        """
        import os
        import subprocess

        import pytest

        @pytest.mark.timeout(1)
        def test_quick(flux_instance):
            pass

        def test_slow(flux_instance):
            if not os.path.exists("was_slow"):
                open("was_slow", "w").close()
                subprocess.run(["sleep", "1.1"], check=True)
        """,
        *("--flux-bad-days=1", "-p", "pytest_timeout"),
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_each_run_starts_afresh(run: Run) -> None:
    result = run(
        '''
        """
        >>> getfixture("flux_instance").submit_mock(RUNTIME).wait().status
        'COMPLETED'
        """
        import warnings

        RUNTIME = "1m"

        class TestTool:
            job = None

            def test_submit(self, flux_instance, record_property):
                assert self.job is None
                self.job = flux_instance.submit_mock(RUNTIME)
                warnings.warn("only once")
        ''',
        *("--flux-bad-days=2", "--doctest-modules", "-Wdefault"),
    )
    result.assert_outcomes(passed=2, warnings=1)
    result.stdout.fnmatch_lines(["tests that survived: 2, *"])


@pytest.mark.slow
def test_subtests(run: Run) -> None:
    result = run(
        """
        import unittest
        import pytest

        class Jobs(unittest.TestCase):
            @pytest.fixture(autouse=True)
            def _instance(self, flux_instance):
                self.flux = flux_instance

            def test_job(self):
                with self.subTest("job"):
                    self.assertEqual(self.flux.submit_mock("10m").wait(), 0)

        def test_fixture(flux_instance, subtests):
            with subtests.test("job"):
                assert flux_instance.submit_mock("10m").wait()
        """,
        *("--flux-bad-days=5", "--flux-faults=kill", "-rf"),
    )
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert sum(line.startswith("SUBFAILED") for line in result.outlines) == 2
    result.stdout.fnmatch_lines(["*contains 1 failed subtest"])
    assert "survived" not in result.stdout.str()


@pytest.mark.slow
def test_flaky_tests_get_their_reruns_on_each_day(run: Run) -> None:
    pytest.importorskip("pytest_rerunfailures")
    result = run(
        """
        import itertools
        import pytest

        count = itertools.count()

        @pytest.mark.flaky(reruns=1)
        def test_flaky(flux_instance):
            flux_instance.submit_mock("10m").wait()
            assert next(count) % 2

        @pytest.mark.flaky(reruns=1)
        def test_fragile(flux_instance):
            assert flux_instance.submit_mock("10m").wait()
        """,
        *("--flux-bad-days=2", "--flux-faults=kill", "-p", "pytest_rerunfailures"),
    )
    assert result.parseoutcomes() == {"failed": 1, "passed": 1, "rerun": 2}
    result.stdout.fnmatch_lines(["*_ test_fragile _*", "bad_day(kill(*"])


def test_a_restarted_instance_is_followed_again(run: Run) -> None:
    result = run(
        """
        import time

        def test_restart(flux_instance):
            flux_instance.stop()
            with flux_instance:
                assert time.time() == flux_instance.clock.now().timestamp()
                assert flux_instance.submit_mock("10m").wait()
            assert time.localtime().tm_year > 2001
        """,
        "--flux-bad-days=1",
    )
    result.assert_outcomes(passed=1)

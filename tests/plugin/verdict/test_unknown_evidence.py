"""A filter says when it lacks its evidence, and raises no false alarm."""

import pytest

from tests.findings.support import avoids, produces

pytestmark = pytest.mark.slow


def notices_of(result, test):
    return [line for line in result.outlines if line.startswith(f"test_it.py::{test}: ")]


def test_only_a_filter_that_needs_the_instance_fails_its_test(run):
    result = run("""
        import pytest
        pytestmark = pytest.mark.flux(findings=["error", "error:job-failed"])

        def test_suspended(flux_instance, request):
            flux_instance.brokers[0].stop()
            request.addfinalizer(flux_instance.brokers[0].cont)

        @pytest.mark.flux(size=2, personality="system")
        def test_restarted_leader(flux_instance):
            flux_instance.submit(["false"]).wait()
            # The instance would end once both brokers have exited.
            flux_instance.brokers[1].stop()
            flux_instance.kill(rank=0)
            flux_instance.brokers[0].start()
            flux_instance.kill(rank=1)

        @pytest.mark.flux(findings=["default:job-failed", "error:exception-logged"])
        def test_other_filter(flux_instance):
            flux_instance.kill()

        @pytest.mark.flux(personality="kvs")
        def test_no_jobs(flux_instance):
            pass
    """)
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.fnmatch_lines_random(
        ["*test_suspended: error:job-failed *", "*leader: error:job-failed *restarted*"]
    )
    assert notices_of(result, "test_other_filter") + notices_of(result, "test_no_jobs") == []


def test_rank_0_exits_during_the_last_check_of_a_condition(run, engine):
    """The exit of rank 0 leaves a condition unexamined. One that is false or raises otherwise is broken.

    This can happen after ``flux shutdown``, which returns shortly before the broker exits.
    """
    source = """
        import threading, pytest

        def in_last_check(flux, condition):
            thread = threading.current_thread()
            flux.faults.always(lambda _: threading.current_thread() is not thread or condition())

        def shut_down(flux):
            flux.run("flux shutdown", check=True)
            flux.brokers[0].wait()

        def test_interrupted(flux_instance):
            def has_size():
                shut_down(flux_instance)
                return flux_instance.getattr("size")
            in_last_check(flux_instance, has_size)

        def test_false(flux_instance):
            def is_fine():
                shut_down(flux_instance)
                return False
            in_last_check(flux_instance, is_fine)

        def test_missing_file(flux_instance):
            def has_result():
                shut_down(flux_instance)
                return open("absent")
            in_last_check(flux_instance, has_result)

        def test_other_connection(flux_instance):
            def has_database():
                raise ConnectionRefusedError("no database")
            in_last_check(flux_instance, has_database)
    """
    result = run(source, f"--flux-broker={engine}")
    result.assert_outcomes(failed=4)
    result.stdout.fnmatch_lines_random(
        [
            "*::test_interrupted: the conditions of faults.always() could not be checked once more, *",
            "E *Broken: <lambda> is false",
            "E *ConnectionRefusedError: no database",
        ]
    )


@produces("rejections-not-recorded")
@avoids("rejections-not-recorded")
def test_a_job_with_unknown_steps_hides_nothing(run, engine):
    source = """
        import pytest, pytest_flux

        def batch(flux, script):
            flux.run(["flux", "batch", "-n1", "--env=-*", "--env=PATH", "--wrap", script], check=True)
            return flux.wait_all()[0]

        def test_failure(flux_instance):
            with pytest.raises(pytest_flux.JobFailed, match="exit code 3"):
                batch(flux_instance, "exit 3").check()

        @pytest.mark.flux(findings="error:step-failed")
        def test_success(flux_instance):
            batch(flux_instance, "true")
    """
    filters = ("--flux-findings=error:job-failed", "--flux-findings=error:rejected-submission")
    result = run(source, f"--flux-broker={engine}", "--flux-scope=module", *filters)
    result.assert_outcomes(passed=int(engine == "embedded"), failed=1 + (engine == "system"))
    result.stdout.fnmatch_lines(["[[]job-failed] is an error*"])
    notices = notices_of(result, "test_success")
    assert ["error:step-failed could not" in line for line in notices] == ([True] if engine == "system" else [])
    assert len(notices_of(result, "test_failure")) == (engine == "system")


def test_correct_tests_raise_no_alarm(run):
    source = """
        import pytest
        from pytest_flux.faults import bad_day, kill
        pytestmark = pytest.mark.flux(clock="manual")

        @pytest.mark.flux_faults(kill(job=1))
        def test_skip(flux_instance):
            pytest.skip("optional")

        def test_skip_on_a_day():
            with bad_day(kill(job=1), size=1).instance():
                pytest.skip("optional")

        def test_mock(flux_instance):
            flux_instance.program("solver")
            flux_instance.run("flux submit --mock=1s sh -c 'solver input'", check=True)
            flux_instance.wait_all()

        def test_no_retry(flux_instance):
            flux_instance.run("flux submit true; flux submit --queue=absent true")

        def test_retry(flux_instance):
            flux_instance.run("flux submit --queue=absent true; flux submit true")
    """
    result = run(source, "--flux-findings=error", "--flux-findings=error:retried")
    result.assert_outcomes(passed=2, skipped=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_retry _*"])


def test_steps_answer_for_their_own_jobs_and_faults(run):
    pytest.importorskip("pytest_rerunfailures")
    source = """
        import pytest, pytest_flux
        from pytest_flux.faults import kill
        flux = pytest_flux.flux_instance(scope="module", restore=False)

        @pytest.mark.flux(findings="default:job-failed")
        def test_exempted(flux):
            flux.run("flux run false")

        @pytest.mark.flux_faults(kill(job="earlier"))
        def test_submit(flux, request):
            job = flux.submit(["false"], urgency=0)
            request.addfinalizer(lambda: (flux.run(f"flux job urgency {job.id} 16"), job.wait()))

        @pytest.mark.flaky(reruns=1)
        def test_next(flux):
            pass

        @pytest.mark.flux_faults(kill(job="skipped"))
        def test_skip(flux):
            pytest.skip("optional")
    """
    result = run(source, "--flux-findings=error:job-failed", "-p", "rerunfailures")
    assert result.parseoutcomes() == {"passed": 2, "failed": 1, "skipped": 1, "rerun": 1, "errors": 1}
    result.stdout.fnmatch_lines(["*_ test_next _*", '*job="earlier"* never happened*'])
    result.stdout.no_fnmatch_line('*job="skipped"*')


@pytest.mark.parametrize(("marker", "notices"), [("ignore:job-failed", 0), ("ignore:retried", 1), ("error", 1)])
def test_a_marker_exempts_a_test_only_from_its_own_codes(run, marker, notices):
    result = run(f"""
        import pytest, pytest_flux
        flux = pytest_flux.flux_instance(scope="module", restore=False)

        @pytest.mark.flux(findings={marker!r})
        def test_earlier(flux):
            flux.submit(["false"]).wait()

        @pytest.mark.flux(findings="error:job-failed")
        def test_filtered(flux):
            pass
    """)
    result.assert_outcomes(passed=2)
    assert len(notices_of(result, "test_filtered")) == notices


def test_nothing_is_lost_between_the_tests_of_a_started_instance(run):
    pytest.importorskip("pytest_rerunfailures")
    source = """
        import threading
        import pytest, pytest_flux

        @pytest.fixture(scope="module")
        def flux():
            with pytest_flux.start(broker="embedded") as flux:
                yield flux

        def test_unfiltered(flux):
            flux.submit(["false"]).wait()

        @pytest.mark.flux(findings="error:job-failed")
        @pytest.mark.parametrize("turn", [1, 2])
        def test_filtered(flux, turn):
            pass

        def test_skip(flux):
            called = threading.Event()
            flux.faults.always(lambda _: called.set())
            called.wait()
            pytest.skip("optional")

        @pytest.mark.flaky(reruns=1)
        def test_still_broken(flux):
            pass

        def test_last(flux):
            pass
    """
    result = run(source, "-p", "rerunfailures")
    # The broken condition is also an error of the test that has skipped itself.
    assert result.parseoutcomes() == {"passed": 4, "failed": 1, "skipped": 1, "rerun": 1, "errors": 1}
    assert [len(notices_of(result, f"test_filtered[{turn}]")) for turn in (1, 2)] == [1, 0]


def test_bad_days_say_that_they_skip_the_filters(run):
    source = "def test_it(flux_instance): flux_instance.submit_mock('1h').wait()"
    result = run(source, "--flux-bad-days=1", "--flux-findings=error:job-failed")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["*::test_it: error:job-failed could not be checked: --flux-bad-days *"])


@produces("fixture-job-failed")
@avoids("fixture-job-failed")
def test_failed_jobs_of_a_wide_fixture_are_named_once(run):
    source = """
        import pytest, pytest_flux

        @pytest.fixture(scope="module")
        def failed(flux_instance):
            flux_instance.submit(["false"]).wait()

        @pytest.fixture(scope="module")
        def canceled(flux_instance):
            flux_instance.submit(["true"], urgency=0).cancel()

        @pytest.fixture(scope="module")
        def stopped():
            with pytest_flux.start(broker="embedded") as flux:
                flux.submit(["false"]).wait()

        @pytest.mark.flux(findings="default:job-failed")
        def test_exempted(failed): pass
        def test_other(canceled): pass
        def test_first(failed): pass
        def test_second(failed): pass
        def test_stopped(stopped): pass
    """
    result = run(source, "--flux-findings=error:job-failed", "--flux-scope=module")
    result.assert_outcomes(passed=5)
    tests = ("exempted", "other", "first", "second", "stopped")
    assert [len(notices_of(result, f"test_{name}")) for name in tests] == [0, 0, 1, 0, 1]


def test_reports_have_the_jobs_of_every_instance(run):
    result = run("""
        import gc, weakref
        import pytest, pytest_flux
        first, second = pytest_flux.flux_instance(clock="manual"), pytest_flux.flux_instance(clock="manual")

        def test_block(flux_instance):
            with flux_instance(size=2) as flux:
                assert flux.submit("echo no input >&2; exit 1").wait().status == "COMPLETED"

        def test_same_id(first, second):
            second.rpc("job-ingest.generator", {"id": 0})
            assert first.submit(["false"]).wait().id != second.submit(["false"]).wait().id

        class Expected(Exception):
            def __init__(self):
                Expected.alive = weakref.ref(self)

        def test_expected_error_is_released(flux_instance):
            with pytest.raises(Expected), flux_instance:
                raise Expected
            gc.collect()
            assert Expected.alive() is None
    """)
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(["[[]job-failed] * after printing `no input`", "*flux: submitted (flux_instance())*"])
    result.stdout.fnmatch_lines_random(["[[]job-failed] first: *", "[[]job-failed] second: *"])


@pytest.mark.parametrize("method", ["signal", "thread"])
def test_the_time_limit_pauses_during_the_examination(run, method):
    source = """
        import signal, threading
        from pytest_flux.plugin.features.causes import stand_ins

        def is_timed():
            has_thread = any(each.name.startswith("pytest_timeout") for each in threading.enumerate())
            return has_thread or signal.getitimer(signal.ITIMER_REAL)[0] > 0

        def test_it(flux_instance, monkeypatch):
            seen = []
            monkeypatch.setattr(stand_ins, "find_bypassed", lambda _: seen.append(is_timed()) or ())
            flux_instance.program("solver")
            flux_instance.stop()
            flux_instance.start()
            thread = threading.Thread(target=flux_instance.stop)
            thread.start()
            thread.join()
            assert seen == [False, True]

        def test_mocked_threads(flux_instance, monkeypatch):
            flux_instance.program("solver")
            monkeypatch.setattr(threading, "Timer", None)
    """
    run(source, "-p", "timeout", "--timeout=300", f"--timeout-method={method}").assert_outcomes(passed=2)

"""The jobs of a dump or statedir are in ``jobs``, but no test is responsible for them."""

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


def test_the_jobs_of_a_dump_are_listed(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.submit(["false"])
        flux.run("flux batch -n1 --wrap flux run true", cwd=tmp_path, check=True)
        ids = [job.id for job in flux.wait_all()]
        assert [job.is_saved for job in flux.jobs] == [False, False]
        flux.dump(tmp_path / "dump.tar")
    with pytest_flux.start(broker=engine, recovery=tmp_path / "dump.tar") as flux:
        assert [(job.id, job.status) for job in flux.wait_all()] == [(ids[0], "FAILED"), (ids[1], "COMPLETED")]
        assert flux.jobs[1].jobs[0].is_saved
        new = flux.submit(["true"])
        assert [(job.id, job.is_saved) for job in flux.jobs] == [(ids[0], True), (ids[1], True), (new.id, False)]


def test_saved_jobs_are_awaited_and_canceled(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path / "state") as flux:
        flux.stop_queue()
        flux.submit("sleep 0.5; touch done", cwd=tmp_path)
    with pytest_flux.start(broker=engine, statedir=tmp_path / "state") as flux:
        flux.start_queue()
        flux.wait_all()
        assert (tmp_path / "done").exists()
        flux.submit(["true"], urgency=0)
        flux.stop()
        flux.start()
        flux.cancel_all()
        assert [(job.status, job.is_saved) for job in flux.jobs] == [("COMPLETED", True), ("CANCELED", True)]


@pytest.mark.parametrize("clock", [None, "manual"])
def test_a_job_that_was_saved_in_the_virtual_future(tmp_path, clock):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.clock.advance("1d")
        flux.submit(["true"]).wait()
        flux.dump(tmp_path / "dump.tar")
    with pytest_flux.start(broker="embedded", clock=clock, attrs={"content.restore": f"{tmp_path}/dump.tar"}) as flux:
        flux.submit(["true"])
        assert [job.is_saved for job in flux.wait_all()] == [True, False]


@pytest.fixture
def dump(tmp_path):
    """A failed job and a held one."""
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["false"], name="yesterday").wait()
        flux.submit(["true"], name="yesterday", urgency=0)
        flux.dump(tmp_path / "dump.tar")
    return tmp_path / "dump.tar"


def test_teardown_filters_and_reports_ignore_saved_jobs(pytester, dump):
    pytester.makepyfile(f"""
        import pytest, pytest_flux

        shared = pytest_flux.flux_instance(scope="module", attrs={{"content.restore": {str(dump)!r}}})

        @pytest.mark.parametrize("round", range(2))
        def test_passes(shared, round):
            shared.submit(["true"]).check()
            assert [job.is_saved for job in shared.jobs] == [True, True, False]
            assert shared.jobs[1].state != "INACTIVE"

        def test_fails(shared):
            shared.submit(["false"], name="today").wait()
            assert False
    """)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-findings=error,error:job-failed")
    result.assert_outcomes(passed=2, failed=1)
    assert "today" in result.stdout.str()
    assert "yesterday" not in result.stdout.str()


def test_an_attached_test_leaves_the_earlier_jobs_alone(pytester, dump):
    pytester.makepyfile("""
        def test_it(flux_instance):
            assert flux_instance.wait_all() == []
            job = flux_instance.submit(["true"], urgency=0)
            flux_instance.cancel_all()
            assert (flux_instance.jobs, job.is_saved) == ([job], False)
    """)
    with pytest_flux.start(broker="embedded", attrs={"content.restore": str(dump)}) as flux:
        flux.submit(["true"], urgency=0)
        pytester.runpytest_subprocess(f"--flux-uri={flux.uri}").assert_outcomes(passed=1)
        assert [job.status for job in flux.jobs] == ["FAILED", "SCHED", "SCHED", "CANCELED"]

"""A job has the same verdict for as long as its test or fixture lasts, and the loss of its records is reported."""

from types import SimpleNamespace

import pytest

import pytest_flux
from pytest_flux.instance.history import kept_records
from tests.findings.support import recorded

pytestmark = pytest.mark.slow


def test_only_the_records_of_live_fixtures_are_kept(pytester, run_pytest, engine):
    pytester.makefile(".sh", copy="cp absent.dat in.dat\necho done", good="echo done >&2")
    pytester.makepyfile("""
        import os
        import pytest, pytest_flux
        counts = []

        def batch(flux, words):
            return flux.job(flux.run(f"flux batch -n1 {words}", check=True).stdout.strip())

        def check(jobs):
            for job, problem in jobs.items():
                with pytest.raises(pytest_flux.JobFailed, match=problem):
                    job.check(strict=True)

        @pytest.fixture(scope="class")
        def campaign(flux_instance):
            flux = flux_instance
            jobs = {batch(flux, "--wrap flux run bash copy.sh"): "exit code 1"}
            if flux.settings.broker == "embedded":
                jobs[batch(flux, "--wrap 'flux run --absent true 2>log; true'")] = "rejected"
            flux.wait_all()
            jobs[batch(flux, "--urgency=0 --wrap bash copy.sh")] = "exit code 1"
            yield jobs
            check(jobs)

        class TestCampaign:
            @pytest.mark.parametrize("turn", range(3))
            def test_it(self, flux_instance, campaign, turn):
                flux_instance.run(f"flux job urgency {list(campaign)[-1].id} 16")
                check(campaign)
                flux_instance.submit(["bash", "good.sh"]).check(strict=True)
                counts.append(len(os.listdir(flux_instance.lifecycle.history.spools)))
                assert counts[-1] == counts[0]

        def test_later(flux_instance):
            assert os.listdir(flux_instance.lifecycle.history.spools) == []
    """)
    run_pytest(f"--flux-broker={engine}", "--flux-scope=module").assert_outcomes(passed=4)


def test_a_strict_check_after_a_restart_says_what_it_lacks(tmp_path):
    with pytest_flux.start(broker="embedded", statedir=tmp_path) as flux, recorded() as found:
        job = flux.submit(["true"])
        job.check(strict=True)
        assert found == []
        flux.stop()
        flux.start()
        job.check(strict=True)
    assert [each.code for each in found] == ["not-examined"]


def test_a_batch_job_that_is_canceled_during_its_start_has_no_steps(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.run("flux batch -n1 --wrap sleep 100", cwd=tmp_path, check=True)
        [job] = flux.jobs
        # The nested broker posts its address before it runs rc1.
        job.wait_event("memo")
        job.cancel()
        with pytest.raises(pytest_flux.JobFailed, match="canceled"):
            job.check()
        assert job.jobs == []


def test_the_finished_steps_of_running_jobs_are_read_once(pytester, run_pytest):
    pytester.makefile(".sh", copy="cp absent.dat in.dat\necho done")
    pytester.makepyfile("""
        import pytest, pytest_flux
        from pytest_flux.client import Flux

        flux = pytest_flux.flux_instance(scope="module", cores=2)
        lookups = []

        @pytest.fixture(scope="module")
        def steps(flux):
            for _ in range(2):
                job = flux.run("flux alloc --bg -n1", check=True).stdout.strip()
                flux.run(f"flux proxy {job} flux batch -n1 --wrap bash copy.sh", check=True)
                flux.job(job).jobs[0].wait()
            steps, send = [job.jobs[0] for job in flux.jobs], Flux.rpc

            def record(self, topic, *args, **keywords):
                if topic == "job-info.lookup" and not self.uri.rpartition("/")[0].endswith(flux.rundir):
                    lookups.append(args)
                return send(self, topic, *args, **keywords)

            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(Flux, "rpc", record)
                yield steps

        def test_first(steps):
            assert lookups
            lookups.clear()

        def test_second(steps):
            assert not lookups
            for step in steps:
                with pytest.raises(pytest_flux.JobFailed, match="exit code 1"):
                    step.check(strict=True)
    """)
    run_pytest("--flux-broker=embedded").assert_outcomes(passed=2)


def test_steps_with_the_same_id_keep_their_own_records(tmp_path, monkeypatch):
    def job(jobid, spool, *steps):
        details = SimpleNamespace(result=None if steps else "done", t_run=1.0, is_instance=True)
        (tmp_path / spool).touch()
        return SimpleNamespace(id=jobid, spool=spool, jobs=steps, _current=lambda: details)

    jobs = {1: job(1, "a", job(1, "b")), 2: job(2, "c", job(1, "d")), 3: job(3, "other")}
    monkeypatch.setattr(kept_records.records, "owners_of", lambda job: {job.spool})
    monkeypatch.setattr(kept_records, "read_details", lambda jobs: [(job, job._current()) for job in jobs])
    kept_records.KeptRecords({1, 2}, None).remove_others(str(tmp_path), jobs.get)
    assert {path.name for path in tmp_path.iterdir()} == set("abcd")

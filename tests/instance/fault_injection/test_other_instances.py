"""Instances give their jobs the same ids, so a Job must not select the job with its id in another instance."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.faults import drain, kill, lose

SITE = {"broker": "embedded", "clock": "manual", "conf": {"fake-resources": {"nnodes": 4}}}


@pytest.mark.slow
def test_inner_jobs_and_jobs_of_other_instances_are_rejected(tmp_path):
    with pytest_flux.start(**SITE) as flux, pytest_flux.start(**SITE) as other:
        # The ids collide, as they may outside pytest.
        other.owner.rpc("job-ingest.generator", {"id": 0})
        own, foreign = flux.submit_mock("2h"), other.submit_mock("2h")
        assert own.id == foreign.id
        flux.run("flux batch -N1 --wrap flux run sleep 1h", cwd=tmp_path, check=True)
        flux.clock.run_until(lambda: flux.jobs[1].jobs)
        [inner] = flux.jobs[1].jobs
        for job, reason in (inner, f"runs inside job {flux.jobs[1]}"), (foreign, "another instance"):
            for kind, name, rest in (kill, "job", {}), (lose, "job", {}), (drain, "after_job", {"rank": 0}):
                with pytest.raises(ValueError, match=reason):
                    flux.faults.add(kind(**{name: job}, **rest))
            with pytest.raises(ValueError, match=reason):
                flux.drain(job=job)
        flux.drain(job=own)
        flux.faults.add(kill(job=own))
        assert [job.status for job in flux.wait_all()] == ["FAILED", "COMPLETED"]

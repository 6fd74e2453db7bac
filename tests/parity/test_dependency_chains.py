"""Chains of dependent jobs that are longer than Python's stack is deep."""

from __future__ import annotations

import pytest_flux


def test_canceling_the_first_job_fails_all_others(engine, monkeypatch):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(broker=engine.name) as instance:
        jobs = [instance.submit(["true"], urgency=0)]
        for _ in range(400):
            jobs.append(instance.submit(["true"], dependency=f"afterok:{jobs[-1]}"))
        jobs[0].cancel()
        assert all(job.wait() == "FAILED" for job in jobs[1:])

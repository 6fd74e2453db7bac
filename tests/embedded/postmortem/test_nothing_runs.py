"""Recovery mode executes nothing, whatever the other settings are."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.protocol import changes

FAKE = {"fake-resources": {"nnodes": 2, "cores-per-node": 1}}


@pytest.fixture
def dump(tmp_path):
    """A dump with a running job, a job that has resources but still waits for its prolog, and two pending jobs."""
    prolog = {"command": ["sh", "-c", f"test ! -e {tmp_path}/block || exec sleep inf"]}
    conf = {**FAKE, "job-manager": {"plugins": [{"load": "perilog.so"}], "prolog": prolog}}
    with pytest_flux.start(broker="embedded", conf=conf) as flux:
        flux.submit(["sleep", "inf"]).wait("RUN")
        (tmp_path / "block").touch()
        jobs = [flux.submit(["touch", tmp_path / "ran-job"]) for _ in range(3)]
        jobs[0].wait_event("prolog-start")
        flux.dump(tmp_path / "dump.tar")
        flux.stop_queue()
        flux.cancel_all()
    return tmp_path / "dump.tar"


@pytest.mark.slow
@pytest.mark.since(changes.FAKE_NODES)
def test_no_job_script_or_cron_entry_runs(engine, dump, tmp_path):
    (tmp_path / "cron").mkdir()
    (tmp_path / "cron" / "tab").write_text(f"* * * * * touch {tmp_path}/ran-cron\n")
    scripts = {
        name: {"command": ["touch", f"{tmp_path}/ran-{name}"]} for name in ("prolog", "epilog", "housekeeping")
    }
    conf = {**FAKE, "job-manager": {"plugins": [{"load": "perilog.so"}], **scripts}}
    attrs = {"cron.directory": str(tmp_path / "cron")}
    with pytest_flux.start(broker=engine, recovery=dump, conf=conf, attrs=attrs) as flux:
        old = [flux.job(job["id"]) for job in flux.client.jobs.list(["state"])]
        assert len(old) == 4
        # Free all resources and end the prolog, so that nothing but recovery mode keeps a job from running.
        running, blocked, *pending = sorted(old, key=int)
        flux.run(f"flux post-job-event {blocked} prolog-finish description=job-manager.prolog status=0")
        flux.run(f"flux cancel {running}")
        new = flux.submit(["touch", tmp_path / "ran-new"])
        with pytest.raises(pytest_flux.JobTimeout):
            new.wait_event("start", timeout=0.5)
        for job in blocked, *pending, new:
            assert '"start"' not in flux.client.jobs.lookup(job, "eventlog")["eventlog"]
        assert flux.run(["flux", "cron", "interval", "0.01s", "touch", tmp_path / "ran-cron"]).returncode != 0
        assert flux.rpc("job-manager.stats-get")["housekeeping"]["running"] == {}
    assert list(tmp_path.glob("ran-*")) == []


def test_the_executor_of_an_installed_flux_cannot_be_loaded(dump, tmp_path):
    (tmp_path / "job-exec.so").touch()
    with pytest_flux.start(broker="embedded", recovery=dump) as flux:
        flux.rpc("module.remove", {"name": "job-exec"})
        with pytest.raises(pytest_flux.FluxError, match="cannot be loaded in recovery mode"):
            flux.rpc("module.load", {"path": str(tmp_path / "job-exec.so"), "args": []})

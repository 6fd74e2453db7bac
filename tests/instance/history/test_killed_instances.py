"""The jobs inside a batch job remain available after its instance was killed."""

from __future__ import annotations

from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux.environment.scratch import find_spools
from pytest_flux.faults import kill, lose, time_out
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.job_spool import SpoolEncoder, decode_spool

SITE = {"broker": "embedded", "clock": "manual", "conf": {"fake-resources": {"nnodes": 4, "cores-per-node": 2}}}


@pytest.mark.slow
@pytest.mark.parametrize("fault", [lose(rank=0, at="20m"), lose(rank=1, at="20m"), kill(job=1, at="20m")], ids=repr)
def test_after_a_fault(fault, tmp_path):
    with pytest_flux.start(**SITE) as flux:
        solver = flux.program("solver", takes="2h")
        flux.faults.add(fault)
        script = "flux run echo first; flux submit --env=A=1 -N2 solver; flux run -N2 true"
        flux.run(["flux", "batch", "-N2", "--wrap", script], cwd=tmp_path, check=True)
        [batch] = flux.wait_all()
        done, running, pending = batch.jobs
        assert (bool(batch.wait()), done.status, done.output().stdout) == (False, "COMPLETED", b"first\n")
        assert (solver.calls[0].job, running.ranks, running.env["A"], "A" in pending.env) == (running, [0, 1], "1", 0)
        assert (bool(running.wait()), bool(pending.wait()), pending.runtime) == (False, False, None)
        assert running.info()["result"] == running.status
        assert running.runtime == pytest.approx(timedelta(minutes=20), abs=timedelta(seconds=10))


@pytest.mark.slow
def test_two_levels_and_a_cleared_environment(tmp_path):
    with pytest_flux.start(**SITE) as flux:
        flux.program("solver", takes="2h")
        flux.faults.add(kill(job=1, at="20m"))
        script = "flux alloc -N1 flux run echo inside; flux alloc -N1 flux run solver"
        flux.run(["flux", "batch", "-N1", "--wrap", script], cwd=tmp_path, check=True)
        finished, killed = flux.wait_all()[0].jobs
        assert finished.jobs[0].output().stdout == b"inside\n"
        assert [(job.name, job.wait().fatal_exception) for job in killed.jobs] == [("solver", "instance-lost")]
        with pytest.raises(pytest_flux.FluxError, match="output was lost"):
            killed.jobs[0].output()
    assert find_spools({}, "local:///run/dir/local-3") == "/run/dir/nested-jobs"


@pytest.mark.slow
def test_after_sigkill(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.run(["mkfifo", tmp_path / "ready"], check=True)
        script = "flux run echo first; flux submit --urgency=0 --env=A=1 true; flux run true; echo >ready; sleep inf"
        # A killed broker of flux-core leaves its directories behind.
        flux.run(["flux", "batch", "-n1", f"--env=TMPDIR={flux.rundir}", "--wrap", script], cwd=tmp_path, check=True)
        flux.run(["cat", tmp_path / "ready"], check=True, timeout=60)
        [batch] = flux.jobs
        batch.kill("KILL")
        assert batch.wait() == "FAILED"
        done, held, *_ = batch.jobs
        assert (done.output().stdout, done.hosts, held.status, held.env["A"]) == (
            b"first\n",
            batch.hosts,
            "FAILED",
            "1",
        )


@pytest.mark.slow
def test_rejected_steps_and_an_exited_instance_after_sigkill(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.run(["mkfifo", tmp_path / "ready"], check=True)
        script = "flux run -t9h true; flux run sh -c 'flux start flux run true; echo >ready; exec sleep inf'"
        command = ["flux", "batch", "-n1", "-t1h", f"--env=TMPDIR={flux.rundir}", "--wrap", script]
        flux.run(command, cwd=tmp_path, check=True)
        flux.run(["cat", tmp_path / "ready"], check=True, timeout=100)
        [batch] = flux.jobs
        batch.kill("KILL")
        batch.wait()
        [step] = batch.jobs
        with pytest.raises(pytest_flux.FluxError, match="the instance around it was killed"):
            len(step.jobs)


def test_time_out_leaves_the_request_alone():
    with pytest_flux.start(**SITE) as flux:
        flux.faults.add(time_out(job=1, at="20m"))
        job = flux.submit_mock("1h", time_limit="2h", nodes=2, requires="rank:1,3")
        flux.clock.advance("5m")
        assert (job.runtime, job.ranks, job.hosts) == (timedelta(minutes=5), [1, 3], ["fake1", "fake3"])
        flux.wait_all()
        assert (job.status, job.time_limit, job.info()["duration"]) == ("TIMEOUT", timedelta(hours=2), 7200)
        assert job.runtime == pytest.approx(timedelta(minutes=20), abs=timedelta(seconds=1))


@pytest.mark.slow
def test_info_outlives_the_instance_of_a_job(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.run(["mkfifo", tmp_path / "ready", tmp_path / "go"], check=True)
        script = "flux run -t1h false; echo >ready; cat go"
        flux.run(["flux", "batch", "-n1", "--wrap", script], cwd=tmp_path, check=True)
        flux.run(["cat", tmp_path / "ready"], check=True, timeout=60)
        [inner] = flux.jobs[0].jobs
        inner.wait()
        live = inner.info()
        (tmp_path / "go").write_text("")
        flux.wait_all()
        archived = inner.info()
        # Annotations are not part of the event log.
        assert archived.items() >= {name: value for name, value in live.items() if name != "annotations"}.items()
        assert (archived["result"], archived["duration"]) == ("FAILED", 3600)


def test_spool_format():
    encoder, event = SpoolEncoder(), '{"timestamp":1,"name":"start"}\n'
    lines = [
        encoder.submitted(jobid, {}, {"A": "1"}) + encoder.appended(jobid, "eventlog", event) for jobid in (1, 2)
    ]
    assert ["environment" in line for line in lines] == [True, False]
    lines += [encoder.appended(1, job_archive.OUTPUT, "x" * job_archive.MAX_OUTPUT + "\nend\n")]
    lines += [encoder.submitted(3, {}, None), encoder.appended(4, "eventlog", event), '[2, "guest.output", "cut']
    records = decode_spool("".join(lines).encode())
    assert (list(records), records[1]["J"]) == ([1, 2], records[2]["J"])
    assert (records[1][job_archive.OUTPUT], job_archive.TRUNCATED in records[1]) == ("end\n", True)
    assert [job_archive.LOST_OUTPUT in record for record in records.values()] == [False, True]
    with pytest.raises(ProtocolError, match="invalid job spool"):
        decode_spool(b"[1]\n")

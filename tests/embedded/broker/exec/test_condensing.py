"""Large stand-in jobs and nested instances on fake nodes, which run with few processes."""

from __future__ import annotations

import signal
from types import SimpleNamespace

import pytest

import pytest_flux
from pytest_flux.embedded.broker.exec.condensing import representatives
from pytest_flux.embedded.broker.exec.fake_nodes import ProcessLimit
from pytest_flux.embedded.broker.exec.placement import LimitExceeded, Placement
from pytest_flux.faults import lose
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.protocol.taskmap import Block, Taskmap

SITE = {"fake-resources": {"nnodes": 1000, "cores-per-node": 96}}
FULL = {"nodes": 1000, "num_tasks": 96_000}


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded", conf=SITE, clock="manual") as flux:
        yield flux


@pytest.mark.parametrize(
    ("command", "special", "expected"),
    [
        (["solver", "-x"], "", (0,)),
        (["./link"], "", (0,)),
        (["solver"], "0 1 50 64", (0, 1, 2, 50)),
        (["env", "A=1", "solver"], "", (0,)),
        (["sh", "-c", "A=1 exec solver < in > out 2>&1\n"], "", (0,)),
        (["env", "PATH=/bin", "solver"], "", ()),
        (["sh", "-c", "solver $FLUX_TASK_RANK"], "", ()),
        (["sh", "-c", "solver && touch done"], "", ()),
        (["sh", "-c", "solver 'open"], "", ()),
        (["solver", "{{task.id}}"], "", ()),
        (["real"], "", ()),
        (["missing"], "", ()),
        (["flux", "broker"], "", ()),
    ],
)
def test_which_tasks_get_a_process(tmp_path, command, special, expected):
    for name in ("solver", "real"):
        (tmp_path / name).touch(0o700)
    (tmp_path / "solver.ranks").write_text(special)
    (tmp_path / "link").symlink_to("solver")
    system = {"cwd": str(tmp_path), "environment": {"PATH": f"/bin:{tmp_path}"}}
    jobspec = {"tasks": [{"command": command}], "attributes": {"system": system}}
    assert representatives(jobspec, Placement(None, [0, 1], Taskmap([Block(0, 2, 32)]), None)) == expected


def test_instances_are_condensed_only_if_their_brokers_do_not_fit():
    resources = ResourceSet({rank: Node(f"n{rank}", 1, 0) for rank in range(16)}, nslots=16)
    jobspec = {
        "resources": [],
        "tasks": [{"command": ["flux", "broker"], "count": {"per_slot": 1}}],
        "attributes": {},
    }
    limit = ProcessLimit()

    def admit(job_id):
        return limit.admit(SimpleNamespace(job_id=job_id, jobspec=jobspec), resources).condensed

    assert [admit(job_id) for job_id in range(136)] == [()] * 8 + [(0,)] * 128
    with pytest.raises(LimitExceeded, match="this job needs 1 and 128 are running"):
        admit(136)
    limit.release(8)
    assert admit(136) == (0,)
    limit.release(0)
    assert admit(137) == ()


@pytest.mark.slow
@pytest.mark.parametrize("clock", [None, "manual"])
def test_a_stand_in_on_all_cores(tmp_path, clock):
    with pytest_flux.start(broker="embedded", conf=SITE, clock=clock) as flux:
        solver = flux.program("solver", status=3, stdout="out\n", writes={"result": "1"})
        done = flux.run("flux run -l -N1000 --tasks-per-node=96 solver", cwd=tmp_path)
        assert (done.returncode, done.stdout, (tmp_path / "result").read_text()) == (3, "0: out\n", "1")
        [call] = solver.calls
        assert (call.env["FLUX_JOB_SIZE"], call.env["FLUX_JOB_NNODES"]) == ("96000", "1000")
        assert flux.run(f"flux job taskmap {call.job}").stdout == "[[0,1000,96,1]]\n"


@pytest.mark.slow
@pytest.mark.parametrize(("rank", "host"), [(0, "fake0"), (4711, "fake49")])
def test_one_rank_crashes(flux, rank, host):
    crash = {"takes": "10m", "status": -signal.SIGKILL, "stderr": "oom\n"}
    flux.program("solver", takes="2h", stdout="done\n", ranks={rank: crash})
    job = flux.submit(["solver"], **FULL)
    flux.wait_all()
    assert (job.status, job.returncode, job.output().stdout) == ("FAILED", 128 + signal.SIGKILL, b"")
    assert b"oom\n" in job.output().stderr
    assert f"task rank {rank} on host {host} exited (Killed)" in job.wait_event("exception")["context"]["note"]
    assert job.result().t_cleanup - job.result().t_run == pytest.approx(630, abs=5)


@pytest.mark.slow
@pytest.mark.parametrize("rank", [0, 500])
def test_a_lost_node_ends_the_job(flux, rank):
    flux.program("solver", takes="2h")
    job = flux.submit(["solver"], **FULL)
    flux.clock.advance("1h")
    flux.faults.add(lose(rank=rank, lasts=None))
    assert job.wait_event("exception")["context"]["note"] == f"node failure on fake{rank} (rank {rank})"
    assert job.wait() == (128 + signal.SIGTERM if rank else 1)


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "clock"), [(1000, None), (1000, "manual"), (3, "manual")])
def test_inside_a_batch_job(tmp_path, nodes, clock):
    (tmp_path / "job.sh").write_text(
        "#!/bin/sh\nflux getattr size\nflux getattr hostlist\nflux resource list -s free -no '{ncores}'\n"
        "flux exec -r 2 sh -c 'hostname; flux getattr rank'\n"
        f"flux run -N{nodes} --tasks-per-node=96 -l solver\n"
    )
    with pytest_flux.start(broker="embedded", conf=SITE, clock=clock) as flux:
        solver = flux.program("solver", ranks={200: {"stdout": "here\n"}})
        flux.run(f"flux batch -N{nodes} --broker-opts=-Sbroker.quorum={nodes} --output=out job.sh", cwd=tmp_path)
        [batch] = flux.wait_all()
        expected = [str(nodes), f"fake[0-{nodes - 1}]", str(96 * nodes), "fake2", "2", "200: here"]
        assert (tmp_path / "out").read_text().splitlines() == expected
        assert [call.job for call in solver.calls] == list(batch.jobs)


@pytest.mark.slow
@pytest.mark.parametrize(("rank", "status"), [(999, "COMPLETED"), (1, "FAILED")])
def test_a_batch_job_survives_the_loss_of_a_leaf(flux, tmp_path, rank, status):
    flux.program("solver", takes="2h")
    script = "#!/bin/sh\nflux run -N1000 solver || flux resource list -s free -no '{nnodes}' > free\n"
    (tmp_path / "job.sh").write_text(script)
    flux.run("flux batch -N1000 job.sh", cwd=tmp_path, check=True)
    flux.faults.add(lose(rank=rank, at="1h", lasts=None))
    [batch] = flux.wait_all()
    assert batch.status == status
    if status == "COMPLETED":
        assert ([job.status for job in batch.jobs], (tmp_path / "free").read_text()) == (["FAILED"], "999\n")


@pytest.mark.slow
@pytest.mark.parametrize("rank", [1, 999])
def test_tasks_on_a_lost_node_of_a_batch_job_run_no_signal_handler(flux, tmp_path, rank):
    task = """bash -c 'trap ": > saved.$PYTEST_FLUX_FAKE_RANK" TERM; sleep 2h & wait'"""
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\nflux run -N2 --requires=rank:0,{rank} {task}\n")
    flux.run("flux batch -N1000 job.sh", cwd=tmp_path, check=True)
    flux.faults.add(lose(rank=rank, at="1h", lasts=None))
    flux.wait_all()
    assert [path.name for path in tmp_path.glob("saved.*")] == ["saved.0"]

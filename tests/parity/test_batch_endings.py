"""What becomes of a batch job's step when the batch job reaches its time limit, is cancelled or gets a signal."""

import signal
from datetime import timedelta

import pytest

import pytest_flux
from tests.parity.batch_jobs import outcome, start, submit
from tests.parity.differences import differs

pytestmark = pytest.mark.slow

TASK = "sh -c 'echo up; exec sleep inf'"


@pytest.fixture
def flux(engine, clock, monkeypatch):
    if clock and str(engine) == "system":
        pytest.skip("real brokers have no virtual clock")
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    # On a busy machine, flux-core would kill its nested brokers before they have removed their directories.
    conf = {"exec": {"kill-timeout": "2m"}} if str(engine) == "system" else {}
    with pytest_flux.start(2, broker=str(engine), clock=clock, conf=conf) as instance:
        yield instance


@pytest.fixture(params=[None, "manual", "auto"], ids=["real", "manual", "auto"])
def clock(request):
    return request.param


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize(
    ("ending", "of_job", "of_step"),
    [
        ("limit", "TIMEOUT", ("TIMEOUT", 128 + signal.SIGALRM, ["timeout"])),
        ("cancel", "CANCELED", ("FAILED", 128 + signal.SIGTERM, [])),
        ("kill", "FAILED", ("FAILED", 128 + signal.SIGTERM, [])),
        ("warning", "FAILED", ("FAILED", 128 + signal.SIGUSR1, [])),
    ],
    ids=["limit", "cancel", "kill", "warning"],
)
def test_the_step_dies_of_the_signal_of_its_batch_job(flux, clock, tmp_path, nodes, ending, of_job, of_step):
    # On the real clock, the step must have started by then, even on a busy machine.
    seconds = 1800 if clock else 8
    if ending in ("limit", "warning"):
        options = f"-t{seconds}s" if ending == "limit" else f"-t1h --signal=USR1@{3600 - seconds}s"
        job = submit(flux, tmp_path, f"flux run -N{nodes} sleep 7200", f"-N{nodes} {options}")
    else:
        job = start(flux, tmp_path, f"flux run -N{nodes} {TASK}", nodes)
        getattr(job, ending)()
    flux.wait_all()
    assert (job.status, outcome(job)) == (of_job, of_step), job.jobs[0].story()
    if clock == "manual" and ending in ("limit", "warning"):
        assert job.jobs[0].runtime == timedelta(seconds=seconds)


@pytest.mark.parametrize("name", ["TERM", "USR1"])
def test_a_quick_handler_finishes_on_each_node(flux, tmp_path, name):
    # The child reports that it is up. One that missed the signal would keep the step's output open.
    (tmp_path / "task.sh").write_text(f"trap ': >saved.$FLUX_TASK_RANK; exit 0' {name}\n{TASK} &\nwait\n")
    job = start(flux, tmp_path, "flux run -N2 bash task.sh", 2)
    job.kill(name)
    job.wait()
    assert sorted(path.name for path in tmp_path.glob("saved.*")) == ["saved.0", "saved.1"]
    assert outcome(job) == ("COMPLETED", 0, [])


@pytest.mark.parametrize("clock", [None])
def test_a_slow_handler_is_cut_short_on_the_second_node(flux, engine, tmp_path):
    # Real brokers end the handler as soon as they can, which takes seconds on a busy machine.
    seconds = 15 if str(engine) == "system" else 1.5
    handler = f'trap "" TERM; sleep {seconds}; : >saved.$FLUX_TASK_RANK; exit 0'
    (tmp_path / "task.sh").write_text(f"trap '{handler}' TERM\n{TASK} &\nwait\n")
    job = start(flux, tmp_path, "flux run -N2 bash task.sh", 2)
    job.kill("TERM")
    job.wait()
    assert not (tmp_path / "saved.1").exists()


@pytest.mark.parametrize("clock", [None])
@pytest.mark.parametrize(
    ("command", "name"),
    [(f"flux job attach --read-only $(flux submit -N2 {TASK})", "TERM"), (f"flux run -N2 {TASK}", "INT")],
    ids=["submit", "interrupt"],
)
def test_embedded_brokers_cancel_a_step_that_gets_no_signal(flux, engine, tmp_path, command, name):
    job = start(flux, tmp_path, command, 2)
    job.kill(name)
    job.wait()
    assert job.jobs[0].status == ("CANCELED" if differs(engine, "steps without a signal are cancelled") else "FAILED")

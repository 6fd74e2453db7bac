"""How long the brokers of a signalled batch job stay for its steps."""

import os
import signal
from datetime import timedelta

import pytest

from pytest_flux.faults import lose
from tests.parity.batch_jobs import outcome, start, submit
from tests.parity.instances import eventually

NODES = {"fake-resources": {"nnodes": 4}}
HALF_HOUR = timedelta(minutes=30)
WARNED = "-t1h --signal=USR1@30m"

pytestmark = pytest.mark.flux(broker="embedded", clock="manual", conf=NODES)


def after_half_an_hour(flux, directory, script, options):
    job = submit(flux, directory, script, options)
    flux.clock.advance(HALF_HOUR)
    return job


@pytest.mark.parametrize(
    ("ending", "expected"), [("-t30m", ("TIMEOUT", -14, ["timeout"])), (WARNED, ("FAILED", 138, []))]
)
def test_a_mock_step_keeps_its_nodes(flux_instance, tmp_path, ending, expected):
    job = submit(flux_instance, tmp_path, "flux run -N4 --mock=2h solver", f"-N4 {ending}")
    flux_instance.wait_all()
    assert (outcome(job), job.jobs[0].runtime) == (expected, HALF_HOUR)


@pytest.mark.slow
def test_a_rank_stays_for_the_steps_of_its_descendants(flux_instance, tmp_path):
    options = f"-N4 {WARNED} --broker-opts=-Stbon.topo=kary:1"
    (tmp_path / "task.sh").write_text("""trap "trap '' USR1; /bin/sleep 0.2; exit 0" USR1; sleep 2h & wait""")
    job = submit(flux_instance, tmp_path, "trap : USR1\nflux run --requires=rank:3 bash task.sh", options)
    flux_instance.wait_all()
    assert outcome(job) == ("COMPLETED", 0, [])


@pytest.mark.slow
@pytest.mark.parametrize("clock", ["manual", "auto"])
def test_two_levels_reach_the_time_limit_together(flux_instance, tmp_path, clock):
    flux_instance.clock.mode = clock
    job = submit(flux_instance, tmp_path, "flux alloc -N2 flux run -N2 --mock=2h solver", "-N2 -t1h")
    flux_instance.wait_all()
    assert [each.status for each in (job, job.jobs[0], job.jobs[0].jobs[0])] == ["TIMEOUT"] * 3


@pytest.mark.slow
def test_a_rank_without_steps_does_not_stay(flux_instance, tmp_path):
    """The script looks a second after the signal, when a rank with steps would still be there."""
    script = """
        trap : USR1
        flux run --requires=rank:0 sh -c 'trap "" USR1; exec sleep 2400' &
        wait
        /bin/sleep 1
        flux resource list -s up -no {ranks} >up
        wait
    """
    job = submit(flux_instance, tmp_path, script, f"-N2 {WARNED}")
    flux_instance.wait_all()
    assert (job.status, (tmp_path / "up").read_text()) == ("COMPLETED", "0\n")


@pytest.mark.slow
def test_a_step_that_ignores_the_signal_is_cancelled_before_it_loses_a_node(flux_instance, tmp_path):
    step = "flux run --requires=rank:1 sh -c 'trap \"\" TERM; exec sleep 2h'"
    job = after_half_an_hour(flux_instance, tmp_path, step, "-N2 -t1h")
    job.cancel()
    job.wait()
    status, _, exceptions = outcome(job)
    assert (status, exceptions, job.jobs[0].runtime) == ("CANCELED", ["cancel"], HALF_HOUR)


@pytest.mark.slow
def test_further_signals_do_not_extend_the_wait(flux_instance, tmp_path):
    job = start(flux_instance, tmp_path, "flux run sh -c 'trap \"\" TERM; echo up; exec sleep inf'", 1)
    [step] = job.jobs

    def signal_again():
        job.kill()
        return step.state != "RUN"

    eventually(signal_again, "the step is cancelled")
    job.kill(signal.SIGKILL)
    job.wait()
    assert step.status == "CANCELED"


@pytest.mark.slow
def test_a_handler_may_sleep_briefly(flux_instance, tmp_path):
    step = "flux run -N2 bash -c 'trap \"sleep 0.05; exit 0\" TERM; sleep 2h & wait'"
    job = after_half_an_hour(flux_instance, tmp_path, step, "-N2 -t1h")
    job.cancel()
    flux_instance.wait_all()
    assert (outcome(job), job.jobs[0].runtime) == (("COMPLETED", 0, []), HALF_HOUR)


@pytest.mark.slow
def test_a_pending_step_does_not_start_during_the_wait(flux_instance, tmp_path):
    first = "flux run -N1 bash -c 'trap \"/bin/sleep 0.5; exit 1\" TERM; sleep 2h & wait' &"
    job = after_half_an_hour(flux_instance, tmp_path, f"{first}\nsleep 60\nflux run -N1 touch ran", "-N1 -t1h")
    job.cancel()
    job.wait()
    assert not (tmp_path / "ran").exists()


@pytest.mark.slow
@pytest.mark.flux(conf={**NODES, "exec": {"kill-timeout": "1s"}})
def test_pending_steps_do_not_delay_the_end_until_the_kill_timeout(flux_instance, tmp_path):
    script = "for step in 1 2 3; do flux run -N1 --mock=2h solver & done; wait"
    job = submit(flux_instance, tmp_path, script, "-N1 -t1h")
    flux_instance.wait_all()
    assert (job.status, job.returncode) == ("TIMEOUT", 128 + signal.SIGALRM)


@pytest.mark.slow
def test_a_step_that_starts_after_the_signal_gets_no_extra_time(flux_instance, tmp_path):
    (tmp_path / "save.sh").write_text("echo >started; /bin/sleep 0.7; touch saved")
    script = "trap 'flux run sh save.sh & read line <started; exit 0' USR1\nmkfifo started\nsleep 2h &\nwait"
    job = submit(flux_instance, tmp_path, script, f"-N1 {WARNED}")
    flux_instance.wait_all()
    assert (job.jobs[0].status, (tmp_path / "saved").exists()) == ("CANCELED", False)


@pytest.mark.slow
def test_a_rank_stays_for_the_step_that_gets_it_next(flux_instance, tmp_path):
    script = "trap : USR1\nflux submit -N2 sleep 2h\nflux job attach -r $(flux submit -N2 true)\nflux queue idle"
    job = submit(flux_instance, tmp_path, script, f"-N2 {WARNED}")
    flux_instance.wait_all()
    assert [step.status for step in job.jobs] == ["FAILED", "COMPLETED"]


@pytest.mark.slow
def test_a_script_that_ends_without_a_signal_cancels_its_steps(flux_instance, tmp_path):
    job = submit(flux_instance, tmp_path, "flux run -N2 sleep 1800.1 &\nsleep 1800", "-N2 -t1h")
    flux_instance.wait_all()
    assert (job.status, job.jobs[0].status, job.jobs[0].runtime) == ("COMPLETED", "CANCELED", HALF_HOUR)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["fault", "signal"])
def test_the_loss_of_one_node_is_still_a_node_failure(flux_instance, tmp_path, cause):
    if cause == "fault":
        flux_instance.faults.add(lose(job=1, at="30m"))
    script = "flux exec -r1 flux getattr broker.pid >pid\nflux run -N2 sleep 2h"
    job = after_half_an_hour(flux_instance, tmp_path, script, "-N2 -t1h")
    if cause == "signal":
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGTERM)
    flux_instance.wait_all()
    [step] = job.jobs
    assert (step.status, step.runtime) == ("FAILED", HALF_HOUR)
    assert "node failure" in step.story()


@pytest.mark.slow
@pytest.mark.flux(broker="embedded", clock=None)
def test_a_late_rank_0_enforces_the_time_limit_before_it_handles_the_signal(flux_instance, tmp_path):
    script = """
        flux getattr broker.pid >pid
        flux run -vv --mock=1h solver 2>&1 | (trap '' ALRM; sed -un 's/.*job.start.*/up/p')
    """
    job = start(flux_instance, tmp_path, script, 1, "-t8s")
    pid = int((tmp_path / "pid").read_text())
    os.kill(pid, signal.SIGSTOP)
    try:
        job.wait_event("exception")
    finally:
        os.kill(pid, signal.SIGCONT)
    job.wait()
    assert outcome(job) == ("TIMEOUT", -14, ["timeout"])

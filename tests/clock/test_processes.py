"""Under follow(), time jumps over processes that wait on the clock, and over no others."""

from __future__ import annotations

import os
import select
import subprocess
import sys
import time

import pytest

from pytest_flux import flux_instance, start
from pytest_flux.clock import thresholds
from pytest_flux.clock.driving.link import Link
from pytest_flux.faults import NothingDue

pytest.importorskip("time_machine")

instance = flux_instance(size=2, broker="embedded", clock="manual", scope="module")


@pytest.fixture
def flux(instance):
    with instance.environ(), instance.clock.follow():
        yield instance


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [["sleep", "0.3"], ["/bin/sleep", "0.3"], [sys.executable, "-c", "sum(range(5_000_000))"]],
    ids=["on the clock", "real wait", "computing"],
)
def test_real_work_does_not_time_out(flux, command):
    job = flux.submit(command, nodes=2, num_tasks=2, time_limit="5m")
    time.sleep(600)
    assert job.wait() == 0
    assert subprocess.run(command, timeout=3600, check=False).returncode == 0


def test_a_job_from_before_the_block(instance):
    job = instance.submit(["/bin/sleep", "0.3"], time_limit="5m")
    with instance.clock.follow():
        time.sleep(600)
    assert job.wait() == 0


@pytest.mark.slow
def test_a_program_from_before_the_block(instance):
    with subprocess.Popen(["/bin/sleep", "0.3"]) as child, instance.clock.follow():
        assert child.wait(timeout=3600) == 0
    with subprocess.Popen(["/bin/sleep", "0.3"], stdout=subprocess.PIPE) as child, instance.clock.follow():
        assert child.communicate(timeout=3600) == (b"", None)
    with subprocess.Popen(["/bin/sleep", "0.3"], env=instance.env) as child, instance.clock.follow():
        time.sleep(3600)
        assert child.poll() == 0


@pytest.mark.slow
def test_a_program_that_has_inherited_the_instance_holds_time_while_it_works(instance):
    with subprocess.Popen([sys.executable, "-c", "sum(range(9_000_000))"]) as child, instance.clock.follow():
        time.sleep(3600)
        assert child.poll() == 0


def test_an_unrelated_server_does_not_slow_the_clock(instance):
    with subprocess.Popen(["/bin/sleep", "1000"]) as server:
        with instance.clock.follow():
            subprocess.run(["true"], check=True)
            time.sleep(86400)
        assert server.poll() is None
        server.kill()


@pytest.mark.slow
def test_a_background_process_that_keeps_the_output_open(flux):
    assert subprocess.check_output("(/bin/sleep 0.3; echo late) &", shell=True, timeout=3600) == b"late\n"


@pytest.mark.slow
def test_the_timeouts_of_flux_commands_are_virtual(flux):
    job, begin = flux.submit_mock("1h"), time.time()
    flux.run("flux kvs eventlog append log first", check=True)
    for command in (f"job wait-event -t10m {job} clean", "queue drain -t10m", "kvs eventlog wait-event -t10m log no"):
        assert "timeout" in flux.run(f"flux {command}").stderr
    assert time.time() - begin == pytest.approx(1800, abs=0.001)
    assert flux.run(f"flux job wait-event -t1h {job} clean").returncode == 0


@pytest.mark.slow
def test_an_allocation_through_a_proxy(flux):
    begin = time.time()
    jobid = flux.run("flux alloc --bg -n1 -t2h", check=True).stdout.strip()
    flux.run(f"flux proxy {jobid} flux run sleep 1h", check=True)
    assert time.time() - begin == pytest.approx(3600, abs=60)
    assert flux.job(jobid).wait() == "TIMEOUT"


@pytest.mark.slow
def test_a_real_sleep_beside_a_virtual_one(flux):
    begin = time.time()
    output = subprocess.check_output("(sleep 1h; echo virtual) & /bin/sleep 0.3; echo real; wait", shell=True)
    assert output.split() == [b"real", b"virtual"]
    assert time.time() - begin == pytest.approx(3600, abs=60)


@pytest.mark.slow
@pytest.mark.needs("exact processor time")
def test_a_thread_that_a_program_wakes_sees_the_new_time(flux, monkeypatch):
    """A thread that wakes when ``sleep 1h`` exits sees the advanced clock, even if the advancing thread is slow."""
    ask, begin = Link._ask, time.time()

    def ask_slowly(self, payload):
        answer = ask(self, payload)
        if answer["now"] >= begin + 3600:
            select.select([], [], [], 0.3)
        return answer

    monkeypatch.setattr(Link, "_ask", ask_slowly)
    with subprocess.Popen(["sleep", "1h"], stdout=subprocess.PIPE) as child:
        child.stdout.read()
        assert time.time() - begin == pytest.approx(3600, abs=60)


def test_timeouts_of_programs_are_virtual(flux):
    begin = time.time()
    with pytest.raises(subprocess.TimeoutExpired):
        subprocess.run(["sleep", "2h"], timeout=3600, check=False)
    assert time.time() - begin == pytest.approx(3600, abs=0.001)


@pytest.mark.slow
def test_the_timeout_of_a_program_in_real_time_expires(flux):
    with pytest.raises(subprocess.TimeoutExpired):
        subprocess.run(["/bin/sleep", "1000"], timeout=0.1, check=False)


@pytest.mark.slow
def test_a_task_that_never_stops_computing_times_out(flux, monkeypatch):
    monkeypatch.setattr(thresholds, "WORK_GRACE", 0.1)
    assert flux.submit("while :; do :; done", time_limit=0.1).wait().status == "TIMEOUT"


@pytest.mark.slow
@pytest.mark.needs("exact processor time")
def test_a_polling_shell_script(flux):
    script = """id=$(flux submit --mock=150m true)
        until flux jobs -no {state} $id | grep -q INACTIVE; do sleep 1h | cat; done"""
    begin = time.time()
    assert os.system(script) == 0
    assert time.time() - begin == pytest.approx(3 * 3600, abs=0.001)


@pytest.mark.slow
def test_the_test_wakes_before_a_task_that_sleeps_as_long(flux):
    """If the test and a job both sleep for 60 s, the test wakes first, as it would on a cluster."""
    job = flux.submit(["sleep", "60"])
    job.wait("RUN")
    time.sleep(60)
    assert job.state == "RUN"
    time.sleep(0.001)
    assert job.state == "INACTIVE"


@pytest.mark.slow
def test_waiting_for_ever_beside_a_sleeping_program_fails(flux):
    with pytest.raises(NothingDue):
        subprocess.run(["sleep", "inf"], check=False)


@pytest.mark.slow
def test_a_batch_job(flux):
    begin = time.time()
    jobid = subprocess.check_output("flux batch -N2 -t3h --output=/dev/null --wrap flux run -N2 sleep 2h", shell=True)
    assert flux.job(jobid.decode().strip()).wait() == 0
    assert time.time() - begin == pytest.approx(7200, abs=0.001)


@pytest.mark.slow
def test_a_batch_job_cancels_the_jobs_that_its_script_leaves(flux):
    begin = time.time()
    script = "flux submit -N1 --wait-event=start sleep inf; flux submit -N1 sleep inf; sleep 1h"
    command = ["flux", "batch", "-N1", "-t3h", "--output=/dev/null", "--wrap", script]
    job = flux.job(subprocess.check_output(command, text=True).strip())
    assert job.wait() == 0
    assert time.time() - begin == pytest.approx(3600, abs=0.001)
    # As in flux-core, the queue is stopped first, and only running jobs are canceled.
    assert [inner.status for inner in job.jobs] == ["CANCELED", "SCHED"]


@pytest.mark.slow
def test_a_shell_driver_gives_the_same_event_logs():
    script = """for limit in 10m 2h; do flux submit -t$limit --mock=45m true; sleep 0.7; done
        until [ -z "$(flux jobs -n)" ]; do sleep 20m; done; flux submit --mock=1m true"""
    logs = set()
    for _ in range(3):
        with start(broker="embedded", clock="manual") as flux, flux.environ(), flux.clock.follow():
            jobs = [flux.job(word) for word in subprocess.check_output(script, shell=True, text=True).split()]
            time.sleep(3600)
            logs.add(tuple(flux.client.jobs.lookup(job.id, "eventlog")["eventlog"] for job in jobs))
    assert len(logs) == 1


@pytest.mark.slow
def test_another_instance_does_not_slow_the_clock(pytester):
    """A fork server that is started inside ``follow()`` does not keep a one-day sleep from finishing.

    The test runs in a subprocess so that no fork server exists beforehand.
    """
    script = """
        import subprocess, time, pytest_flux
        from pytest_flux.launcher import forkserver
        with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
            server = forkserver.ForkServer()
            subprocess.run(["true"])
            time.sleep(86400)
            server.close()
    """
    assert pytester.runpython(pytester.makepyfile(script)).ret == 0

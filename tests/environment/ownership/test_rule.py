"""Which processes an owner may end, and which ones the launcher ends with an instance."""

import os
import signal
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.environment.ownership.of_instance import find_jobs, find_processes
from pytest_flux.environment.ownership.process import end_all, identify
from pytest_flux.environment.ownership.rule import BESIDE, INSIDE, STARTED_BY, Owner
from pytest_flux.instance.program_tree import ending_descendants
from pytest_flux.system.current_process import signal_leaderless_group
from tests.findings.support import avoids, produces, recorded

PROGRAM = "sh -c 'echo $$; exec sleep 100'"
MARK = f"MARK={os.getpid()}x"


@pytest.fixture
def start():
    """Run a script, and return the process whose id it prints. If it ends with ``&``, that process is an orphan."""
    shells = []

    def start(script):
        shells.append(shell := subprocess.Popen(script, shell=True, stdout=subprocess.PIPE, start_new_session=True))
        processes.append(identify(int(shell.stdout.readline())))
        if script.endswith("&"):
            shell.wait()
        return processes[-1]

    processes = []
    yield start
    end_all(lambda: [process for process in processes if process.is_running()])
    for shell in shells:
        shell.communicate()


@pytest.mark.parametrize(
    ("script", "place"),
    [
        pytest.param(f"exec env {MARK} {PROGRAM}", BESIDE, id="child"),
        pytest.param(f"{MARK} {PROGRAM} &", BESIDE, id="orphan"),
        pytest.param(f"SAVED_{MARK} {PROGRAM} &", None, id="another variable"),
        pytest.param(f"{MARK} {PROGRAM}; true", None, id="child of a server without the mark"),
        pytest.param(f"{MARK} FLUX_JOB_TMPDIR=/own/jobtmp-0-f1 {PROGRAM} &", INSIDE, id="daemon of a job"),
        pytest.param(f"{MARK} FLUX_JOB_TMPDIR=/own2/jobtmp-0-f1 {PROGRAM} &", None, id="daemon of a foreign job"),
    ],
)
def test_the_place_of_a_process(start, script, place):
    process = start(script)
    assert Owner([MARK], ["/own"]).find() == ({process: place} if place else {})


def test_a_reused_id_gets_no_signal():
    with subprocess.Popen(["sleep", "100"]) as child:
        process = identify(child.pid)
        earlier = process._replace(started=process.started - 1)
        was_running = earlier.is_running()
        earlier.send_signal(signal.SIGKILL)
        process.send_signal(signal.SIGTERM)
    assert (was_running, child.returncode) == (False, -signal.SIGTERM)


def test_a_reused_group_id_gets_no_signal(start):
    with pytest.raises(ProcessLookupError):
        signal_leaderless_group(start(f"exec {PROGRAM}").pid, 0)
    signal_leaderless_group(os.getpgid(start(f"{PROGRAM} &").pid), 0)


def test_flux_start_spares_the_children_that_it_inherits():
    script = 'sleep 100 >&- & echo $!; exec "$0" -m pytest_flux -s1 true'
    server = identify(int(subprocess.check_output(["sh", "-c", script, sys.executable])))
    assert server.is_running()
    end_all(lambda: [server] if server.is_running() else [])


def test_flux_start_outlives_the_instance_beside_which_it_was_started():
    command = [sys.executable, "-m", "pytest_flux", "-s1", "sh", "-c", "echo; read line; flux getattr size"]
    with pytest_flux.start(broker="embedded") as flux:
        other = subprocess.Popen(command, env=flux.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        other.stdout.readline()
    assert other.communicate(timeout=60)[0] == b"1\n"


def test_the_launcher_leaves_a_program_to_its_test_while_pytest_lives(start, tmp_path):
    with subprocess.Popen(["sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as starter:
        starter.stdout.readline()
        process = start(f"FLUX_START_URI=local://{tmp_path}/start {STARTED_BY}={starter.pid}-abc {PROGRAM} &")
        assert find_processes([str(tmp_path)]) == []
    assert find_processes([str(tmp_path)]) == [process]


@pytest.mark.slow
@pytest.mark.skipif(not os.path.exists("/proc/self/comm"), reason="needs process names")
def test_the_launcher_spares_the_jobs_of_another_instance(engine):
    with pytest_flux.start(broker=engine) as other:
        job = other.submit(PROGRAM, env={"FLUX_START_URI": f"local://{other.rundir}-gone/start", STARTED_BY: ""})
        other.run(f"flux job wait-event -p exec {job.id} shell.start", check=True)
        assert find_jobs(other.rundir)
        assert find_processes([f"{other.rundir}-gone"]) == []


@produces("program-killed")
def test_giving_up_kills_and_names_the_descendants():
    with recorded() as found, pytest.raises(TimeoutError), ending_descendants(os.environ) as environ:  # noqa: PT012
        daemon = identify(int(subprocess.check_output("sleep 100 >&- & echo $!", shell=True, env=environ)))
        raise TimeoutError
    assert not daemon.is_running()
    assert [(each.code, f"process {daemon.pid} " in each.fact) for each in found] == [("program-killed", True)]


@avoids("program-killed")
def test_ctrl_c_lets_the_descendants_clean_up():
    with recorded() as found, pytest.raises(KeyboardInterrupt), ending_descendants(os.environ) as environ:  # noqa: PT012
        child = subprocess.Popen(["sleep", "100"], env=environ)
        raise KeyboardInterrupt
    child.terminate()
    assert (child.wait(), found) == (-signal.SIGTERM, [])

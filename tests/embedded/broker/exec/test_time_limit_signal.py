"""``--signal=SIG@0`` and ``exec.timelimit_signal`` choose the signal at a job's time limit."""

import signal
from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux.faults import time_out
from pytest_flux.protocol import changes

pytestmark = pytest.mark.slow
on_a_clock = pytest.mark.flux(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 2}})


@pytest.mark.since(changes.TIME_LIMIT_SIGNAL)
def test_the_signal_replaces_sigalrm(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.job(flux.run("flux submit -t1h --signal=USR2@0s sleep 600", check=True).stdout.strip())
        flux.run(f"flux job wait-event -p exec {job.id} shell.start", check=True)
        flux.faults.add(time_out(job=job))
        assert (job.wait().exit_code, job.status) == (128 + signal.SIGUSR2, "TIMEOUT")


@pytest.mark.since(changes.TIME_LIMIT_SIGNAL)
def test_an_invalid_signal_fails_the_job(engine):
    with pytest_flux.start(broker=engine) as flux:
        for value in ("TERM", "true", "0", "-1", "1000"):
            done = flux.run(f"flux run -S exec.timelimit_signal={value} echo ran")
            assert (done.returncode, done.stdout) == (1, "")
            [line] = done.stderr.splitlines()
            assert "system.exec" in line


@on_a_clock
@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("submit --signal=TERM@0 solver", 143),
        ("submit -N2 --signal=@0 solver", 138),
        ("submit --signal=TERM@0 --mock=9h", 143),
        ("batch -N2 --signal=TERM@0 --wrap flux run -N2 solver", 143),
        ("batch -N2 --signal=USR1@0 --wrap flux run -N2 solver", 138),
    ],
)
def test_on_a_virtual_clock(flux_instance, tmp_path, command, code):
    flux_instance.program("solver", takes="9h")
    flux_instance.run("flux " + command.replace(" ", " -t1h ", 1), cwd=tmp_path, check=True)
    [job] = flux_instance.wait_all()
    assert (job.status, job.wait().exit_code, job.runtime) == ("TIMEOUT", code, timedelta(hours=1))


@on_a_clock
def test_a_job_that_ignores_the_signal_is_killed(flux_instance):
    script = "trap '' USR1; trap 'exit 0' ALRM; sleep 36000 & wait"
    flux_instance.run(["flux", "submit", "-t1h", "--signal=USR1@0", "bash", "-c", script], check=True)
    [job] = flux_instance.wait_all()
    assert (job.status, job.wait().exit_code) == ("TIMEOUT", 128 + signal.SIGKILL)


@pytest.mark.flux(broker="embedded", clock="manual", conf={"pytest-flux": {"flux-version": "0.88.0"}})
def test_an_older_site_sends_sigalrm(flux_instance):
    flux_instance.run("flux submit -t1h -S exec.timelimit_signal=15 --mock=9h", check=True)
    [job] = flux_instance.wait_all()
    assert job.wait().exit_code == 128 + signal.SIGALRM

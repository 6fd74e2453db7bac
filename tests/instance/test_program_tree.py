"""A program that times out leaves no descendants, but its jobs go on."""

import signal

import pytest

import pytest_flux
from pytest_flux.system.process_table import has_exited


@pytest.mark.slow
def test_descendants_end_with_the_timeout():
    with pytest_flux.start(broker="embedded") as flux:
        script = (
            "flux submit --wait-event=exec.shell.start sleep 600; (sleep 600 & echo $!); sleep 600 & echo $!; wait"
        )
        with pytest.raises(pytest_flux.ProgramTimeout) as raised:
            flux.run(script, timeout=8)
        _, *pids = raised.value.stdout.split()
        assert [has_exited(int(pid)) for pid in pids] == [True, True]
        [job] = flux.jobs
        job.kill("USR1")
        assert job.wait() == 128 + signal.SIGUSR1

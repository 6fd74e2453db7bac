"""Commands that wait on the clock do not outlive both the instance and their parent."""

from __future__ import annotations

import subprocess

import psutil
import pytest

import pytest_flux
from tests.leaks import wait_for_end


@pytest.mark.slow
@pytest.mark.parametrize("command", ["sleep 2h", "timeout 1h sleep 2h", "solver"])
def test_an_orphan_exits_with_the_instance(command):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.program("solver", takes="2h")
        with flux.clock.follow():
            shell = subprocess.Popen(f"{command}; true", shell=True, env=flux.env)
            # Virtual time passes only when the command has begun to wait.
            with pytest.raises(subprocess.TimeoutExpired):
                shell.wait(60)
        orphans = psutil.Process(shell.pid).children(recursive=True)
        shell.kill()
        shell.wait()
    survivors = wait_for_end(orphans, 30)
    for process in survivors:
        process.kill()
    assert orphans
    assert survivors == []

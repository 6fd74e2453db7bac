"""Processes of instances that are found again by id and time of creation."""

from __future__ import annotations

import subprocess

import psutil

from pytest_flux.instance.ownership import is_running, wait_for_end


def test_a_process_that_nobody_has_reaped_has_ended() -> None:
    """As in containers whose init does not reap."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        created = psutil.Process(process.pid).create_time()
        assert not wait_for_end(process.pid, created, 0.01)
        assert process.stdin is not None
        process.stdin.close()
        assert wait_for_end(process.pid, created, 30)
        assert not is_running(process.pid, created)
        assert psutil.Process(process.pid).status() == psutil.STATUS_ZOMBIE

"""Processes of instances that are found again by id and time of creation."""

from __future__ import annotations

import subprocess

import psutil

from pytest_flux.instance.rundir_owner import identify


def test_a_zombie_process_counts_as_exited() -> None:
    """Zombies persist in containers whose init process does not reap them."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        owner = identify(process.pid)
        assert not owner.wait_for_end(0.01)
        assert process.stdin is not None
        process.stdin.close()
        assert owner.wait_for_end(30)
        assert not owner.is_running()
        assert psutil.Process(process.pid).status() == psutil.STATUS_ZOMBIE

"""Killing the processes of an orphaned rundir. test_attach.py covers ``--flux-sweep`` as a whole."""

import os
import subprocess

import psutil

from pytest_flux.plugin.sweep import _kill_processes


def test_killed_processes_have_exited_before_their_directory_is_removed(tmp_path):
    environ = {**os.environ, "FLUX_START_URI": f"local://{tmp_path}/start"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["sh", "-c", "echo; read line"], env=environ, **pipes) as process:
        process.stdout.readline()
        assert [pid for pid, _ in _kill_processes(str(tmp_path))] == [process.pid]
        # The process is our child, so without the wait it would still exist, at least as a zombie.
        assert not psutil.pid_exists(process.pid)

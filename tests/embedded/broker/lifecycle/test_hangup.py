"""The SIGHUP that a broker sends to its process group when it exits."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

# Like an interactive shell, this puts a pipeline into one process group, which its first command leads.
SHELL = """
import os, signal, subprocess, sys
from pytest_flux.system.optional_features import become_subreaper

command, adopts = sys.argv[1:]
if adopts:
    become_subreaper()
argv = [sys.executable, "-m", "pytest_flux", "--broker=embedded", "sh", "-c", command]
start = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0)
reader = subprocess.Popen("sort | cat", shell=True, stdin=start.stdout, process_group=start.pid)
try:
    print(start.wait(60), reader.wait(60))
except subprocess.TimeoutExpired:
    os.killpg(start.pid, signal.SIGKILL)
    raise
while adopts:
    try:
        os.wait()
    except ChildProcessError:
        break
"""


@pytest.mark.parametrize("adopts", ["", "adopts orphans"])
def test_pipeline_survives_but_background_of_the_command_does_not(adopts):
    # The reader finishes only after the end of `sleep`, which holds the pipe.
    argv = [sys.executable, "-c", SHELL, "sleep 1000 & echo b; echo a", adopts]
    assert subprocess.check_output(argv, text=True, timeout=200) == "a\nb\n0 0\n"

"""Real processes for the tests of guards. Each answers through a pipe, so a test need not wait to see it survive."""

import os
import subprocess
from contextlib import ExitStack

import pytest

from pytest_flux.environment.ownership.process import end_all, identify
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.system.process_table import parent_of

LOOP = "echo $$; while read line; do echo; done"
# Only this command gets the variables, not the shell around it.
PROGRAM = f"env \"$@\" sh -c '{LOOP}'"
CHILD = f"exec {PROGRAM}"
ORPHAN = f"exec 3<&0; {PROGRAM} <&3 &"
BELOW_SERVER = f"{PROGRAM}; true"

needs_names = pytest.mark.needs("writable /proc/self/comm")


class Program:
    """The process that runs LOOP in the script of ``shell``."""

    def __init__(self, shell):
        self.shell = shell
        self.pid = int(shell.stdout.readline())
        self.process = identify(self.pid)

    def is_alive(self):
        try:
            self.shell.stdin.write(b"\n")
        except BrokenPipeError:
            return False
        return bool(self.shell.stdout.readline())


def end(*processes):
    end_all(lambda: [each for each in processes if each.is_running()])


@pytest.fixture
def start():
    """Start a Program: ``start(ORPHAN, NAME="value")``."""

    def start(script=CHILD, /, **variables):
        command = ["sh", "-c", script, "sh", *(f"{name}={value}" for name, value in variables.items())]
        environ = {name: value for name, value in os.environ.items() if name != STARTED_BY}
        shell = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environ)
        program = Program(stack.enter_context(shell))
        stack.callback(end, program.process)
        if script == ORPHAN:
            shell.wait()
            if parent_of(program.pid) == os.getpid():
                pytest.skip("pytest adopts its own orphans")
        return program

    with ExitStack() as stack:
        yield start

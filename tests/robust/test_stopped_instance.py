"""The stand-ins of a stopped instance have no supervisor, but are still removed if pytest is killed."""

import os
import signal
import subprocess
import sys
import time

import psutil
import pytest

TEST = """
import os, signal

def test_it(flux_instance):
    solver = flux_instance.program("solver")
    flux_instance.stop()
    os.write(int(os.environ["PIPE"]), os.fsencode(solver.path) + b"\\n")
    signal.pause()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("victims", "name"), [("pytest", "t"), ("all of Python", "t"), ("pytest", "long" * 25)])
def test_nothing_is_left_after_a_kill_between_stop_and_start(short_path, victims, name):
    (tmpdir := short_path / name).mkdir()
    (short_path / "test_it.py").write_text(TEST)
    reader, writer = os.pipe()
    environ = {**os.environ, "TMPDIR": str(tmpdir), "PIPE": str(writer), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    argv = [sys.executable, "-m", "pytest", "-p", "flux", "--flux-broker=embedded", f"--basetemp={short_path}/b"]
    with (
        open(reader, "rb") as pipe,
        subprocess.Popen(argv, cwd=short_path, env=environ, pass_fds=[writer], stdout=subprocess.DEVNULL) as tester,
    ):
        os.close(writer)
        try:
            executable = os.fsdecode(pipe.readline().strip())
            assert os.path.exists(executable)
            if victims == "all of Python":
                for child in psutil.Process(tester.pid).children():
                    child.kill()
        finally:
            tester.send_signal(signal.SIGKILL)
    # The executable is PARENT/programs/program-XXX/bin/solver.
    parent = executable.rsplit("/", 4)[0]
    deadline = time.monotonic() + 60
    while (os.path.exists(parent) or os.listdir(tmpdir)) and time.monotonic() < deadline:
        time.sleep(0.02)
    assert (os.path.exists(parent), os.listdir(tmpdir)) == (False, [])

"""Reading the environment of other processes."""

import os
import subprocess
from unittest import mock

import pytest

from pytest_flux.system import process_table

pytestmark = pytest.mark.skipif(not process_table.has_proc(), reason="no /proc")


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 100_000])
def test_the_environment_is_complete_during_exec(size):
    script, value = 'exec /bin/sh -c "$0" "$0"', "x" * size
    with subprocess.Popen(["/bin/sh", "-c", script, script], env={"MARK": value}) as process:
        try:
            mark = f"MARK={value}\0".encode()
            assert sum(mark not in process_table.environment_of(process.pid) for _ in range(5000)) == 0
        finally:
            process.kill()


def test_an_empty_environment_or_a_zombie_causes_no_wait():
    with subprocess.Popen(["/bin/cat"], env={}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"x")
        assert process.stdout.read(1) == b"x"
        with mock.patch.object(process_table, "time") as time:
            assert process_table.environment_of(process.pid) == b""
            process.kill()
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
            assert process_table.environment_of(process.pid) == b""
        time.sleep.assert_not_called()

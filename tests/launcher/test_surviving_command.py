"""After a signal, a command that survives its SIGHUP does not cost the dump."""

import signal
import subprocess
import sys

import pytest

import pytest_flux

SCRIPT = "flux kvs put answer=42; trap '' HUP; echo up; exec sleep 600"


@pytest.mark.slow
def test_dump_is_written(engine, tmp_path):
    options = [f"--broker={engine}", "-s2", "--test-exit-timeout=5", "-Scontent.dump=dump.tgz"]
    command = [sys.executable, "-m", "pytest_flux", *options, "sh", "-c", SCRIPT]
    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as launcher:
        assert launcher.stdout.readline() == "up\n"
        launcher.terminate()
        _, errors = launcher.communicate(timeout=90)
    assert launcher.returncode == 128 + signal.SIGTERM
    assert "The command did not exit in time after SIGTERM: killed it" in errors
    with pytest_flux.open_dump(tmp_path / "dump.tgz") as dump:
        assert dump.kvs.get("answer") == b"42"

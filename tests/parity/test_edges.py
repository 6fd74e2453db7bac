"""Less common things that ordinary scripts do."""

from __future__ import annotations

import re
import socket
import subprocess
import sys

import pytest

import pytest_flux

pytestmark = pytest.mark.slow

SYSTEM_SCRIPTS = """
export FLUX_SYSTEM_SCRIPTS_LIBEXECDIR=lib FLUX_SYSTEM_SCRIPTS_CONFDIR=etc
mkdir -p lib/prolog.d etc/system
touch lib/prolog.d/a lib/prolog.d/b etc/system/housekeeping; chmod +x lib/prolog.d/a
flux admin system-scripts -v
flux config load <<END
[job-manager]
prolog = {command = ["flux-imp", "run", "prolog"], per-rank = true}
epilog = {command = ["echo", "done"]}
housekeeping = {command = ["true"], release-after = "1m"}
perilog = {log-ignore = ["^[[:upper:][:punct:]]+"]}
END
flux admin system-scripts | sed -n 1,2p
flux jobtap load perilog.so
flux admin system-scripts
"""
LISTING = """\
▸ prolog: not configured
  system: lib/prolog.d
    ✓ a
    ✗ not executable b

▸ epilog: not configured

▸ housekeeping: not configured
  site:
    ✗ etc/system/housekeeping (legacy, skips site scripts)

▸ prolog: configured but inactive
  (perilog plugin not loaded)
▸ prolog: enabled (per-rank=true)
  system: lib/prolog.d
    ✓ a
    ✗ not executable b
  site: etc/system/prolog.d
    (no scripts)

▸ epilog: enabled (per-rank=false)
  command: echo done

▸ housekeeping: enabled (release after 1m)
  command: true

"""


def _output(engine, directory, script):
    start = [sys.executable, "-m", "pytest_flux.launcher.flux_start", f"--broker={engine.name}", "-s2"]
    output = subprocess.check_output([*start, "sh", "-ec", script], env=engine.environ(), cwd=directory, timeout=120)
    return output.decode()


def test_system_scripts(engine, tmp_path):
    assert _output(engine, tmp_path, SYSTEM_SCRIPTS) == LISTING


def test_a_task_runs_two_pmi_programs_in_a_row(engine, tmp_path):
    script = "flux run -N2 sh -ec 'flux start flux getattr size; flux start flux getattr size'"
    assert _output(engine, tmp_path, script) == "2\n2\n"


@pytest.mark.parametrize("command", ["submit true", "batch -n1 --wrap true", "alloc -n1 --bg", "getattr size"])
def test_a_line_is_printed_in_a_single_write_with_pythonunbuffered(engine, monkeypatch, tmp_path, command):
    """Otherwise, the job ids of parallel commands that share a pipe run together."""
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    # Each write becomes one datagram.
    reader, writer = socket.socketpair(type=socket.SOCK_DGRAM)
    with reader, writer, pytest_flux.start(broker=engine.name) as instance:
        environ = {**instance.env, "PYTHONUNBUFFERED": "1", "FLUX_URI_RESOLVE_LOCAL": "1"}
        subprocess.run(["flux", *command.split()], env=environ, cwd=tmp_path, stdout=writer, check=True, timeout=60)
        assert re.fullmatch(r"\w+\n", reader.recv(100, socket.MSG_DONTWAIT).decode())

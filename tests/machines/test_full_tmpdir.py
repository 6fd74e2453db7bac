"""A test may fill TMPDIR. The clock goes on, and errors name the disk."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.needs("user namespaces")]

SCRIPT = """
import os, subprocess, pytest_flux

with pytest_flux.start(broker="embedded", clock="manual") as flux:
    start = flux.clock.advance(1)
    subprocess.run('cat /dev/zero > "$TMPDIR/fill"', shell=True, capture_output=True)
    # The log of jumps has room until the end of its last page.
    while not any(each.code == "records-lost" for each in flux.lifecycle.findings.unreported):
        assert (flux.clock.advance(1) - start).total_seconds() < 50_000
        flux.lifecycle.findings.read()
    try:
        pytest_flux.start(broker="embedded")
    except pytest_flux.InstanceError as error:
        print(error)
    os.unlink(os.environ["TMPDIR"] + "/fill")
"""


def test_the_clock_moves_and_a_failed_start_names_the_disk(short_path):
    mount = 'mount -t tmpfs -o size=6m tmpfs "$0" && TMPDIR=$0 exec "$@"'
    command = ["unshare", "-Urm", "sh", "-c", mount, short_path, sys.executable, "-c", SCRIPT]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)
    assert f"no space is left in {short_path}" in done.stdout

"""Jobs on a full disk: their events stay in memory until there is room again."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.embedded.postmortem.small_disk import disk, on_small_disk

__all__ = ["disk"]

SCRIPT = """
cat /dev/zero >{disk}/ballast
flux run true; echo first $?
flux submit --quiet true; echo second $?
flux ping --count=1 broker >&2; echo ping $?
rm {disk}/ballast
flux kvs put --sync a=1
flux run echo ran; echo third $?
"""


def test_the_first_job_on_a_full_disk(disk: Path) -> None:
    done = on_small_disk(disk, f"$START -Sstatedir={disk}/state sh -c '{SCRIPT.format(disk=disk)}'", megabytes=4)
    lines = done.stdout.splitlines()
    assert lines == ["first 0", "second 0", "ping 0", "ran", "third 0"], done.stderr
    assert "content store: No space left on device" in done.stderr
    assert "Traceback" not in done.stderr


STEPS = """
fill() {{ head -c $((($(df --output=avail -k {disk} | tail -n 1) - $1) * 1024)) /dev/zero >>{disk}/ballast; }}
for room in 0 4 12 24 48; do
    flux submit --quiet sh -c "read line <{disk}/fifo"
    running=$(flux job last)
    flux job wait-event --quiet $running start
    fill $room
    echo go >{disk}/fifo
    flux run true && echo completed
    flux kvs put --sync a=$room
    flux job wait-event --quiet --timeout=20 $running clean && echo completed
    flux ping --count=1 broker >&2 || echo silent
    rm {disk}/ballast
    flux kvs put b=$room && flux run echo room again && echo completed
done
flux jobs --filter=active -no "active {{id}}"
flux jobs -ano "{{status}}"
"""


@pytest.mark.slow
def test_jobs_complete_however_little_disk_space_is_left(disk: Path) -> None:
    os.mkfifo(disk.parent / "fifo")
    script = STEPS.format(disk=disk).replace(f"{disk}/fifo", str(disk.parent / "fifo"))
    done = on_small_disk(disk, f"$START -Sstatedir={disk}/state sh -c '{script}'", megabytes=6)
    lines = done.stdout.splitlines()
    assert lines.count("room again") == 5, done.stderr
    assert lines.count("completed") == lines.count("COMPLETED")
    assert set(lines) == {"room again", "completed", "COMPLETED"}
    assert "No space left on device" in done.stderr
    assert "Traceback" not in done.stderr

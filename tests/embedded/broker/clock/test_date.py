"""`date` shows the time of the clock while processes follow it, and only then."""

from __future__ import annotations

import subprocess
import time

import pytest

from pytest_flux import flux_instance

instance = flux_instance(broker="embedded", clock="manual", attrs={"clock.start": "946728000.25"}, scope="module")


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        # Each reading of a fraction is a millisecond later than the one before.
        ("+%s.%2N", "946728000.25"),
        ("-d now +%s.%2N", "946728000.25"),
        ("-d '1 hour ago' +%s.%2N", "946724400.25"),
        ("-d 10:30 +%N", "000000000"),
        ("'+%F %T'", "2000-01-01 14:00:00"),
        ("-uIseconds", "2000-01-01T12:00:00+00:00"),
        ("-d '+1 hour' +%s", "946731600"),
        ("-u --date=yesterday '+%F %T'", "1999-12-31 12:00:00"),
        ("-d '1 month' -I", "2000-02-01"),
        ("-d 10:30 '+%F %R'", "2000-01-01 10:30"),
        ("-d 2024-03-01 '+%F %R'", "2024-03-01 00:00"),
        ("-ud @86400 +%F", "1970-01-02"),
    ],
)
def test_while_processes_follow_the_clock(instance, tmp_path, arguments, expected):
    if "GNU" not in subprocess.getoutput("date --version"):
        pytest.skip("needs GNU date")
    env = {**instance.env, "PYTEST_FLUX_FOLLOW": str(tmp_path), "TZ": "EET-2"}
    assert instance.run(f"date {arguments}", env=env, check=True).stdout == f"{expected}\n"


def test_date_shows_real_time_outside_follow(instance, tmp_path):
    before = int(time.time())
    for more in ({}, {"PYTEST_FLUX_FOLLOW": str(tmp_path / "removed")}):
        assert int(instance.run("date +%s", env={**instance.env, **more}, check=True).stdout) >= before

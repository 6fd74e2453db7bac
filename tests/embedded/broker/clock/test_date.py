"""`date` shows the time of the clock while processes follow it, and otherwise the real time."""

from __future__ import annotations

import itertools
import subprocess
import sys
import time

import pytest

from pytest_flux import flux_instance, start
from pytest_flux.clock.commands.date import at_time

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


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs GNU date")
@pytest.mark.parametrize("zone", ["CET-1CEST,M3.5.0,M10.5.0/3", "<+0545>-5:45"])
def test_common_forms_need_no_python(tmp_path, local_zone, zone):
    # Europe turns its clocks back half an hour later.
    now = 1919293200 - 1800
    absolute = ["@5", "2024-03-01 + 2 days", "20240301", "3/4/2001", "Mar 3, 2001", "3 Mar 2001 10:00"]
    absolute += ["Sat Jan  1 00:00:00 UTC 2000", "Sat, 01 Jan 2000 00:00:00 +0000", "01-Mar-2024"]
    absolute += ["Sat Jan  1 00:00:00 UTC 2000 + 1 hour", "March 3 2024 10:00"]
    relative = ["now", "tomorrow", "+1hour", "now + 90 min", "2 days ago", "last month", "-20000101 seconds"]
    relative += ["", "5", "1 2 days", "10:30", "Mar 3", "3 Mar +2 days", "monday", "3/4", "20000101 seconds UTC"]
    local_zone(zone)
    with start(broker="embedded", clock="manual", attrs={"clock.start": str(now)}) as flux:
        env = {**flux.env, "PYTEST_FLUX_FOLLOW": str(tmp_path), "PYTEST_FLUX_PYTHON": "echo"}
        for text, options in itertools.product(absolute + relative, (["+%s"], ["-u", "-R"])):
            arguments = ["-d", text, *options]
            shown = flux.run(["date", *arguments], env=env, check=True).stdout
            assert shown == subprocess.check_output(["date", *at_time(arguments, now * 10**9)], text=True), text
        assert flux.run(["date", "+%s.%N"], env=env, check=True).stdout == f"{now}.000000000\n"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs GNU date")
def test_concurrent_readings_differ(instance, tmp_path):
    script = "for i in 1 2 3 4; do (for j in 1 2 3 4 5; do date +%s%N; done; date -f - +%s%N <<< now) & done; wait"
    env = {**instance.env, "PYTEST_FLUX_FOLLOW": str(tmp_path)}
    readings = instance.run(["bash", "-c", script], env=env, check=True).stdout.split()
    assert len({int(each) // 10**6 for each in readings}) == 24


def test_a_fraction_despite_a_limit_on_files(instance, tmp_path):
    env = {**instance.env, "PYTEST_FLUX_FOLLOW": str(tmp_path)}
    done = instance.run("ulimit -f 0; date +%s.%N", env=env, check=True)
    assert (done.stdout.partition(".")[0], done.stderr) == ("946728000", "")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs GNU date")
def test_all_commands_show_real_time_under_run(tmp_path):
    script = """
        date +%s; date -d now +%s; echo now | date -f - +%s
        flux clock advance 1d > /dev/null
        date +%s; touch file; stat -c %Y file; date -r file +%s; find file -mmin -10 -printf '%Ts\\n'
    """
    with start(broker="embedded", clock="manual") as flux:
        before = int(time.time()) - 1
        shown = list(map(int, flux.run(script, cwd=tmp_path, check=True, timeout=120).stdout.split()))
    assert [before <= each <= time.time() for each in shown] == [True] * 7


def test_each_call_of_run_has_the_same_environment(instance):
    assert instance.run(["env"]).stdout == instance.run(["env"]).stdout


def test_date_shows_real_time_in_plain_commands(instance, tmp_path):
    before = int(time.time())
    for more in ({}, {"PYTEST_FLUX_FOLLOW": str(tmp_path / "removed")}):
        assert int(subprocess.check_output(["date", "+%s"], env={**instance.env, **more})) >= before

"""On a virtual clock, a date means what it means to GNU date at the same time.

``faketime`` gives GNU date that time. For machines without it, one test starts the virtual clock at the real time.
"""

from __future__ import annotations

import itertools
import os
import shlex
import shutil
import subprocess
import time

import pytest

from pytest_flux import start

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif("GNU" not in subprocess.getoutput("date --version"), reason="needs GNU date"),
]

DAYS = ["", "Mar 3", "3 Mar", "12/25", "Feb 29", "monday", "next sat", "third tue", "2024-03-01", "Mar 3 2001"]
TIMES = ["", "02:30", "9pm", "1200", "10:00 +0200"]
DISTANCES = ["", "+1 day", "90 minutes ago", "last month", "tomorrow"]
ODD = ["20240301", "now", "5", "@-1.5", "1 2 days", "soon", "noon", "UTC", "EST", "2 fri", "1 fortnight (comment)"]
ODD += [
    'TZ="JST-9" 09:00',
    'TZ="CST6" now',
    'TZ="JST-9" monday',
    "Mar 3 +1 day 1200",
    "yesterday Mar 3 2001",
]
TEXTS = [" ".join(filter(None, parts)) for parts in itertools.product(DAYS, TIMES, DISTANCES)] + ODD

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
FORMAT = "+%F_%T%z"


def script_for(texts, date="date"):
    return "".join(f"{date} -d {shlex.quote(text)} {FORMAT} 2>/dev/null || echo invalid\n" for text in texts)


def results(texts, script, environ):
    output = subprocess.check_output(["sh"], input=script, env=environ, text=True)
    return dict(zip(texts, output.splitlines(), strict=True))


@pytest.fixture
def clock_at(tmp_path):
    """Return the environment of a process that follows a clock, which stands at the given time."""
    instances = []

    def clock_at(now, zone):
        instances.append(flux := start(broker="embedded", clock="manual", attrs={"clock.start": str(now)}))
        return {**flux.env, "PYTEST_FLUX_FOLLOW": str(tmp_path), "TZ": zone, "LC_ALL": "C"}

    yield clock_at
    for flux in instances:
        flux.stop()


@pytest.mark.skipif(not shutil.which("faketime"), reason="needs faketime")
@pytest.mark.parametrize(
    ("share", "now", "zone"),
    [
        pytest.param(0, 946767600, "UTC0", id="2000"),
        pytest.param(1, 1901149200 - 1800, BERLIN, id="spring"),
        pytest.param(2, 1919293200 + 1800, BERLIN, id="autumn"),
    ],
)
def test_like_gnu_date_on_a_faked_clock(clock_at, share, now, zone):
    texts = TEXTS[share::3]
    faked = {**os.environ, "TZ": zone, "FAKETIME_FMT": "%s"}
    expected = results(texts, script_for(texts, f"faketime -f {now} date"), faked)
    assert results(texts, script_for(texts), clock_at(now, zone)) == expected


def test_like_gnu_date_at_the_real_time(clock_at):
    now = int(time.time())
    # It is about noon in this zone, so the day cannot change during the test.
    zone = f"ZZZ{time.gmtime(now).tm_hour - 12:+}"
    # Each of these has a time of day or means midnight, so it stays the same while the real clock runs.
    texts = [" ".join(parts) for parts in itertools.product(DAYS[1:], TIMES[:2], DISTANCES[:3])]
    expected = results(texts, script_for(texts), {**os.environ, "TZ": zone})
    environ = clock_at(now, zone)
    assert results(texts, script_for(texts), environ) == expected
    # This form runs in Python, as find and touch do.
    listed = subprocess.run(
        ["date", "-f", "-", FORMAT], input="\n".join(texts), env=environ, text=True, capture_output=True
    )
    assert listed.stdout.split() == [each for each in expected.values() if each != "invalid"]


def test_dates_that_depend_on_the_clock(clock_at, tmp_path):
    # Monday, 2001-01-01 23:00 UTC. Tokyo is a day ahead.
    environ = clock_at(978390000, "UTC0")
    expected = {
        'TZ="JST-9" 09:00': "2001-01-02_00:00:00+0000",
        "2 fri": "2001-01-12_00:00:00+0000",
        "Mar 3 +1 day 1200": "2001-03-04_12:00:00+0000",
        "Feb 29": "invalid",
    }
    assert results(expected, script_for(expected), environ) == expected
    script = f"""cd {tmp_path}; touch -d 'TZ="JST-9" 07:00' file; date -r file {FORMAT}
        find file -newermt 'TZ="JST-9" 06:59' ! -newermt 'TZ="JST-9" 07:01'"""
    assert subprocess.check_output(["sh", "-ec", script], env=environ) == b"2001-01-01_22:00:00+0000\nfile\n"


def test_a_time_that_exists_only_in_another_year_is_invalid(clock_at):
    # In 2000, this zone skips the hour after 02:00 on 12 March. That is seldom so in the real year.
    environ = clock_at(946684800, "AAA0BBB,M3.2.0,M11.1.0")
    done = subprocess.run(["date", "-d", "Mar 12 02:30"], env=environ, text=True, capture_output=True)
    assert (done.returncode, done.stdout) == (1, "")
    assert "Mar 12 02:30" in done.stderr


def test_a_relative_date_in_odd_surroundings(clock_at):
    script = """date -d tomorrow +%F <&-
        echo tomorrow | while read -r day; do date -d $day +%F; done
        (ulimit -f 0; export TMPDIR=/missing; date -d tomorrow +%F; date --debug -d tomorrow +%F 2>/dev/null <&-)"""
    assert subprocess.check_output(["sh", "-ec", script], env=clock_at(946684800, "UTC0")) == b"2000-01-02\n" * 4

"""The commands of the virtual clock in other time zones and locales."""

import locale
import os
import subprocess
import time

import pytest

from pytest_flux.clock.commands import date
from pytest_flux.clock.commands.common import parse_duration

SPRING, AUTUMN = 1901149200, 1919293200
"""The moments at which Europe changes its clocks in 2030."""


@pytest.fixture
def berlin(local_zone):
    local_zone("CET-1CEST,M3.5.0,M10.5.0/3")


@pytest.mark.parametrize(
    "text", ["now", "+10 minutes", "1 hour ago", "tomorrow", "yesterday", "12:00", 'TZ="CST6" now']
)
def test_date_counts_as_gnu_does_when_clocks_change(berlin, tmp_path, text):
    file = tmp_path / "reference"
    file.touch()
    for now in (change + offset for change in (SPRING, AUTUMN) for offset in (-84600, -1800, 1800, 84600)):
        # touch has the parser of date, but can count from the time of a file.
        os.utime(file, (now, now))
        subprocess.run(["touch", "-r", file, "-d", text, file], check=True)
        arguments = date.at_time(["-d", text, "+%s"], now * 1_000_000_000)
        assert int(subprocess.check_output(["date", *arguments])) == file.stat().st_mtime, time.ctime(now)


def test_a_decimal_comma_is_valid_only_in_a_locale_that_has_one(monkeypatch):
    # Few machines have such a locale installed.
    monkeypatch.setattr(locale, "setlocale", lambda *_: "")
    with pytest.raises(ValueError, match="1,5"):
        parse_duration("1,5h")
    monkeypatch.setattr(locale, "localeconv", lambda: {"decimal_point": ","})
    assert parse_duration("1,5h") == parse_duration("1.5h") == 5400

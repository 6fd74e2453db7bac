"""Dates as users write them."""

from __future__ import annotations

import subprocess
from datetime import datetime

import pytest

from pytest_flux.embedded.commands.dates import parse_date, parse_iso_or_date, parse_timestamp
from pytest_flux.embedded.commands.flux import main
from pytest_flux.environment import site_environ

NOW = datetime(2024, 3, 1, 10, 0).timestamp()  # noqa: DTZ001 - users mean their own time


DATES = [
    ("3pm", "2024-03-01 15:00"),
    ("tomorrow 15:30", "2024-03-02 15:30"),
    ("2030-01-31 12:00", "2030-01-31 12:00"),
    ("March 3", "2024-03-03 10:00"),
    ("Mar 3 3pm", "2024-03-03 15:00"),
    ("Tomorrow 3pm", "2024-03-02 15:00"),
    # The next such day: a job that begins then does not begin at once.
    ("Mar 1", "2024-03-01 10:00"),
    ("Jan 31", "2025-01-31 10:00"),
    ("feb 3 2025", "2025-02-03 10:00"),
    ("1h", "2024-03-01 11:00"),
    ("2.5d", "2024-03-03 22:00"),
    ("in 10 m", "2024-03-01 10:10"),
    ("1 hour ago", "2024-03-01 09:00"),
    ("next monday", "2024-03-04 00:00"),
    ("-90m", "2024-03-01 08:30"),
]


@pytest.mark.parametrize(("text", "expected"), DATES)
def test_dates(text: str, expected: str) -> None:
    assert parse_date(text, NOW) == datetime.fromisoformat(expected).timestamp()


@pytest.mark.parametrize("text", ["5", "10ms", "1hs", "1h30m", "2030-01-31T12:00:00"])
def test_what_is_no_duration(text: str) -> None:
    with pytest.raises(ValueError, match=f'Invalid datetime: "{text}"'):
        parse_date(text, NOW)


@pytest.mark.system_flux
def test_flux_core_reads_the_same_dates(system_flux):
    program = (
        "import datetime, sys, flux.util\n"
        f"for text in sys.argv[1:]: print(flux.util.parse_datetime(text, datetime.datetime.fromtimestamp({NOW})))"
    )
    command = [system_flux, "python", "-c", program, *(text for text, _ in DATES)]
    lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
    assert [line[:16] for line in lines] == [expected for _, expected in DATES]


@pytest.mark.parametrize(
    ("version", "text", "expected"),
    [
        ("", "20300131", datetime.fromisoformat("2030-01-31").timestamp()),
        ("", "203001311", 203001311),
        ("", "2030013.", 2030013),
        ("0.90.0", "20300131", 20300131),
        ("0.90.0", "20301301", 20301301),
    ],
)
def test_eight_digits_are_a_date(monkeypatch, version, text, expected):
    monkeypatch.setenv(site_environ.VERSION, version)
    assert parse_timestamp(text, NOW) == expected


@pytest.mark.parametrize(("command", "status"), [("jobs", 1), ("watch", 2)])
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("20211301", '--since: Invalid datetime: "20211301"'),
        ("-1g", "--since: invalid Flux standard duration"),
        ("never", '--since: Invalid datetime: "never"'),
        ("29991231", "--since=29991231 appears to be in the future"),
    ],
)
@pytest.mark.usefixtures("bed")
def test_errors_of_since(capsys, command, status, text, message):
    assert main([command, f"--since={text}"]) == status
    assert capsys.readouterr().err == f"flux-{command}: ERROR: {message}\n"


def test_our_own_commands_read_iso_8601():
    assert parse_iso_or_date("1970-01-02T02:00:00+02:00", NOW) == parse_iso_or_date("1970-01-02T00:00Z", NOW) == 86400
    assert parse_iso_or_date("in 10 m", NOW) == NOW + 600

"""Moments as users write them."""

from __future__ import annotations

from datetime import datetime

import pytest

from pytest_flux.embedded.commands.dates import parse_moment

NOW = datetime(2024, 3, 1, 10, 0).timestamp()  # noqa: DTZ001 - users mean their own time


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("3pm", "2024-03-01 15:00"),
        ("tomorrow 15:30", "2024-03-02 15:30"),
        ("2030-01-31 12:00", "2030-01-31 12:00"),
        ("March 3", "2024-03-03 00:00"),
        ("Mar 3 3pm", "2024-03-03 15:00"),
        ("Tomorrow 3pm", "2024-03-02 15:00"),
        # The next such day: a job that begins then does not begin at once.
        ("Mar 1", "2024-03-01 00:00"),
        ("Jan 31", "2025-01-31 00:00"),
        ("feb 3 2025", "2025-02-03 00:00"),
        ("1h", "2024-03-01 11:00"),
        ("2.5d", "2024-03-03 22:00"),
        ("in 10 m", "2024-03-01 10:10"),
        ("1 hour ago", "2024-03-01 09:00"),
        # strptime's own year has no such day.
        ("Feb 29", "2028-02-29 00:00"),
    ],
)
def test_dates(text: str, expected: str) -> None:
    assert parse_moment(text, NOW) == datetime.fromisoformat(expected).timestamp()


@pytest.mark.parametrize("text", ["5", "10ms", "1hs", "1h30m"])
def test_what_is_no_duration(text: str) -> None:
    with pytest.raises(ValueError, match=f'Invalid datetime: "{text}"'):
        parse_moment(text, NOW)

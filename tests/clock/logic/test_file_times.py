"""Converting the times of files, with a scripted log and scripted clocks."""

from __future__ import annotations

import os
from unittest import mock

import pytest

from pytest_flux.clock.following import file_times
from pytest_flux.clock.following.file_times import FileTimes

MS, SECOND, HOUR = 10**6, 10**9, 3600 * 10**9
YEAR = 365 * 24 * HOUR
REAL_START, START = 10**18 + SECOND // 2, 5 * 10**17
REAL, NOW = REAL_START + 30 * SECOND, START + 2 * HOUR


@pytest.fixture
def reader(tmp_path, monkeypatch):
    """Make readers of a log in which the clock has jumped by an hour after every ten real seconds."""
    monkeypatch.setattr(file_times, "read_file_clock", lambda: REAL - MS)
    monkeypatch.setattr(file_times, "time", mock.Mock(time_ns=lambda: REAL, **{"sleep.side_effect": AssertionError}))

    def reader():
        times = FileTimes(f"{tmp_path}/clock.d")
        times.refresh()
        return times

    for seconds, moment in (0, START), (10, START), (20, START + HOUR):
        reader().end_moment(REAL_START + seconds * SECOND, moment, is_exact=False)
    return reader


@pytest.mark.parametrize(
    ("stamp", "moment"),
    [
        (REAL_START - 7 * SECOND, START - 7 * SECOND),
        (REAL_START, START),
        (REAL_START + 5 * SECOND, START + 5 * MS),
        (REAL_START + 10 * SECOND, START + 10 * MS),
        (REAL_START + 15 * SECOND, START + HOUR + 5 * MS),
    ],
)
def test_both_directions(reader, stamp, moment):
    assert (reader().to_virtual(stamp, NOW, REAL), reader().to_real(moment, NOW, REAL)) == (moment, stamp)


@pytest.mark.parametrize(
    ("seconds", "moment", "is_guessed"),
    [(-3, START - 3 * SECOND, False), (5, START + 4500_000, False), (10, START + HOUR + 499_999, True)],
)
def test_a_stamp_in_whole_seconds(reader, tmp_path, seconds, moment, is_guessed):
    (tmp_path / "clock.d").mkdir()
    assert reader().to_virtual(10**18 + seconds * SECOND, NOW, REAL) == moment
    assert (tmp_path / "clock.d" / "guessed").exists() == is_guessed


def test_the_present_and_the_future(reader):
    stamps = REAL, REAL + SECOND, START + 1
    assert [reader().to_virtual(stamp, NOW, REAL) for stamp in stamps] == [NOW + 10 * MS, NOW + SECOND, START + 1]
    assert [reader().to_real(NOW + ahead, NOW, REAL) for ahead in (0, SECOND)] == [REAL - MS, REAL - MS + SECOND]
    assert [reader().is_recent(stamp) for stamp in (REAL_START, REAL_START + 1)] == [False, True]


def test_a_moment_that_the_clock_has_jumped_over(reader):
    halfway = START + 5 * MS + HOUR // 2
    assert reader().to_real(halfway, NOW, REAL) == REAL_START + 10 * SECOND + file_times._GAP // 2


def test_without_a_log_nothing_is_converted(tmp_path):
    times = FileTimes(f"{tmp_path}/missing/clock.d")
    times.end_moment(REAL, NOW, is_exact=False)
    times.refresh()
    assert (times.to_virtual(REAL, NOW, REAL), times.to_real(NOW, NOW, REAL), times.is_recent(REAL)) == (REAL, NOW, 0)


def test_new_entries_are_read_once(reader):
    times = reader()
    times.end_moment(REAL, NOW, is_exact=False)
    for _ in range(2):
        times.refresh()
    assert times._ends == [REAL_START + seconds * SECOND for seconds in (0, 10, 20, 30)]


def test_a_copy_gets_the_stamp_of_a_recent_original(reader, monkeypatch):
    monkeypatch.setattr(file_times, "_MOST_ORIGINALS", 1)
    times, stamps = reader(), [REAL_START + seconds * SECOND + 1 for seconds in (1, 2, 3)]
    first, second = (times.to_virtual(stamp, NOW, REAL) for stamp in stamps[:2])
    assert [times.make_stamp(moment, NOW, REAL) for moment in (first, second)] == stamps[:2]
    times.to_virtual(stamps[2], NOW, REAL)
    assert (times.to_real(first, NOW, REAL), reader()._pins) == (stamps[0] - 1, {})


def test_others_read_a_stamp_back_exactly(reader):
    times, moments = reader(), [START + HOUR // 2 + nanoseconds for nanoseconds in (0, 1, 0)]
    stamps = [times.make_stamp(moment, NOW, REAL) for moment in moments]
    assert stamps == [stamps[0], stamps[0] + 1, stamps[0]]
    assert [reader().to_virtual(stamp, NOW, REAL) for stamp in stamps] == moments


@pytest.mark.parametrize(
    ("moment", "is_kept"),
    [
        (START - YEAR, True),
        (START - YEAR + 1, False),
        (NOW + 2 * YEAR, False),
        ((NOW + REAL) // 2 - 1, False),
        ((NOW + REAL) // 2, True),
    ],
)
def test_a_distant_date_is_written_as_it_is(reader, moment, is_kept):
    assert (reader().make_stamp(moment, NOW, REAL) == moment) == is_kept


def test_a_future_stamp_is_moved_when_its_moment_comes(reader, tmp_path):
    for name, moment, stamp in ("due", NOW, 1), ("later", NOW + 1, 1), ("rewritten", NOW, 2):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, ns=(3 * SECOND, stamp * SECOND))
        reader().note_future(str(tmp_path / name), SECOND, moment)
    times = FileTimes(f"{tmp_path}/clock.d")
    times._originals[NOW] = SECOND
    times.restamp(NOW)
    found = [(tmp_path / name).stat() for name in ("due", "later", "rewritten")]
    assert [round(each.st_mtime) for each in found] == [REAL // SECOND, 1, 2]
    assert (found[0].st_atime, times._futures) == (3, {NOW + 1})


@pytest.mark.parametrize(("lags", "sleeps"), [([MS, 0, -1], 2), ([50 * MS], 0)])
def test_the_end_of_a_moment_waits_briefly_for_the_clock_of_files(reader, monkeypatch, lags, sleeps):
    monkeypatch.setattr(
        file_times, "read_file_clock", mock.Mock(side_effect=[REAL + file_times._GAP - lag for lag in lags])
    )
    file_times.time.sleep.side_effect = None
    reader().end_moment(REAL, NOW, is_exact=True)
    assert file_times.time.sleep.call_count == sleeps

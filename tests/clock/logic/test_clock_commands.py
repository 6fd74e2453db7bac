"""The arguments that our ``date``, ``stat``, ``find`` and ``touch`` pass to the system's commands."""

from __future__ import annotations

import os
import subprocess
import sys
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux.clock.commands import common, converter, date, find, main, parsing, stat, touch

SECOND = 1_000_000_000
NOW = 946_728_000
"""Saturday, 2000-01-01 12:00 UTC."""

pytestmark = pytest.mark.skipif(sys.platform == "darwin", reason="only the GNU commands are converted")


@pytest.mark.parametrize("word", ["", "-1", "1_0", "nan", " -1"])
def test_invalid_durations(word):
    with pytest.raises(ValueError):  # noqa: PT011 - the system's command explains the mistake
        common.parse_duration(word)


def test_the_real_command_is_the_next_on_path(tmp_path, monkeypatch, capsys):
    for name in ("before", "ours", "plain", "after"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "date").touch(0o644 if name == "plain" else 0o755)
    monkeypatch.setattr(common, "SLEEP_DIRECTORY", str(tmp_path / "ours"))
    monkeypatch.setenv("PATH", ":".join(f"{tmp_path}/{name}" for name in ("before", "ours", "plain", "after")))
    assert common.find_real_command("date") == f"{tmp_path}/after/date"
    with pytest.raises(SystemExit, match=r"^125$"):
        common.run_real_command("timeout", ["-x"])
    assert capsys.readouterr().err == "timeout: invalid arguments: '-x'\n"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("+%s", f"-d|@{NOW}|+%s"),
        ("+%N", f"-d|@{NOW}.000005000|+%N"),
        ("-Ins", f"-d|@{NOW}.000005000|-Ins"),
        ("010100002001", "010100002001"),
        ("-f|/missing", "-f|/missing"),
        ("-u|-r|/missing", "-r|/missing|-u"),
        ("-ud|tomorrow", f"-d|@{NOW + 86400}.000005000|-u"),
        ("-d|@-1.5", "-d|@-1.500000000"),
        ("-ud|soon", "-d|soon|-u"),
    ],
)
def test_date(arguments, expected):
    assert "|".join(date.at_time(arguments.split("|"), NOW * 10**9 + 5000)) == expected


def test_date_on_macos(monkeypatch):
    monkeypatch.setattr(date, "sys", SimpleNamespace(platform="darwin"))
    assert date.at_time(["+%s"], NOW * 10**9) == ["-r", str(NOW), "+%s"]


def test_only_future_times_are_noted(monkeypatch):
    monkeypatch.setattr(converter, "FileTimes", times := mock.Mock())
    monkeypatch.setattr(converter, "read_clock", mock.Mock(side_effect=[1000, None]))
    monkeypatch.setenv(converter.clock_socket.VARIABLE, "/clock")
    at_1000 = converter.Converter()
    for moment in 1000, 1001:
        at_1000.make_stamp(moment, ["/file"])
    assert [call[0] for call in times().mock_calls] == ["refresh", "make_stamp", "make_stamp", "note_future"]
    with pytest.raises(LookupError):
        converter.Converter()


@pytest.fixture
def passed_on(monkeypatch, tmp_path):
    """Return the arguments that the system's command gets. Stamps are 100 s behind the clock, and dates are "@5"."""
    (tmp_path / "file").touch()
    os.utime(tmp_path / "file", ns=(SECOND, 2 * SECOND))
    monkeypatch.chdir(tmp_path)
    clock = SimpleNamespace(now=NOW * SECOND + 100 * SECOND, make_stamp=lambda moment, _: moment)
    clock.to_virtual, clock.to_real = (lambda stamp: stamp + 100 * SECOND), (lambda moment: moment - 100 * SECOND)
    clock.is_ambiguous, clock.last_virtual_stamp = (lambda _: False), None
    clock.is_real_date = lambda _: False
    own_files = SimpleNamespace(is_own=lambda _: True)
    clock.protected_files = lambda: own_files
    real = mock.Mock(side_effect=SystemExit)
    monkeypatch.setattr(main, "Converter", lambda: clock)
    for module in (find, parsing, touch):
        monkeypatch.setattr(module, "parse_date", lambda text, now: now + 5 * SECOND)
    for module in (find, main, stat, touch):
        monkeypatch.setattr(module, "run_real_command", real)

    def passed_on(line):
        name, *arguments = line.split()
        with pytest.raises(SystemExit):
            main.main(name, "clock", "", arguments)
        return " ".join(real.call_args.args[1]).replace(".000000000", "").replace(".100000000", "")

    return passed_on


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("find -mmin -1", f"-newermt @{NOW - 60}"),
        ("find -atime +0", f"( ! -newerat @{NOW - 86400} )"),
        ("find -cmin 2", f"( -newerct @{NOW - 120} ! -newerct @{NOW - 60} )"),
        ("find -newermt soon", f"-newermt @{NOW + 5}"),
        ("touch -c -d soon file", f"-c -d @{NOW + 105} -- file"),
        ("touch -t 01010100 file", f"-d @{NOW + 105} -- file"),
        ("touch -r file -d soon other", "-d @107 -- other"),
    ],
)
def test_times_in_arguments_are_converted(passed_on, line, expected):
    assert passed_on(line) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        *("stat file", "stat -c %Y", "stat -c %n file", "stat -f file"),
        *("find -mmin", "find -mmin soon", "find -name 5", "find -newermt", "find -printf", "find -printf %%"),
        *("find -name -mmin -o -name 5", "find -exec echo -mmin 5", "find -D", "find -fprintf -mmin 5"),
        *("touch file", "touch -r file other", "touch -r file -t 01010100 other", "touch -t soon file"),
    ],
)
def test_other_arguments_are_passed_on(passed_on, line):
    assert passed_on(line) == line.partition(" ")[2]


@pytest.mark.parametrize(
    "form", ["%X,%15Y,%-15Y,%.2Y,%.Y,%%Y %n", "%y|%.10z|%40x", "%W %w %.3W", "%s\\n%Z"], ids=range(4)
)
@pytest.mark.parametrize("option", ["-Lc", "--printf"])
def test_stat_formats_times_as_the_system_does(tmp_path, capfd, option, form):
    paths = [tmp_path / name for name in ("first", "missing", "with\nnewline")]
    paths[0].touch()
    paths[2].touch()
    arguments = [str(paths[0]), option, form, *map(str, paths)]
    with pytest.raises(SystemExit, match=r"^1$"):
        stat.run(arguments, SimpleNamespace(to_virtual=lambda stamp: stamp))
    ours = capfd.readouterr()
    subprocess.run(["stat", *arguments], check=False)
    assert ours == capfd.readouterr()


def test_stat_converts_the_time_of_each_file(tmp_path, capfd):
    for seconds in (1, 2):
        (tmp_path / str(seconds)).touch()
        os.utime(tmp_path / str(seconds), (seconds, seconds))
    with pytest.raises(SystemExit, match=r"^0$"):
        stat.run(["-c%Y", f"{tmp_path}/1", f"{tmp_path}/2"], SimpleNamespace(to_virtual=lambda stamp: stamp * 100))
    assert capfd.readouterr().out == "100\n200\n"


def test_the_digits_of_touch():
    dates = [touch._date_of_digits(text, NOW * SECOND) for text in ("03040506", "200103040506.07")]
    assert dates == ["2000-03-04 05:06:0", "2001-03-04 05:06:07"]

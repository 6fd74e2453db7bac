"""The environment and the requests of processes that follow the clock, and the sleeps of those that do not."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux.clock.inspection import real_sleep
from pytest_flux.clock.inspection.thread_states import RUNNING, UNKNOWN, state_of
from pytest_flux.environment import following


@pytest.mark.parametrize("original", [{}, {"PYTHONPATH": "/mine"}])
def test_an_invitation_lasts_as_long_as_its_directory(tmp_path, original):
    environ, directory = dict(original), tmp_path / "clock.d"
    directory.mkdir()
    for gone in None, f"{tmp_path}/other":
        assert following.lacks(environ, str(directory))
        following.update(environ, f"{tmp_path}/clock")
        assert not following.lacks(environ, str(directory))
        assert following.lacks({**environ, "PYTHONPATH": "/mine"}, str(directory))
        following.update(environ, gone)
        assert environ == original


@pytest.mark.parametrize("environ", [{"PYTEST_FLUX_CLOCK": "/other"}, {b"A": b"1"}])
def test_some_environments_are_left_alone(environ):
    assert not following.lacks(environ, "/clock.d")


def test_requests_wait_for_their_answer(tmp_path, monkeypatch):
    connection, directory = mock.Mock(), f"{tmp_path}/clock.d"
    monkeypatch.setattr(following, "socket", lambda *_: connection)
    (tmp_path / "clock.jobs").write_text("2")
    for path in "/f1", "/f1/ƒ2":
        monkeypatch.setenv(following.JOB_PATH, path)
        following.report_off_clock(directory)
    following.move_instance(directory, 1)
    following.set_alarm(directory, 1)
    assert [call[0] for call in connection.mock_calls] == ["connect", "sendall", "recv", "close"] * 3
    assert [call.args[0].split(b'"')[1] for call in connection.sendall.mock_calls] == [
        b"off_clock",
        b"reach",
        b"alarm",
    ]


@pytest.mark.parametrize(
    ("call", "threads", "expected"),
    [
        ("230 0 0 0x10 0 0 0", b"1", 16),
        ("230 1 1 0x10 0 0 0", b"1", 15),
        ("230 0 1 0x10 0 0 0", b"1", 14),
        ("230 0 1 0 0 0 0", b"1", None),
        ("230 0 0 0x10 0 0 0", b"2", None),
        ("270 0 0 0 0 0x20 0", b"1", 32),
        ("270 3 0 0x10 0 0x20 0", b"1", None),
        ("running", b"1", None),
    ],
)
def test_the_rest_of_a_real_sleep(monkeypatch, call, threads, expected):
    table = SimpleNamespace(read_file=lambda *_: call.encode(), read_status=lambda _: [threads] * 18)
    monkeypatch.setattr(real_sleep, "process_table", table)
    monkeypatch.setattr(real_sleep, "time", SimpleNamespace(monotonic=lambda: 1, time=lambda: 2))
    monkeypatch.setattr(real_sleep, "os", system := mock.Mock(**{"uname.return_value.machine": "x86_64"}))
    # The seconds at each address are the address, and address 0 cannot be read.
    system.pread = lambda _, __, address: real_sleep.struct.pack("qq", address - 1, 10**9) if address else b""
    assert (real_sleep.seconds_left(1), system.close.call_count) == (expected, system.open.call_count)


def test_a_process_that_wakes_while_its_sleep_is_read_has_no_time_left(monkeypatch):
    """``seconds_left()`` returns None if the process wakes up while the duration is being read from its memory.

    The memory then holds unrelated data, which could look like a very long sleep and make the clock jump.
    """
    read_seconds = real_sleep._read_seconds

    def wake_and_read(pid, address):
        sleeper.send_signal(signal.SIGUSR1)
        sleeper.stdout.readline()
        return read_seconds(pid, address)

    code = "import signal, time; signal.signal(signal.SIGUSR1, lambda *_: print()); print(); time.sleep(1000)"
    with subprocess.Popen([sys.executable, "-ISuc", code], stdout=subprocess.PIPE) as sleeper:
        try:
            sleeper.stdout.readline()
            while (state := state_of(sleeper.pid, sleeper.pid)) == RUNNING:
                time.sleep(0.001)
            if state == UNKNOWN or real_sleep.seconds_left(sleeper.pid) is None:
                pytest.skip("this system does not show the length of a sleep")
            monkeypatch.setattr(real_sleep, "_read_seconds", wake_and_read)
            assert real_sleep.seconds_left(sleeper.pid) is None
        finally:
            sleeper.kill()

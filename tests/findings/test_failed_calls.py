"""The table of failed commands and requests is bounded, safe to share, and never harms its writer."""

import errno
import fcntl
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from pytest_flux.findings import failed_calls
from pytest_flux.findings.failed_calls import COMMAND, REQUEST, FailedCall, FailedCalls


@pytest.fixture
def table(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_FLUX_STARTED_BY", raising=False)
    table = FailedCalls()
    table.open(str(tmp_path), exclusive=True)
    yield table
    table.clear()
    table.close()


@pytest.fixture
def record(tmp_path):
    return lambda name, code=COMMAND: failed_calls.record(FailedCall(code, name), f"local://{tmp_path}/local-0")


def counts(table):
    return [(each.name, each.repeats) for each in table.read()]


@pytest.mark.parametrize(
    ("first", "second", "is_repeat"),
    [
        ("ƒ2UzHM", "ƒayJyxh", True),
        ("f2UzHM", "fayJYXH", True),
        ("16777216", "1258291200000", True),
        ("0x1000000", "0x12500000000", True),
        ("job.0000.0000.0100.0000.R", "job.0000.0125.0000.0000.R", True),
        ("finished", "future", False),
        ("frame1", "frame2", False),
        ("--count=1", "--count=2", False),
    ],
)
def test_only_job_ids_may_differ_between_repeats(table, record, first, second, is_repeat):
    record(f"flux jobs {first}")
    record(f"flux jobs {second}")
    assert [(each.repeats, each.has_other_ids) for each in table.read()] == (
        [(2, True)] if is_repeat else [(1, False)] * 2
    )


def test_dates_and_names_are_no_job_ids(table, record):
    for key in ("results.20240101", "results.20240102", "f32x2", "f64x4", "state.ƒ2UzHM", "state.ƒayJyxh"):
        record(f"flux kvs get {key}")
    assert [each.repeats for each in table.read()] == [1, 1, 1, 1, 2]


@pytest.mark.parametrize("other", [None, 1, 2, 5])
def test_dropped_calls_are_disconnected_only_if_all_were(table, tmp_path, other):
    for number in range(20):
        call = FailedCall(COMMAND, f"flux kvs get {number}", is_disconnected=number != other)
        failed_calls.record(call, f"local://{tmp_path}/local-0")
    assert [each.name for each in table.read() if not each.is_disconnected] == ([] if other is None else [""])


def test_first_and_latest_calls_are_kept(table, record, tmp_path):
    [file] = tmp_path.iterdir()
    reserved = file.stat().st_size
    record("request", REQUEST)
    for number in range(100):
        record(f"{number} {'x' * 5000}")
        record("poll")
    request, first, dropped, *latest, poll = counts(table)
    assert (request, poll) == (("request", 1), ("poll", 100))
    assert first[0].startswith("0 x")
    assert latest[-1][0].startswith("99 x")
    assert dropped == ("", 99 - len(latest))
    assert file.stat().st_size == reserved


def test_simultaneous_failures_are_all_counted(table, record, monkeypatch):
    monkeypatch.setattr(failed_calls, "_LOCK_TIMEOUT", 60)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(record, ["same"] * 200))
    assert counts(table) == [("same", 200)]


def test_a_suspended_writer_blocks_nobody(table, record, tmp_path, monkeypatch):
    monkeypatch.setattr(failed_calls, "_LOCK_TIMEOUT", 0.01)
    with next(tmp_path.iterdir()).open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        record("lost")
    assert counts(table) == []


def test_file_system_without_locks(table, record, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(failed_calls.fcntl, "flock", refuse)
    record("kept")
    assert counts(table) == [("kept", 1)]


def test_workers_of_a_shared_instance_are_separate(record, tmp_path, monkeypatch):
    table = FailedCalls()
    table.open(str(tmp_path), exclusive=False)
    for name, pid in (("ours", os.getpid()), ("theirs", os.getpid() + 1)):
        monkeypatch.setenv("PYTEST_FLUX_STARTED_BY", f"{pid}-abc")
        record(name)
    found = counts(table)
    table.close()
    assert found == [("ours", 1)]
    assert not list(tmp_path.iterdir())


def test_other_files_are_left_alone(record, tmp_path):
    record("outside any test")
    assert not list(tmp_path.iterdir())
    (tmp_path / "precious").write_text("[]\n")
    (tmp_path / failed_calls._FILE).symlink_to("precious")
    record("through a link")
    assert (tmp_path / "precious").read_text() == "[]\n"


def test_a_damaged_table_recovers_with_the_next_test(table, record, tmp_path):
    next(tmp_path.iterdir()).write_text("[[")
    record("lost")
    assert counts(table) == []
    table.clear()
    record("kept")
    assert counts(table) == [("kept", 1)]


def test_a_suspended_writer_is_awaited_once(table, record, tmp_path, monkeypatch):
    monkeypatch.setattr(failed_calls, "_LOCK_TIMEOUT", 0.01)
    with next(tmp_path.iterdir()).open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        record("lost")
        monkeypatch.setattr(failed_calls.time, "sleep", lambda _: pytest.fail("has waited again"))
        record("lost")
    record("kept")
    assert counts(table) == [("kept", 1)]


@pytest.fixture
def interrupt(monkeypatch):
    """Run a signal handler while the next call is being recorded."""
    merge, previous = failed_calls._merge, signal.getsignal(signal.SIGUSR1)

    def interrupted_merge(*arguments):
        signal.raise_signal(signal.SIGUSR1)
        return merge(*arguments)

    monkeypatch.setattr(failed_calls, "_merge", interrupted_merge)
    yield lambda handler: signal.signal(signal.SIGUSR1, handler)
    signal.signal(signal.SIGUSR1, previous)


def test_a_signal_handler_does_not_wait_for_its_own_thread(table, record, interrupt, monkeypatch):
    monkeypatch.setattr(failed_calls.time, "sleep", lambda _: pytest.fail("has waited"))
    interrupt(lambda *_: record("inner"))
    record("outer")
    assert counts(table) == [("outer", 1)]


@pytest.mark.parametrize("kind", [TimeoutError, ValueError])
def test_the_error_of_a_signal_handler_gets_through(table, record, interrupt, kind):
    def give_up(number, frame):
        raise kind

    interrupt(give_up)
    with pytest.raises(kind):
        record("interrupted")


def test_mocks_of_re_see_no_call(table, record):
    with mock.patch.multiple("re", sub=mock.DEFAULT, compile=mock.DEFAULT) as mocks:
        record("ƒ2UzHM")
        record("ƒayJyxh")
    assert [each.call_count for each in mocks.values()] == [0, 0]
    assert counts(table) == [("ƒ2UzHM", 2)]

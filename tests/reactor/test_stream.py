"""Streams: buffered writing, ends from either side, and peers that do not read."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.limits import UNREAD_IN_MEMORY
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.stream import Spool, Stream
from pytest_flux.system import unpatched

MEGABYTE = 1 << 20


class Pair:
    """A stream, its peer as plain socket, and what the stream has called back with."""

    def __init__(self, limit: int) -> None:
        self.reactor = Reactor()
        ours, self.peer = socket.socketpair()
        self.peer.setblocking(False)
        self.received = b""
        self.closed = 0
        self.stream = Stream(self.reactor, ours, self._receive, self._close, limit=limit)

    def _receive(self, data: bytes) -> None:
        self.received += data

    def _close(self) -> None:
        self.closed += 1

    def work(self) -> None:
        """Do what there is to do now."""
        # Each run has at least one round, even if a busy machine lets the whole delay pass before it.
        for _ in range(5):
            self.reactor.call_later(0.004, self.reactor.stop)
            self.reactor.run()

    def read_all(self) -> bytes:
        """What the peer gets until there is no more."""
        got = b""
        while True:
            try:
                data = self.peer.recv(MEGABYTE)
            except BlockingIOError:
                before = len(got)
                self.work()
                try:
                    data = self.peer.recv(MEGABYTE)
                except BlockingIOError:
                    assert len(got) == before
                    return got
            if not data:
                return got
            got += data


@pytest.fixture
def pair() -> Iterator[Pair]:
    pair = Pair(8 * MEGABYTE)
    yield pair
    pair.stream.close()
    pair.peer.close()
    pair.reactor.close()


def test_data_comes_as_it_is_sent(pair: Pair) -> None:
    pair.peer.send(b"abc")
    pair.work()
    pair.peer.send(b"def")
    pair.work()
    assert (pair.received, pair.closed) == (b"abcdef", 0)


def test_many_small_messages_of_one_round_are_sent_together(pair: Pair) -> None:
    for number in range(100):
        pair.stream.write(b"%d," % number)
    assert pair.peer.recv(MEGABYTE) == b"0,", "the first does not wait"
    assert pair.stream.unsent > 0
    pair.reactor.call_soon(pair.reactor.stop)
    pair.reactor.run()
    assert pair.peer.recv(MEGABYTE) == b"".join(b"%d," % number for number in range(1, 100))
    assert pair.stream.unsent == 0


def test_a_close_loses_nothing_of_its_round(pair: Pair) -> None:
    for number in range(3):
        pair.stream.write(b"%d" % number)
    pair.stream.close()
    assert pair.read_all() == b"012"


def test_when_below_fires_after_batched_writes(pair: Pair) -> None:
    drained: list[int] = []
    pair.stream.write(b"first")
    pair.stream.write(b"second")
    pair.stream.when_below(0, lambda: drained.append(pair.stream.unsent))
    pair.work()
    assert drained == [0]


def test_peer_gets_in_order_what_it_is_slow_to_read(pair: Pair) -> None:
    chunks = [bytes([number]) * 100_000 for number in range(40)]
    for chunk in chunks:
        pair.stream.write(chunk)
    assert pair.read_all() == b"".join(chunks)
    assert pair.stream.is_open


def test_end_of_the_peer_is_told_once(pair: Pair) -> None:
    pair.peer.send(b"last")
    pair.peer.close()
    pair.work()
    pair.work()
    assert (pair.received, pair.closed, pair.stream.is_open) == (b"last", 1, False)
    pair.stream.write(b"too late")
    pair.stream.close()
    assert pair.closed == 1


def test_writing_to_a_peer_that_is_gone_tells_its_end_later(pair: Pair) -> None:
    pair.peer.close()
    pair.stream.write(b"x")
    # Not from within write: whoever writes is in the middle of something.
    assert pair.closed == 0
    pair.work()
    assert pair.closed == 1


def test_last_words_are_read_although_the_peer_takes_nothing_more(pair: Pair) -> None:
    def part() -> None:
        pair.peer.send(b"last")
        pair.peer.close()
        pair.stream.write(b"x")

    # Within a round of the reactor, which has not seen that there is something to read.
    pair.reactor.call_later(0.0, part)
    pair.work()
    assert (pair.received, pair.closed, pair.stream.is_open) == (b"last", 1, False)


def test_last_words_of_a_peer_that_was_behind(pair: Pair) -> None:
    left: list[int] = []
    pair.stream.write(bytes(4 * MEGABYTE))
    pair.stream.when_below(1, lambda: left.append(pair.stream.unsent))
    pair.peer.send(b"last")
    pair.peer.close()
    pair.work()
    assert (pair.received, pair.closed, pair.stream.is_open) == (b"last", 1, False)
    assert left == [0]


def test_a_local_close_does_not_run_the_close_callback(pair: Pair) -> None:
    pair.stream.close()
    pair.work()
    assert (pair.closed, pair.peer.recv(1)) == (0, b"")


def test_flushing_close_sends_everything_first(pair: Pair) -> None:
    data = bytes(4 * MEGABYTE)
    pair.stream.write(data)
    pair.stream.close(flush=True)
    pair.stream.write(b"too late")
    assert pair.read_all() == data
    assert not pair.stream.is_open
    assert pair.closed == 0


def test_peer_that_does_not_read_is_cut_off(pair: Pair) -> None:
    for _ in range(10):
        pair.stream.write(bytes(MEGABYTE))
    pair.work()
    assert (pair.closed, pair.stream.is_open) == (1, False)


def test_nothing_follows_what_a_peer_got_that_is_cut_off(pair: Pair) -> None:
    pair.stream.write(bytes(10 * MEGABYTE))
    assert pair.peer.recv(MEGABYTE)
    pair.stream.write(b"tail")
    assert not pair.read_all().endswith(b"tail")
    assert pair.closed == 1


def test_rest_is_read_at_once(pair: Pair) -> None:
    pair.peer.send(bytes(100_000))
    pair.peer.close()
    pair.stream.read_rest()
    assert (len(pair.received), pair.closed) == (100_000, 1)
    pair.stream.read_rest()


def test_read_rest_reads_available_data_and_keeps_a_live_peer(pair: Pair) -> None:
    pair.peer.send(b"abc")
    pair.stream.read_rest()
    assert (pair.received, pair.closed, pair.stream.is_open) == (b"abc", 0, True)


# Bytes in a file: in their order, without a name, and gone when they were read.


@given(st.lists(st.one_of(st.binary(max_size=100), st.integers(0, 150)), max_size=30))
def test_first_in_first_out(tmp_path_factory: pytest.TempPathFactory, steps: list[bytes | int]) -> None:
    spool = Spool(str(tmp_path_factory.getbasetemp()))
    written = read = b""
    for step in steps:
        if isinstance(step, bytes):
            spool.write(step)
            written += step
        elif len(spool):
            read += spool.read(step)
        assert len(spool) == len(written) - len(read)
    while len(spool):
        read += spool.read(7)
    assert read == written
    spool.close()


def test_a_spool_has_no_visible_file(tmp_path: Path) -> None:
    spool = Spool(str(tmp_path))
    spool.write(b"x" * 100)
    assert list(tmp_path.iterdir()) == []
    spool.close()
    assert len(spool) == 0


def test_a_directory_that_is_gone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pytest_flux.reactor.stream.UNREAD_ON_FULL_DISK", 0)
    with pytest.raises(FileNotFoundError):
        Spool(f"{tmp_path}/missing").write(b"x")


@pytest.mark.slow
def test_a_stream_keeps_the_order_between_memory_and_file(tmp_path: Path) -> None:
    reactor = Reactor()
    ours, peer = socket.socketpair()
    stream = Stream(reactor, ours, lambda _: None, lambda: None, limit=1 << 30, spool=str(tmp_path))
    expected = bytearray()
    drained: list[int] = []
    for number in range(3000):
        data = number.to_bytes(4, "big") * 2500
        stream.write(data)
        expected += data
    assert stream.unsent > 4 * UNREAD_IN_MEMORY
    for size in (UNREAD_IN_MEMORY, 0):
        stream.when_below(size, lambda size=size: drained.append(size))  # type: ignore[misc]
    got = bytearray()
    peer.setblocking(False)

    def read() -> None:
        nonlocal got
        got += peer.recv(1 << 20)
        if len(got) > len(expected) // 2 and len(expected) < 31_000_000:
            # More comes while there is something in the file.
            stream.write(b"late" * 250_000)
            expected.extend(b"late" * 250_000)
        if len(got) == len(expected):
            reactor.stop()

    reactor.on_readable(peer.fileno(), read)
    late = reactor.call_later(20, reactor.stop)
    reactor.run()
    late.cancel()
    assert bytes(got) == bytes(expected)
    assert drained == [UNREAD_IN_MEMORY, 0]
    assert stream.unsent == 0
    stream.close()
    peer.close()
    reactor.close()


def test_data_waits_in_memory_while_the_disk_is_full(tmp_path: Path) -> None:
    spool = Spool(f"{tmp_path}/later")
    spool.write(b"ab")
    assert spool.read(1) == b"a"
    (tmp_path / "later").mkdir()
    spool.write(b"cd")
    with mock.patch.object(unpatched.os, "pwrite", side_effect=OSError):
        spool.write(b"ef")
    assert len(spool) == 5
    assert spool.read(9) + spool.read(9) == b"bcdef"
    assert not spool
    spool.close()


def test_a_full_disk_cuts_the_peer_off_at_a_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the spool file cannot be written, the stream closes once its unread data exceeds the memory limit."""
    monkeypatch.setattr("pytest_flux.reactor.stream.UNREAD_ON_FULL_DISK", 200_000)
    reactor = Reactor()
    ours, peer = socket.socketpair()
    closed: list[None] = []
    stream = Stream(
        reactor, ours, lambda _: None, lambda: closed.append(None), limit=1 << 30, spool=f"{tmp_path}/missing"
    )
    for _ in range(UNREAD_IN_MEMORY // 50_000 + 10):
        stream.write(b"x" * 100_000)
    reactor.call_later(0.0, reactor.stop)
    reactor.run()
    assert closed == [None]
    assert not stream.is_open
    peer.close()
    reactor.close()
    assert os.listdir(tmp_path) == []

"""The memory that the processes of one ``follow(processes=True)`` block share.

It is a directory beside the clock socket (``environment/following.py``). The file ``board`` has the time, so every
process reads the same time without sending a message. Each member has a file, named after its process id, in which it
declares its waits. Values are aligned 64-bit integers, and each has one writer at a time.
"""

from __future__ import annotations

import math
import mmap
import struct
from collections.abc import Sequence

from pytest_flux.clock.following import polls
from pytest_flux.system.unpatched import os

NEVER = 2**63 - 1

# The fields of the board. Times are in microseconds since the epoch.
NOW = 0  # The time, as the driver has set it.
AHEAD = 1  # The time of the last local jump of any process.
REACHED = 2  # The time of the instance.
LESSEE = 3  # The member that may jump locally,
LIMIT = 4  # up to but excluding this time.
ENDED = 5  # The system's monotonic nanoseconds at the end of the block; 0 before that.
START = 6  # The time at the start of the block,
MONOTONIC = 7  # and the monotonic nanoseconds that the test saw then.
STRETCHES = 8  # Whether the block has ``stretch``.
ANSWERS_LATE = 9  # Whether a fault delays the instance's answers.
DEBUGGED = 10  # The member that is stopped in a debugger.
STRETCH_LIMIT = 11  # The duration of ``stretch``; 0 for True and False.
EVENT = 12  # The time of the last shared event (``stretch.py``).
HAS_STRETCHED = 13  # Whether a member's wait has been lengthened. The driver resets it.
ELAPSED = 14  # ``os.times().elapsed`` minus ``time.monotonic()``, in units of ``monotonic.ELAPSED_UNIT``.
_FIELDS = 15

_HEADER = struct.Struct("9q")
_MOST_THREADS = 500
_POLLS = _HEADER.size + 8 * _MOST_THREADS
_TABLE_SIZE = _POLLS + polls.SIZE


def _map_file(path: str, size: int, flags: int) -> mmap.mmap:
    descriptor = os.open(path, os.O_RDWR | flags, 0o600)
    try:
        if flags & os.O_CREAT:
            os.ftruncate(descriptor, size)
        return mmap.mmap(descriptor, size)
    finally:
        os.close(descriptor)


class Board:
    """The shared values, in ``fields``. Raises OSError or ValueError if there is no board in ``directory``."""

    def __init__(self, directory: str, *, create: bool = False) -> None:
        self.directory = directory
        self._memory = _map_file(f"{directory}/board", 8 * _FIELDS, os.O_CREAT if create else 0)
        self.fields = memoryview(self._memory).cast("q")

    def close(self) -> None:
        """Keep only a private copy of the values, for threads that still read them."""
        # The mapping and its descriptor are closed with their last reference.
        self.fields = memoryview(bytearray(self.fields.tobytes())).cast("q")
        del self._memory


class Declaration:
    """What a member has declared about its threads."""

    def __init__(self, data: bytes) -> None:
        deadline, event, after_event, waits, *flags, count = _HEADER.unpack_from(data)
        is_polled, is_busy, is_released, has_socket_timeouts = flags
        self.deadline: float = math.inf if deadline in (0, NEVER) else deadline
        """The earliest deadline of its threads."""
        self._event: int = event
        self._after_event: float = self.deadline if after_event in (0, NEVER) else after_event
        self.waits: int = waits
        """A number that grows with each wait."""
        self.is_polled = bool(is_polled)
        """Whether a thread only notices the end of its wait if the member is asked to check."""
        self.is_busy = bool(is_busy)
        """Whether a thread is starting, or expects a prompt answer from a broker."""
        self.is_released = bool(is_released)
        """Whether a thread has been released by another one, and is due for that reason."""
        self.has_socket_timeouts = bool(has_socket_timeouts)
        """Whether it has set SO_RCVTIMEO or SO_SNDTIMEO, so that a blocking call may have a real timeout."""
        self.running: Sequence[int] = struct.unpack_from(f"{count}q", data, _HEADER.size)
        """The ids of the followed threads that are not in one of our waits."""
        self._data = data

    def read_polls(self) -> polls.Polls:
        """The polls of its busiest thread."""
        return polls.Polls.decode(self._data[_POLLS:])

    def deadline_after(self, event: int) -> float:
        """The earliest deadline, given the last shared event. A sleeping member cannot update its declaration."""
        return self.deadline if event == self._event else self._after_event


class Table:
    """The file in which this process declares its waits. Raises OSError."""

    has_socket_timeouts = False
    """Set on the class, because a forked process inherits the sockets."""

    def __init__(self, directory: str) -> None:
        self._path = f"{directory}/{os.getpid()}"
        self._memory: mmap.mmap | bytearray = _map_file(self._path, _TABLE_SIZE, os.O_CREAT)

    def declare(
        self,
        deadline: float,
        waits: int,
        running: list[int],
        *,
        is_polled: bool,
        is_busy: bool,
        is_released: bool = False,
        event: int = 0,
        after_event: float = math.inf,
    ) -> None:
        """See :class:`Declaration`. ``after_event`` replaces the deadline once ``event`` is outdated."""
        del running[_MOST_THREADS:]
        values = (
            int(min(deadline, NEVER)),
            event,
            int(min(after_event, NEVER)),
            waits,
            is_polled,
            is_busy,
            is_released,
            self.has_socket_timeouts,
            len(running),
            *running,
        )
        data = struct.pack(f"{len(values)}q", *values)
        self._memory[: len(data)] = data

    def share_polls(self, busiest: polls.Polls) -> None:
        """See :meth:`Declaration.read_polls`."""
        self._memory[_POLLS:] = busiest.encode()

    def detach(self) -> None:
        """Stop writing to the file. A forked process must not overwrite the declaration of its parent."""
        self._memory = bytearray(_TABLE_SIZE)

    def remove(self) -> None:
        """Remove the file, so that this process no longer counts as a member."""
        try:
            os.unlink(self._path)
        except OSError:
            # The block has ended.
            return


def read_declaration(directory: str, pid: int) -> Declaration | None:
    """Read the table of a member; None if it has none, or is still creating it."""
    try:
        descriptor = os.open(f"{directory}/{pid}", os.O_RDONLY)
    except FileNotFoundError:
        return None
    try:
        return read_table(descriptor)
    finally:
        os.close(descriptor)


def read_table(descriptor: int) -> Declaration | None:
    """As :func:`read_declaration`, for a table that is open."""
    data = os.pread(descriptor, _TABLE_SIZE, 0)
    return Declaration(data) if len(data) == _TABLE_SIZE else None

"""The standard input of a stand-in process, which the test reads in its place.

A stand-in cannot know whether the real program reads its input. Waiting for the end could hang, because the input of
``flux submit`` never ends, and reading could steal the lines of ``while read line; do solver; done``. So unless the
test asks for the input, the stand-in never waits for it, and consumes only a pipe that was made for this process.
"""

from __future__ import annotations

import errno
import stat
from contextlib import suppress

from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.process_table import has_exited, name_of, parent_of
from pytest_flux.system.unpatched import _thread, os, select, time

MAX_KEPT = 16 << 20
"""The most bytes that a call records."""

_MAX_DISCARDED = 1 << 30
"""After this many bytes the pipe is closed, so that ``yes | solver`` finishes."""

_RECHECK_MS = 100


class Input:
    """The input of the process ``pid``, which runs the program ``name``. It owns ``descriptor``."""

    def __init__(self, name: str, descriptor: int | None, pid: int, timeout: float) -> None:
        self._prefix = f"program({name!r}): call.stdin"
        self._descriptor = descriptor
        self._pid = pid
        self._timeout = timeout
        self._lock = _thread.allocate_lock()
        self._pieces: list[bytes] = []
        self._size = 0
        self.was_read = self.is_awaited = self._is_complete = self._is_abandoned = self._is_left = False
        mode = stat.S_IFCHR if descriptor is None else os.fstat(descriptor).st_mode
        self._is_file = stat.S_ISREG(mode)
        self._is_stream = stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)

    def leave_to_program(self) -> None:
        """Neither read nor record the input, because the process becomes a program that needs it."""
        self._is_left = True
        self._lock.acquire()
        self._close_and_unlock()
        self._is_stream = self._is_file = False

    def read(self) -> bytes:
        """Return the whole input. Raises TimeoutError if it does not end, RuntimeError if it was not recorded."""
        if self._is_left:
            raise RuntimeError(
                f"{self._prefix}: with exec=, the input goes to the executed program, and is not recorded"
            )
        self.was_read = True
        too_late = TimeoutError(f"{self._prefix}: the input did not end within {self._timeout:g} s")
        if not self._lock.acquire(timeout=self._timeout):
            raise too_late
        # The input may come from a process that sleeps on the clock.
        hold = acting_for.hold or (lambda _: None)
        hold(False)
        try:
            if self._descriptor is not None and not self._read_to_end(time.monotonic() + self._timeout):
                raise too_late
        finally:
            hold(True)
            self._lock.release()
        if self._size > MAX_KEPT:
            raise RuntimeError(f"{self._prefix}: the input exceeds the limit of {MAX_KEPT >> 20} MiB")
        if self._is_stream and not self._is_complete:
            raise RuntimeError(
                f"{self._prefix}: the program did not wait for the end of its input, which comes from a job's client "
                "or is shared with a script; pass reads_stdin=True to program()"
            )
        return b"".join(self._pieces)

    def wait_for_end(self) -> None:
        """Read the input for as long as the process lives, as a real program would."""
        with self._lock:
            while not self._read_to_end(time.monotonic() + _RECHECK_MS / 1000):
                if self._is_abandoned or has_exited(self._pid):
                    break
                self.is_awaited = True
            self.is_awaited = False

    def release(self, *, is_recorded: bool) -> None:
        """Take what can be had without delaying the process or affecting others. Then close the descriptor."""
        self._lock.acquire()
        if self._is_stream and not self._is_complete and self._is_own_pipe():
            try:
                _thread.start_new_thread(self._drain_and_close, ())
            except RuntimeError as error:
                self._close_and_unlock()
                raise OSError(errno.EAGAIN, str(error)) from None
            return
        try:
            if is_recorded and not self._is_complete:
                self._copy_without_consuming()
        finally:
            self._close_and_unlock()

    def abandon(self) -> None:
        """Stop reading, and wait for the thread that does it."""
        self._is_abandoned = True
        with self._lock:
            pass

    def _drain_and_close(self) -> None:
        try:
            self._read_to_end(float("inf"))
        finally:
            self._close_and_unlock()

    def _close_and_unlock(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)
        self._lock.release()

    def _is_own_pipe(self) -> bool:
        assert self._descriptor is not None
        parent = parent_of(self._pid)
        try:
            is_inherited = os.path.samestat(os.stat(f"/proc/{parent}/fd/0"), os.fstat(self._descriptor))
        except OSError:
            return False
        return not is_inherited and name_of(parent) != "flux-shell"

    def _copy_without_consuming(self) -> None:
        descriptor = self._descriptor
        if descriptor is None:
            return
        with suppress(OSError):
            if self._is_file:
                self._record_piece(os.pread(descriptor, MAX_KEPT + 1, os.lseek(descriptor, 0, os.SEEK_CUR)))
            elif self._is_stream and self._poll_events(0) & select.POLLHUP:
                # All writers have finished, as for a here-document, so the content fits back into the pipe.
                writer = os.open(f"/proc/self/fd/{descriptor}", os.O_WRONLY | os.O_NONBLOCK)
                try:
                    self._record_piece(os.read(descriptor, MAX_KEPT) if self._poll_events(0) else b"")
                    os.write(writer, self._pieces[-1])
                    self._is_complete = True
                finally:
                    os.close(writer)

    def _read_to_end(self, deadline: float) -> bool:
        """Return whether there is nothing more to read."""
        while (self._is_file or self._is_stream) and not self._is_complete and self._size <= _MAX_DISCARDED:
            assert self._descriptor is not None
            if self._is_abandoned or time.monotonic() > deadline:
                return False
            with suppress(BlockingIOError):
                if self._poll_events(_RECHECK_MS):
                    self._is_complete = not self._record_piece(self._read_piece(self._descriptor))
        return True

    @staticmethod
    def _read_piece(descriptor: int) -> bytes:
        try:
            return os.read(descriptor, 1 << 20)
        except BlockingIOError:
            raise
        except OSError:
            # For example, `nohup` leaves a descriptor that is open only for writing.
            return b""

    def _record_piece(self, piece: bytes) -> bool:
        self._size += len(piece)
        if self._size <= MAX_KEPT:
            self._pieces.append(piece)
        return bool(piece)

    def _poll_events(self, milliseconds: int) -> int:
        assert self._descriptor is not None
        poll = select.poll()
        poll.register(self._descriptor, select.POLLIN)
        return sum(events for _, events in poll.poll(milliseconds))

"""The table of the `flux` commands and the requests through the bindings that have failed during a test.

Clients write it, because brokers see no usage errors, and cannot tell a mistake from a routine probe. The table lies
beside the file of ``log.py``. A loop may fail without end, so the table is rewritten under a lock instead of growing:
it counts repeats, and keeps only the first and latest calls. Its space is reserved before a test can fill the disk.

The first line of the file is the table in JSON. A writer must fail in its own way, so it ignores every error here.
Writers may be programs that have mocked ``os`` or ``json``, so this module uses neither for the file, and avoids
``time.time()``.
"""

from __future__ import annotations

import errno
import posix
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from pytest_flux import _host
from pytest_flux.environment import scratch
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.findings.rejection_log import job_of
from pytest_flux.protocol.json_value import compact_ascii, loads
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.signal_errors import is_from_signal_handler
from pytest_flux.system.unpatched import _thread, fcntl, open, os, time

COMMAND, REQUEST = "command-failed", "request-failed"
C_BINDINGS = "c-bindings"
"""The code of an entry that is no call: a program has loaded Flux's C module, whose requests are not recorded."""

DISCONNECTED = (errno.ECONNREFUSED, errno.ECONNRESET, errno.ENOTCONN, errno.EPIPE)
"""The errors of a connection that was refused or lost."""

_F58 = r"[1-9A-HJ-NP-Za-km-z]{4,11}"
_CERTAIN_JOB_ID = rf"\bƒ{_F58}\b"
# RFC 19. In ASCII, a word such as "future" or "frame2" is valid F58 too. The first ids have eight digits.
_LIKELY_JOB_ID = (
    rf"\b((ƒ|f(?![a-z]+\d*\b)){_F58}|\d{{8,20}}|0x[0-9a-f]{{7,16}}|([0-9a-f]{{4}}\.){{3}}[0-9a-f]{{4}})\b"
)

_FILE = "pytest-flux-failed-calls"
_EMPTY = b"[]\n"
_RESERVED = 16_384
_MOST_OF_A_CODE = 12
_LONGEST = 300
_LOCK_TIMEOUT = 1.0
_RETRY_INTERVAL = 0.001

_recording: set[int] = set()
"""The threads that are adding a call. A signal handler or finalizer must not wait for its own thread."""
_stuck: set[str] = set()
"""The tables whose lock has timed out. We do not wait for it again until we have seen it free."""


class FailedCall(NamedTuple):
    """A command line and its exit code, or a topic, its errno, and the ``FILE:LINE`` that has read the response.

    An entry without a ``name`` counts the calls that were dropped. It has no time, so reports show it last.
    """

    code: str
    name: str = ""
    status: int = 0
    message: str = ""
    caller: str = ""
    job: int | None = None
    repeats: int = 1
    when: float = 0.0
    is_disconnected: bool = False
    """Whether the connection was refused or lost. For dropped calls, whether that applies to all of them."""
    has_other_ids: bool = False
    """Whether some of the repeats concerned other jobs."""

    def _identity(self) -> tuple[object, ...]:
        # Dates and names can look like ids, so the call must be about a job.
        pattern = _LIKELY_JOB_ID if "job" in f"{self.name} {self.message}".lower() else _CERTAIN_JOB_ID
        # The program may have mocked any public function of re.
        job_ids = re._compile(pattern, 0)  # type: ignore[attr-defined]
        name, message = (job_ids.sub("\0", text) for text in (self.name, self.message))
        return self.code, name, self.status, message, self.caller, self.job is None, self.is_disconnected

    def _plus(self, other: FailedCall) -> FailedCall:
        """Count the repeats of a call with the same identity."""
        differs = (self.name, self.message, self.job) != (other.name, other.message, other.job)
        has_other_ids = differs or self.has_other_ids or other.has_other_ids
        return self._replace(repeats=self.repeats + other.repeats, has_other_ids=has_other_ids)


def is_disconnection(error: BaseException | None) -> bool:
    """Whether an error is due to a connection that was refused or lost."""
    for each in chain_of(error):
        if isinstance(each, OSError):
            # A broker that has exited may have removed its socket.
            has_no_socket = each.errno == errno.ENOENT and str(each.filename).startswith("local://")
            if each.errno in DISCONNECTED or has_no_socket:
                return True
    return False


def record(call: FailedCall, uri: str) -> None:
    """Add a call that this process has made to the instance at ``uri``, if that belongs to a test."""
    thread = _thread.get_ident()
    if thread in _recording:
        return
    try:
        _recording.add(thread)
        if path := _find_table(uri):
            name, message = _shorten(call.name), _shorten(call.message)
            call = call._replace(name=name, message=message, job=job_of(os.environ), when=time.time_ns() / 1e9)
            with _locked(path) as fd:
                rows = _merge(_load(fd), call)
                posix.pwrite(fd, compact_ascii(rows).encode() + b"\n", 0)
    except (OSError, ValueError) as error:
        if is_from_signal_handler(error):
            raise
    finally:
        _recording.discard(thread)


def _find_table(uri: str) -> str | None:
    starter = os.environ.get("PYTEST_FLUX_STARTED_BY", "").partition("-")[0] or posix.getpid()
    # The environment leads from a nested instance to that of the test.
    for spools in (scratch.find_spools({}, uri), scratch.find_spools(os.environ, uri)):
        directory = spools.rpartition("/")[0]
        for path in (f"{directory}/{_FILE}-{starter}", f"{directory}/{_FILE}"):
            if posix.access(path, os.W_OK):
                return path
    return None


def _shorten(text: str) -> str:
    return text if len(text) <= _LONGEST else f"{text[:_LONGEST]}..."


def _merge(calls: list[FailedCall], new: FailedCall) -> list[FailedCall]:
    """Add a call. The first one of its code stays in front, and the others are ordered by their last repeat."""
    others = [each for each in calls if each.code != new.code]
    own = [each for each in calls if each.code == new.code]
    identity = new._identity()
    index = next((index for index, each in enumerate(own) if each._identity() == identity), None)
    if index is None:
        own.append(new)
    elif index == 0:
        own[0] = own[0]._plus(new)
    else:
        own.append(new._plus(own.pop(index)))
    if len(own) > _MOST_OF_A_CODE:
        is_disconnected = own[1].is_disconnected and own[2].is_disconnected
        own[1:3] = [FailedCall(new.code, repeats=own[1].repeats + own[2].repeats, is_disconnected=is_disconnected)]
    return others + own


def _load(fd: int) -> list[FailedCall]:
    line = posix.pread(fd, posix.fstat(fd).st_size, 0).partition(b"\n")[0]
    return [FailedCall(*fields) for fields in loads(line)]


@contextmanager
def _locked(path: str) -> Iterator[int]:
    """Open a table that exists. Raises OSError."""
    # The socket of an instance may lie in a directory in which other users can create files.
    fd = posix.open(path, os.O_RDWR | os.O_NOFOLLOW)
    try:
        if posix.fstat(fd).st_uid != posix.geteuid():
            raise PermissionError(path)
        _lock(fd, path)
        yield fd
    finally:
        try:
            # Closing is not enough if another thread has forked meanwhile.
            _try_flock(fd, fcntl.LOCK_UN)
        finally:
            posix.close(fd)


def _lock(fd: int, path: str) -> None:
    """Raise TimeoutError instead of hanging, because the test may have suspended the holder of the lock."""
    # Count the attempts, because the program may have frozen its clock.
    retries = 0 if path in _stuck else round(_LOCK_TIMEOUT / _RETRY_INTERVAL)
    while not _try_flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB):
        if not retries:
            _stuck.add(path)
            raise TimeoutError
        retries -= 1
        time.sleep(_RETRY_INTERVAL)
    _stuck.discard(path)


def _try_flock(fd: int, operation: int) -> bool:
    try:
        fcntl.flock(fd, operation)
    except OSError as error:
        if is_from_signal_handler(error):
            raise
        # If the file system has no locks, simultaneous failures may overwrite each other.
        return not isinstance(error, BlockingIOError)
    return True


class FailedCalls:
    """Owns the table of one instance."""

    def __init__(self) -> None:
        self.has_clients = False
        """Whether the current test has handed out the environment of the instance."""
        self.is_lost = False
        """Whether the table could not be read during the current test."""
        self._path = ""
        self._enclosing_job: int | None = None

    def open(self, directory: str, *, exclusive: bool) -> None:
        """Create the table. Unless the instance is ``exclusive`` to this process, each worker has its own."""
        self._path = f"{directory}/{_FILE}" if exclusive else f"{directory}/{_FILE}-{os.getpid()}"
        self._enclosing_job = job_of(os.environ)
        with suppress(OSError), open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(_EMPTY.ljust(_RESERVED))
        _open_tables.append(self)

    def note_client(self) -> None:
        """Note that the environment of the instance is being handed out, unless that is for our own use."""
        if not acting_for.plugin:
            self.has_clients = True

    def read(self) -> list[FailedCall]:
        """Return the calls of the current test."""
        with suppress(OSError, TypeError, ValueError), _locked(self._path) as fd:
            # If pytest itself runs in a job, the test's programs have the variables of that job.
            return [each._replace(job=None) if each.job == self._enclosing_job else each for each in _load(fd)]
        self.is_lost = True
        return []

    def clear(self) -> None:
        """Empty the table, but keep its space."""
        self.has_clients = self.is_lost = False
        with suppress(OSError), _locked(self._path) as fd:
            if posix.pread(fd, len(_EMPTY), 0) != _EMPTY:
                posix.pwrite(fd, _EMPTY, 0)

    def close(self) -> None:
        """Remove the table. Its calls are kept for the report of the current test."""
        _open_tables.remove(self)
        if _host.current().takes_findings:
            _of_closed_tables.extend((self, each) for each in self.read())
        with suppress(OSError):
            os.unlink(self._path)


_open_tables: list[FailedCalls] = []
_of_closed_tables: list[tuple[FailedCalls, FailedCall]] = []


def read_all() -> list[tuple[FailedCalls, FailedCall]]:
    """Return the calls of the current test, each with its table."""
    return _of_closed_tables + [(table, each) for table in _open_tables[:] for each in table.read()]


def clear_all() -> None:
    """Forget all calls, because another test starts."""
    _of_closed_tables.clear()
    for table in _open_tables[:]:
        table.clear()

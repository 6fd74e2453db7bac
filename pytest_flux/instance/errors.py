"""Errors that name their subject: the key, the attribute, the rank, the job, the program."""

from __future__ import annotations

import errno
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, cast

from pytest_flux.client.hints import most_similar
from pytest_flux.client.kvs import PRIMARY, TREEOBJ, Kvs
from pytest_flux.client.timeouts import to_seconds
from pytest_flux.clock.errors import ClockError
from pytest_flux.findings import Finding
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.escaping import escape, without_colors
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.system.unpatched import os, subprocess

if TYPE_CHECKING:
    from pytest_flux.client.connection import Connection
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.protocol.treeobj import TreeObject

_MAX_OUTPUT = 4000
_MAX_LINE = 200


class InstanceError(PytestFluxError):
    """An instance failed to start or exited with an error. The message includes each rank's last log lines."""

    __module__ = "pytest_flux"

    def __str__(self) -> str:
        return escape(super().__str__())


class BindingsError(ImportError, PytestFluxError):
    """Flux's own Python bindings cannot be imported."""


class ProgramFailed(subprocess.CalledProcessError, PytestFluxError):
    """A program exited with a nonzero code. The message includes its output."""

    __module__ = "pytest_flux"

    def __str__(self) -> str:
        return escape(super().__str__() + _written(self.stdout, self.stderr))


class ProgramTimeout(subprocess.TimeoutExpired, PytestFluxError):
    """A program did not exit in time. The message includes its output so far."""

    __module__ = "pytest_flux"

    _is_virtual = False
    """Whether the timeout has passed on the instance's clock."""

    def __str__(self) -> str:
        note = " of virtual time (under clock.follow(), allow for the jobs' run time)" if self._is_virtual else ""
        return escape(super().__str__() + note + _written(self.stdout, self.stderr))


class ProgramStalled(ProgramTimeout, ClockError):
    """A program waits for a stopped clock."""

    problem = ""

    def __str__(self) -> str:
        return f"{super().__str__()}\nClockError: {escape(self.problem)}"


def of_failed_program(command: object, code: int, stderr: str | bytes | None) -> Finding:
    """The finding about a program that has failed. The test may have expected that."""
    words = " ".join(map(str, command)) if isinstance(command, (list, tuple)) else str(command)
    text = stderr.decode(errors="replace") if isinstance(stderr, bytes) else stderr or ""
    last_line = without_colors(text).rstrip().rpartition("\n")[2][:_MAX_LINE]
    fact = f"`{' '.join(words.split())[:_MAX_LINE]}` has exited with code {code}"
    return Finding("program-failed", f"{fact}: {last_line}" if last_line else fact, is_guess=True)


def _written(*streams: str | bytes | None) -> str:
    text = ""
    for name, data in zip(("stdout", "stderr"), streams, strict=True):
        words = data.decode(errors="replace") if isinstance(data, bytes) else data or ""
        words = words.rstrip("\n")
        if words:
            text += f"\n{name}:\n" + (words if len(words) <= _MAX_OUTPUT else f"[...]{words[-_MAX_OUTPUT:]}")
    return text


def check_command(call: str, command: object, more: Sequence[object]) -> None:
    """Raise TypeError for a command that is a function, or whose words are separate arguments."""
    if callable(command):
        way = f"{call}([sys.executable, '-c', '...'])"
        raise TypeError(f"{call}(): {command!r} is a function, but Flux only runs programs: {way}")
    if more:
        raise TypeError(f"{call}(): pass the command as a single list: {call}({[command, *more]!r})")


@contextmanager
def naming(what: str) -> Iterator[None]:
    """Put ``what`` before the text of a FluxError."""
    try:
        yield
    except FluxError as error:
        raise FluxError(error.errnum, f"{what}: {error.text or os.strerror(error.errnum)}") from None


def named[T](what: str, ask: Callable[[], T]) -> T:
    """Call ``ask`` inside :func:`naming`."""
    with naming(what):
        return ask()


def naming_rank(topic: str, rank: int, size: int) -> AbstractContextManager[None]:
    """Surround a request to ``rank``. If there is no such rank, the error says so."""
    if not hasattr(rank, "__index__"):
        raise TypeError(f"rank={rank!r}: expected an integer, as in rank=1")
    if rank == NODEID_ANY or rank < size:
        return nullcontext()
    return naming(f"{topic}: rank {rank} of an instance of {size}")


def missing_attribute(name: str, known: Sequence[str]) -> FluxError:
    """The error for a broker attribute that does not exist."""
    near = most_similar(name, known)
    hint = f": did you mean {near!r}?" if near else ""
    return FluxError(errno.ENOENT, f"attribute {name!r}: {os.strerror(errno.ENOENT)}{hint}")


class NamingKvs(Kvs):
    """A key-value store whose errors name the key. If ``flux`` is closed, ``reconnect`` may return its successor."""

    def __init__(self, flux: Connection, namespace: str, reconnect: Callable[[], Connection | None]) -> None:
        super().__init__(flux, namespace)
        self._reconnect = reconnect

    @property
    def flux(self) -> Connection:
        """The connection for the next request."""
        if self._flux.fileno() < 0:
            return self._reconnect() or self._flux
        return self._flux

    @flux.setter
    def flux(self, flux: Connection) -> None:
        self._flux = flux

    def _named[T](self, key: str, ask: Callable[[], T]) -> T:
        where = "" if self.namespace == PRIMARY else f" in namespace {self.namespace}"
        return named(f"KVS key {key!r}{where}", ask)

    def entry(self, key: str, flags: int = TREEOBJ) -> TreeObject:
        """The tree object of a key, which shows how its value is stored."""
        return self._named(key, lambda: super(NamingKvs, self).entry(key, flags))

    def get(self, key: str, *default: Any) -> bytes:  # noqa: ANN401 - of the caller's type
        """The value of a key. If the key does not exist, return ``default`` if it is given."""
        return self._named(key, lambda: super(NamingKvs, self).get(key, *default))

    def wait_create(self, key: str, timeout: Timeout | None = None) -> bytes:
        """Wait until a key exists, and return its value."""
        try:
            return self._named(key, lambda: super(NamingKvs, self).wait_create(key, timeout))
        except TimeoutError:
            limit = self.flux.timeout if timeout is None else to_seconds(timeout)
            raise TimeoutError(f"KVS key {key!r} was not created within {limit:g} s") from None

    def watch(self, key: str, **how: Any) -> Iterator[bytes]:  # noqa: ANN401 - as Kvs has it
        """Subscribe to a key now, and return an iterator over its current value and each later one."""
        values = self._named(key, lambda: super(NamingKvs, self).watch(key, **how))
        named = self._named_values(key, cast("Generator[bytes]", values))
        # Only a generator that has started passes on close().
        next(named)
        return named

    def _named_values(self, key: str, values: Generator[bytes]) -> Iterator[bytes]:
        """Yield a placeholder, and then the values."""
        with closing(values):
            yield b""
            while True:
                try:
                    value = self._named(key, lambda: next(values))
                except StopIteration:
                    return
                yield value

"""Instances that several processes or several runs share. The first user of an instance starts it.

A registry is a directory with a record for each instance: a JSON file that is named after a hash of the settings. The
problem is who starts an instance, and who may end it, since nobody owns the registry.

A server process for the registry was possible, but it would be one more process that can be killed. Instead we use
file locks, which the kernel releases when a process ends, for whatever reason:

* ``KEY.lock`` is held while an instance is looked up or started, so one process starts it and the others wait.
* ``KEY.use`` is held by every user of the instance for as long as it uses it: shared, or exclusively by a user who
  wants it alone. Instances for exclusive use have numbered keys: if one is in use, the next number is tried.
* An instance is ended only under the exclusive lock of ``KEY.use``, thus never while somebody uses it.
* The modification time of ``KEY.use`` is the time of the last use. If there are more instances than a limit allows,
  unused ones are ended, the least recently used first.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import sys
from collections.abc import Iterator
from typing import Any

from pytest_flux._version import __version__
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.log import InstanceLog
from pytest_flux.instance.rundir_owner import decode_owner, identify
from pytest_flux.instance.settings import NAMES, Settings, describe
from pytest_flux.launcher.engine import EMBEDDED_BROKER, find_engine
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.directories import check_private, find_statedir
from pytest_flux.system.file_locks import has_locks
from pytest_flux.system.unpatched import fcntl, open, os, signal, tempfile

_STOP_LIMIT = 30.0
_FILES = (".json", ".new", ".log", ".baseline", ".baseline.new")
_LOCKS = (".lock", ".use")
_HASHED_BYTES = 2**20


class Record:
    """An instance in a registry: its location, a description of its settings, and its front process."""

    def __init__(self, path: str) -> None:
        self.path = path
        with open(f"{path}.json", encoding="utf-8") as file:
            values: dict[str, Any] = json.load(file)
        self.rundir: str = values["rundir"]
        self.log: str = values["log"]
        self.shape: str = values["shape"]
        self.dump: str = values.get("dump", "")
        self.uri = f"local://{self.rundir}/local-0"
        self.owner = decode_owner(values)

    def process(self) -> int | None:
        """The id of the front process of the instance's session; None if it is not running here."""
        return self.owner.pid if self.owner.is_running() else None

    def stop(self) -> None:
        """Shut the instance down in an orderly way, wait until it has ended, and remove its files."""
        self.begin_stop()
        self.finish_stop()

    def begin_stop(self) -> None:
        """Begin an orderly shutdown without waiting for it."""
        self._signal(signal.SIGTERM)

    def finish_stop(self) -> None:
        """Wait until the instance has ended, and remove its files."""
        if not self.owner.wait_for_end(_STOP_LIMIT):
            self._signal(signal.SIGKILL)
        _remove(self.path, _FILES)

    def _signal(self, signum: int) -> None:
        if self.process() is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.owner.pid, signum)


class Lease:
    """The use of an instance, until :meth:`close`. ``is_new`` says that the instance was started for this lease."""

    def __init__(self, record: Record, lock: int, *, is_new: bool) -> None:
        self.record = record
        self.is_new = is_new
        self._lock = lock
        self._pid = os.getpid()

    def close(self) -> None:
        """End our use of the instance, which continues to run. A forked child does not end its parent's use."""
        if self._lock >= 0:
            if self._pid == os.getpid():
                _unlock(self._lock)
            else:
                os.close(self._lock)
            self._lock = -1


class InstanceRegistry:
    """A directory of instances. It keeps at most ``limit`` unused instances; 0 means no limit.

    The run directories of new instances are created in ``parent``, if that is given.
    """

    def __init__(self, directory: str, limit: int = 0, parent: str | None = None) -> None:
        self.directory = directory
        self._limit = limit
        self._parent = parent

    def lease(self, settings: Settings, lifeline: int, *, alone: bool = False) -> Lease:
        """Lease an instance with these settings. It may still be starting. Raises InstanceError.

        A new instance ends when the other end of the descriptor ``lifeline`` is closed. If ``lifeline`` is negative,
        the instance runs until somebody stops it. With ``alone``, no other process uses the instance at the same
        time.
        """
        if not has_locks(parent := os.path.dirname(self.directory)):
            raise InstanceError(
                f"--flux-keep-alive needs file locks, and the file system of {parent} has none; "
                "set TMPDIR to a directory on another file system"
            )
        try:
            _make_private(self.directory)
        except PermissionError as error:
            raise InstanceError(f"{self.directory}: {error.strerror}") from None
        if not alone:
            return self._lease_at(f"{self.directory}/{key_of(settings)}", settings, lifeline, fcntl.LOCK_SH)
        for number in itertools.count():
            path = f"{self.directory}/{key_of(settings)}-{number}"
            with contextlib.suppress(BlockingIOError):
                return self._lease_at(path, settings, lifeline, fcntl.LOCK_EX | fcntl.LOCK_NB)
        raise AssertionError("unreachable")

    def _lease_at(self, path: str, settings: Settings, lifeline: int, how: int) -> Lease:
        """Lease the instance with the record ``path``. Raises BlockingIOError if it is in use."""
        with _locked(f"{path}.lock", fcntl.LOCK_EX):
            lock = _lock(f"{path}.use", how)
            try:
                record = self._load(path)
                if record is not None and how & fcntl.LOCK_EX and record.dump != _describe_dump(settings):
                    # Stop it rather than start a second one, because the new instance may need the same directories.
                    record.stop()
                    record = None
                is_new = record is None or record.process() is None
                if record is None or is_new:
                    self._make_room(path)
                    record = self._start(settings, path, lifeline)
                return Lease(record, lock, is_new=is_new)
            except BaseException:
                _unlock(lock)
                raise

    def _make_room(self, path: str) -> None:
        """End unused instances, the least recently used first, until there is room for another one."""
        others = [record for record in self.records() if record.path != path and record.process() is not None]
        excess = len(others) + 1 - self._limit if self._limit else 0
        for record in sorted(others, key=_last_use):
            if excess <= 0:
                return
            with contextlib.suppress(OSError), _locked(f"{record.path}.use", fcntl.LOCK_EX | fcntl.LOCK_NB):
                record.stop()
                excess -= 1

    def _start(self, settings: Settings, path: str, lifeline: int) -> Record:
        _remove(path, _FILES)
        log = InstanceLog(f"{path}.log")
        lifecycle = Lifecycle(settings, output=log, lifeline=lifeline, parent=self._parent)
        try:
            dump = _describe_dump(settings)
            lifecycle.begin()
            # Write the record before the instance runs: if we are killed during the start, others can still find it.
            pid, rundir = lifecycle.wait_rundir()
            values = {**identify(pid)._asdict(), "rundir": rundir, "log": f"{path}.log", "shape": describe(settings)}
            with open(f"{path}.new", "w", encoding="utf-8") as file:
                json.dump({**values, "dump": dump}, file)
            os.replace(f"{path}.new", f"{path}.json")
        except BaseException:
            # Kill the instance: it has no record, so nobody would find it.
            lifecycle.kill()
            raise
        lifecycle.run.release()
        log.close()
        return Record(path)

    def _load(self, path: str) -> Record | None:
        try:
            return Record(path)
        except OSError, ValueError, KeyError, TypeError:
            return None

    def records(self) -> list[Record]:
        """All readable records. Raises PermissionError if other users may have written them."""
        return [record for record in map(self._load, self._paths()) if record is not None]

    def _paths(self) -> list[str]:
        """The paths, without suffixes, of all instances that have a record or are being started."""
        if not os.path.lexists(self.directory):
            return []
        check_private(self.directory)
        return sorted({f"{self.directory}/{name.partition('.')[0]}" for name in os.listdir(self.directory)})

    def sweep(self) -> list[tuple[Record, str]]:
        """Stop the unused instances of this host, and remove their files. Return what happened to each instance.

        Raises PermissionError.
        """
        outcomes = []
        unused: dict[str, Record | None] = {}
        with contextlib.ExitStack() as locks:
            for path in self._paths():
                reason = ""
                try:
                    for suffix in _LOCKS:
                        locks.enter_context(_locked(path + suffix, fcntl.LOCK_EX | fcntl.LOCK_NB))
                except BlockingIOError:
                    reason = "in use by a running test"
                except OSError as error:
                    reason = f"cannot be locked: {error.strerror}"
                record = self._load(path)
                if record is not None and record.process() is not None and not reason:
                    record.begin_stop()
                    outcomes.append((record, "stopped"))
                elif record is not None:
                    reason = reason or record.owner.reason_to_spare(record.rundir)
                    outcomes.append((record, f"left alone ({reason})" if reason else "was gone"))
                if not reason:
                    unused[path] = record
            for path, record in unused.items():
                if record is not None:
                    record.finish_stop()
                _remove(path, (*_FILES, *reversed(_LOCKS)))
            with contextlib.suppress(OSError):
                os.rmdir(self.directory)
        return outcomes

    def stop_all(self) -> int:
        """Stop all instances and remove their records. Return their number. Raises PermissionError."""
        records = self.records()
        for record in records:
            record.begin_stop()
        for record in records:
            record.finish_stop()
        return len(records)


def key_of(settings: Settings) -> str:
    """A key that is equal for runs that need the same instance. It does not depend on the time limit."""
    shape = {name: getattr(settings, name) for name in NAMES if name != "timeout"}
    if settings.cluster is not None:
        # The files may have been edited since the instance was started.
        shape["cluster"] = settings.spec().conf
    # Another release of this package may not understand the instance's files and responses.
    program = [__version__, sys.executable, outside_blocks().get("PATH", ""), *_broker_of(settings)]
    # Hosts and containers that share a TMPDIR must not replace each other's records.
    here = identify(os.getpid())
    text = json.dumps([shape, program, here.host, here.namespaces], sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _broker_of(settings: Settings) -> tuple[str, int]:
    """The path and modification time of the broker. They belong to the key, so an upgrade changes the key."""
    try:
        broker = find_engine(settings.broker, outside_blocks(), dry_run=True).broker
        return broker, os.stat(broker).st_mtime_ns
    except LaunchError, OSError:
        # Ignore the error here: the attempt to start the instance will raise it again.
        return "", 0


def _describe_dump(settings: Settings) -> str:
    """A text that changes with the saved state from which an instance starts; '' if there is none."""
    if settings.recovery and not isinstance(settings.recovery, bool):
        path = os.fspath(settings.recovery)
    elif not settings.attrs.get("content.dump"):
        path = str(settings.attrs.get("content.restore", ""))
    else:
        # Stopping an instance that writes a dump could overwrite the new archive.
        return ""
    # Embedded brokers recover a copy of a statedir. Real ones change it themselves, and lock it against others.
    if os.path.isdir(path) and _broker_of(settings)[0] == EMBEDDED_BROKER:
        database = f"{find_statedir(path)}/content.sqlite"
        return _describe_file(database) + _describe_file(f"{database}-wal")
    return _describe_file(path)


def _describe_file(path: str) -> str:
    if not os.path.isfile(path):
        return ""
    try:
        with open(path, "rb") as file:
            status = os.fstat(file.fileno())
            # Some file systems keep times in whole seconds. Reading all of a large archive would delay each test.
            return f"{status.st_size} {status.st_mtime_ns} {hashlib.sha256(file.read(_HASHED_BYTES)).hexdigest()}"
    except OSError:
        return ""


def kept_directory() -> str:
    """The directory of the registry with the instances that one run leaves for the next."""
    return f"{tempfile.gettempdir()}/pytest-flux-{os.getuid()}"


def _last_use(record: Record) -> float:
    try:
        return os.stat(f"{record.path}.use").st_mtime
    except OSError:
        return 0.0


def _remove(path: str, suffixes: tuple[str, ...]) -> None:
    for suffix in suffixes:
        with contextlib.suppress(OSError):
            os.unlink(path + suffix)


def _make_private(directory: str) -> None:
    os.makedirs(directory, mode=0o700, exist_ok=True)
    check_private(directory)


def _lock(path: str, how: int) -> int:
    """Lock a file and update its time. With LOCK_NB in ``how``, raises BlockingIOError if it is locked."""
    while True:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, how)
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(os.stat(path), os.fstat(descriptor)):
                    os.utime(descriptor)
                    return descriptor
        except BaseException:
            os.close(descriptor)
            raise
        # A sweep has removed the file while we waited for it.
        os.close(descriptor)
        _make_private(os.path.dirname(path))


def _unlock(descriptor: int) -> None:
    # A forked child may have a copy of the descriptor, so closing ours does not release the lock.
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    os.close(descriptor)


@contextlib.contextmanager
def _locked(path: str, how: int) -> Iterator[None]:
    descriptor = _lock(path, how)
    try:
        yield
    finally:
        _unlock(descriptor)

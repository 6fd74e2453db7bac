"""`open_dump` reads the data that an instance has left behind, without a broker. It never changes that data."""

from __future__ import annotations

import errno
import json
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.client.job_follow import streams_contain
from pytest_flux.embedded.broker.jobs.restart import JobWalk, replay_job
from pytest_flux.embedded.broker.kvs.namespace import choose_checkpoint
from pytest_flux.embedded.broker.kvs.tree import READDIR, READLINK, TREEOBJ, Lookup, Tree
from pytest_flux.embedded.traces.job import SHORTEST, TraceJob, has_run
from pytest_flux.protocol.blobref import DamagedBlob, encode_blobref, hasher
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import Event, decode_eventlog
from pytest_flux.protocol.fluid import encode_fluid, kvs_key, parse_fluid
from pytest_flux.protocol.ioencode import StreamData, decode_io
from pytest_flux.protocol.job_state import INACTIVE, result_name, state_name
from pytest_flux.protocol.kvs_tree import walk
from pytest_flux.protocol.treeobj import DIR, DIRREF, SYMLINK, directory
from pytest_flux.protocol.wait_status import exit_code
from pytest_flux.system.directories import discard_tree, find_statedir
from pytest_flux.system.unpatched import open, os, tempfile

if TYPE_CHECKING:
    from pytest_flux.protocol.treeobj import TreeObject
    from pytest_flux.storage.content_sqlite import SqliteBacking

# The jobs of a dump.


class DumpOutput(list[StreamData]):
    """The output of a job: a sequence of pieces, with properties for whole streams.

    ``"Error" in output`` searches both streams, for a string or bytes.
    """

    @property
    def stdout(self) -> bytes:
        """The standard output of all tasks."""
        return self._stream("stdout")

    @property
    def stderr(self) -> bytes:
        """The standard error of all tasks."""
        return self._stream("stderr")

    def __contains__(self, item: object) -> bool:
        if isinstance(item, (str, bytes, bytearray)) and item:
            return streams_contain(self.stdout, self.stderr, item)
        return super().__contains__(item)

    def _stream(self, name: str) -> bytes:
        return b"".join(piece.data for piece in self if piece.stream == name)


class DumpJob:
    """A job of a dump: the fields that `flux jobs` shows, its logs and its output.

    * ``id``; ``f58``, the id in the form that users see; ``name``, ``ntasks``, ``ncores``, ``nnodes``, ``nodelist``,
      ``ranks``, ``queue``, ``cwd``, ``duration``: None if unknown.
    * ``userid`` and ``urgency``.
    * ``state`` (RUN, INACTIVE and so on), ``result`` (COMPLETED, FAILED, CANCELED, TIMEOUT; None if the job has not
      ended) and ``status``, which is the result of an ended job, and the state of any other job.
    * ``succeeded``: whether every task exited with 0, and no fatal exception ended the job.
    * ``waitstatus``, as from waitpid(), and ``returncode``, as from a shell: None if the job never ran to an end.
    * ``exception``: type, severity and note of its most severe exception, or None.
    * ``t_submit``, ``t_run``, ``t_cleanup``, ``t_inactive``: when the job reached each stage, in seconds since 1970;
      0 if the job never reached the stage.
    * ``events``: the events of the main log.
    * ``jobspec`` and ``R``: objects that include all updates of the job.

    The codes differ from those of a running instance in three cases. A job that never ran has None instead of -128 or
    1. If a signal killed the job shell, ``returncode`` is 128 plus its number instead of negative. If a job failed
    although its tasks exited with 0, ``exit_code`` is 0 instead of 1, because here it always equals ``returncode``.
    """

    def __init__(
        self, kvs: DumpKvs, job_id: int, *, eventlog: bytes, jobspec: bytes, resources: bytes | None
    ) -> None:
        self._kvs = kvs
        job = replay_job(job_id, eventlog, jobspec, resources)
        self.id = job_id
        self.events: list[Event] = job.eventlog
        self.jobspec: dict[str, Any] = job.jobspec
        self.R: dict[str, Any] | None = job.R
        facts = job.facts
        self.name, self.ntasks, self.ncores, self.nnodes = facts.name, facts.ntasks, facts.ncores, facts.nnodes
        self.nodelist, self.ranks, self.queue, self.cwd = facts.nodelist, facts.ranks, facts.queue, facts.cwd
        self.duration, self.userid, self.urgency = facts.duration, job.userid, job.urgency
        self.state = state_name(job.state)
        self.result = result_name(job.result) if job.state == INACTIVE else None
        self.status = self.result or self.state
        self.waitstatus = job.wait_status if job.wait_status >= 0 else None
        self.exit_code = self.returncode = None if self.waitstatus is None else exit_code(self.waitstatus)
        self.succeeded = self.success = self.result == "COMPLETED"
        self.exception: tuple[str, int, str] | None = None
        if job.exception_type is not None:
            self.exception = job.exception_type, job.exception_severity, job.exception_note
        self.t_submit, self.t_run, self.t_cleanup, self.t_inactive = (
            job.t_submit,
            job.t_run,
            job.t_cleanup,
            job.t_inactive,
        )

    @property
    def f58(self) -> str:
        """The job id in F58, as `flux jobs` shows it."""
        return encode_fluid(self.id)

    def log(self, name: str = "guest.exec.eventlog") -> list[Event]:
        """The events of the log ``name``; empty if the dump lacks this log. Raises ProtocolError for a damaged log.

        A running job has its ``guest.`` logs in a separate namespace (RFC 16), which dumps do not contain.
        """
        try:
            data = _optional(self._kvs, kvs_key(self.id, name))
            return [] if data is None else decode_eventlog(data.decode("utf-8", "surrogatepass"))
        except UnicodeDecodeError:
            raise ProtocolError(f"{name} is not UTF-8", self.f58) from None
        except FluxError as error:
            if error.errnum == errno.ENOTSUP and self.state != "INACTIVE":
                return []
            raise ProtocolError(f"{name}: {error.text or error.strerror}", self.f58) from None

    def output(self) -> DumpOutput:
        """The output of the job's tasks, in order; empty if the job was running when the dump was made.

        A dump lacks output that went to a file, as that of a batch job does. Raises ProtocolError for a damaged log.
        """
        events = self.log("guest.output")
        return DumpOutput(decode_io(event.get("context")) for event in events if event["name"] == "data")

    @property
    def stdout(self) -> bytes:
        """The standard output of all tasks."""
        return self.output().stdout

    @property
    def stderr(self) -> bytes:
        """The standard error of all tasks."""
        return self.output().stderr

    def __repr__(self) -> str:
        return f"<job {self.f58} {self.name}: {self.status}>"


def read_jobs(kvs: DumpKvs, report_error: Callable[[str], None]) -> Iterator[DumpJob]:
    """All jobs. ``report_error`` gets a line for each job that cannot be read."""

    def list_names(key: str) -> list[str]:
        try:
            return kvs.list(key)
        except FluxError as error:
            if key != "job" or "job" in kvs:
                report_error(f"{key}: {error}")
            return []

    walk = JobWalk(list_names, *kvs.extent())
    try:
        for key in walk.keys():  # noqa: SIM118 - not a dictionary
            try:
                resources = _optional(kvs, f"{key}.R")
                eventlog, jobspec = kvs.get(f"{key}.eventlog"), kvs.get(f"{key}.jobspec")
            except FluxError as error:
                report_error(f"{key}: {error}")
                continue
            walk.spend(eventlog, jobspec, resources)
            try:
                yield DumpJob(kvs, parse_fluid(key), eventlog=eventlog, jobspec=jobspec, resources=resources)
            except (ProtocolError, ValueError) as error:
                report_error(f"{key}: {error}")
    except ProtocolError as error:
        report_error(str(error))


def _optional(kvs: DumpKvs, key: str) -> bytes | None:
    try:
        return kvs.get(key)
    except FluxError as error:
        # A key whose data is lost must not pass for one that was never written.
        if error.errnum == errno.ENOENT and not isinstance(error, _LostBlob):
            return None
        raise


# The key-value store of a dump.


class _LostBlob(FluxError):
    """A blob is missing or damaged, although the tree refers to it."""


class _Blobs:
    """The part of a content store that :class:`~pytest_flux.embedded.broker.kvs.tree.Tree` uses."""

    def __init__(self, backing: SqliteBacking) -> None:
        self._backing = backing
        self.hash_name = "sha1"

    def load(self, digest: bytes) -> bytes:
        """Read a blob. The errno for lost data is always ENOENT."""
        try:
            return self._backing.load(digest)
        except DamagedBlob as error:
            raise _LostBlob(errno.ENOENT, error.text) from error
        except FluxError as error:
            if error.errnum != errno.ENOENT:
                raise
            raise _LostBlob(errno.ENOENT, error.text or f"the blob {digest.hex()} is missing") from None


def store_empty_directory(backing: SqliteBacking) -> str:
    """Store an empty root directory, and return its blobref."""
    digest, blob = hasher("sha1"), directory().encode()
    backing.store([(digest(blob), blob)])
    return encode_blobref("sha1", digest(blob))


class DumpKvs:
    """The key-value store of a dump. Keys have the usual form ``a.b.c``. Links are followed.

    Errors are FluxError: ENOENT for a key that is missing or whose data is lost, EISDIR for the value of a
    directory, ENOTDIR for the list of a key that is not a directory, and ENOTSUP for a link to another namespace,
    because dumps contain only the primary namespace.

    Attributes that are not described here are internal.
    """

    def __init__(self, backing: SqliteBacking) -> None:
        self._backing = backing
        self.tree = Tree(_Blobs(backing))  # type: ignore[arg-type]
        self.root = ""

    def get(self, key: str) -> bytes:
        """Return a key's value."""
        return self._found(key, 0).value()

    def get_json(self, key: str) -> Any:  # noqa: ANN401 - JSON
        """The value of a key, decoded from JSON. Raises ValueError."""
        try:
            return json.loads(self.get(key))
        except RecursionError:
            raise ValueError(f"{key}: nested too deeply") from None

    def get_treeobj(self, key: str) -> dict[str, Any]:
        """The tree object of a key, which shows how its value is stored (RFC 11)."""
        return self._found(key, TREEOBJ).json()

    def readlink(self, key: str) -> str:
        """The target of a link; ``NAMESPACE::KEY`` if it is in another namespace. EINVAL if the key is not a link."""
        data = self._found(key, READLINK).data
        return str(data["target"]) if data.get("namespace") is None else f"{data['namespace']}::{data['target']}"

    # The following methods have the same names as those for the KVS of a running instance.

    def get_text(self, key: str) -> str:
        """The value of a key as text. Bytes that are not UTF-8 become surrogates."""
        return self.get(key).decode("utf-8", "surrogateescape")

    def ls(self, key: str = ".") -> Sequence[str]:
        """An alias of :meth:`list`."""
        return self.list(key)

    def exists(self, key: str) -> bool:
        """Whether a key exists."""
        return key in self

    def __getitem__(self, key: str) -> bytes:
        return self.get(key)

    def __iter__(self) -> Iterator[str]:
        return iter(self.list())

    def list(self, key: str = ".") -> list[str]:
        """The names in a directory, sorted."""
        return sorted(self._found(key, READDIR).data)

    def keys(self) -> Iterator[str]:
        """All keys that have a value or are links, in the order of `flux dump`."""
        for found in walk(self.load, self.root, load_values=lambda _: b""):
            if found.entry.type not in (DIR, DIRREF):
                yield ".".join(found.path)

    def __contains__(self, key: str) -> bool:
        try:
            return self._find(key, TREEOBJ) is not None
        except FluxError:
            return False

    def extent(self) -> tuple[int, int]:
        """The number of blobs, and the size of the database file."""
        return self._backing.count(), self._backing.sizes()[0]

    def load(self, ref: str) -> bytes:
        """The blob with this blobref. Raises FluxError ENOENT, or EINVAL for a malformed blobref."""
        return self.tree.load(ref)

    def _found(self, key: str, flags: int) -> TreeObject:
        found = self._find(key, flags)
        if found is None or (found.type == SYMLINK and not flags):
            raise FluxError(errno.ENOENT, f"{key}: no such key")
        return found

    def _find(self, key: str, flags: int) -> TreeObject | None:
        def elsewhere(namespace: str) -> str:
            raise FluxError(errno.ENOTSUP, f"{key}: it is in the namespace {namespace}, which was not kept")

        return Lookup(self.tree, self.root, elsewhere).find(key, flags)


_DATABASE = "content.sqlite"
_LATEST = 1 << 40
"""A time later than any in an instance, in seconds since 1970."""


class Dump:
    """An open archive or statedir. ``close``, or the end of a ``with`` block, closes it.

    * ``path``: the archive or statedir.
    * ``problems``: a line for each part that could not be read, or that had to be repaired (in our copy only).
    * ``timestamp``: the time of the checkpoint, in seconds since 1970.
    * ``kvs``: the key-value store (:class:`DumpKvs`).
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = os.fspath(path)
        self.problems: list[str] = []
        self._jobs: dict[int, DumpJob] | None = None
        self._directory = tempfile.mkdtemp(prefix="flux-dump-")
        self._close: Callable[[], None] = lambda: None
        try:
            self._provide()
            self._open()
        except BaseException:
            self.close()
            raise

    def _provide(self) -> None:
        """Copy the database of a statedir into our temporary directory, or make a database there from an archive."""
        if os.path.isdir(self.path):
            from pytest_flux.storage.salvage import copy_state

            self.problems += copy_state(find_statedir(self.path), self._directory)
            return
        from pytest_flux.storage.damage import NO_KEYS, find_archive_damage, find_packed_statedir
        from pytest_flux.storage.dump_archive import unpack

        with open(self.path, "rb") as file:
            restored = unpack(
                file,
                f"{self._directory}/{_DATABASE}",
                partial=True,
                report_error=self.problems.append,
            )
        if packed := find_packed_statedir(self.path):
            self.problems.append(f"{self.path}: {packed}")
        self.problems += restored.skipped
        if restored.problem:
            self.problems.append(f"{restored.problem}: only {restored.keys} keys were read")
        elif not restored.keys and not packed and (damage := find_archive_damage(self.path)) not in ("", NO_KEYS):
            self.problems.append(f"{self.path}: {damage}")

    def _open(self) -> None:
        from pytest_flux.storage.content_sqlite import SqliteBacking
        from pytest_flux.storage.salvage import SALVAGED_MAX

        backing = SqliteBacking(f"{self._directory}/{_DATABASE}", volatile=True, blob_max=SALVAGED_MAX)
        self._close = backing.close
        checkpoints = backing.checkpoints()
        self.kvs = DumpKvs(backing)
        # Nobody closes the dump in ``open_dump(path).trace()``. Watch the store, which jobs may still use.
        weakref.finalize(self.kvs, _discard_copy, self._directory, os.getpid())
        chosen = choose_checkpoint(checkpoints, self.kvs.tree, self.problems.append)
        if chosen is None:
            # There is no checkpoint if the instance was killed while it was starting. Show an empty store, because a
            # broker that starts from such a statedir also has an empty store.
            self.problems.append(f"{self.path}: no KVS checkpoint found, so the store is empty")
            self.kvs.root, self.timestamp = store_empty_directory(backing), 0.0
            return
        self.kvs.root = chosen[0]
        value: dict[str, Any] = next(
            each for each in checkpoints if isinstance(each, dict) and each.get("rootref") == chosen[0]
        )
        time = value.get("timestamp", 0.0)
        if not isinstance(time, (int, float)) or not 0 <= time < _LATEST:
            self.problems.append(f"invalid checkpoint timestamp {time!r:.40}; assuming 1970")
            time = 0.0
        self.timestamp = float(time)

    # -- jobs

    def jobs(self) -> list[DumpJob]:
        """Return all jobs, newest first. Unreadable jobs are reported in ``problems``."""
        return sorted(self._all_jobs().values(), key=lambda job: (job.t_submit, job.id), reverse=True)

    def trace(self) -> list[TraceJob]:
        """Return the finished jobs as input for :func:`pytest_flux.replay`."""
        return [
            TraceJob(
                job.f58,
                job.t_submit,
                max(job.t_cleanup - job.t_run, SHORTEST),
                job.ncores or job.ntasks or 1,
                job.duration or 0.0,
                str(job.userid),
                job.nnodes or 0,
                queue=job.queue or "",
            )
            for job in reversed(self.jobs())
            if has_run(
                job.t_run, job.t_cleanup, has_exited=job.succeeded or (bool(job.waitstatus) and not job.exception)
            )
        ]

    def job(self, job_id: int | str) -> DumpJob:
        """Return the job with the given id, in any encoding (RFC 19). Raises KeyError if there is none."""
        number = parse_fluid(job_id) if isinstance(job_id, str) else job_id
        try:
            return self._all_jobs()[number]
        except KeyError:
            raise KeyError(f"{self.path}: there is no job {encode_fluid(number)}") from None

    def _all_jobs(self) -> dict[int, DumpJob]:
        if self._jobs is None:
            self._jobs = {job.id: job for job in read_jobs(self.kvs, self.problems.append)}
        return self._jobs

    # -- closing

    def close(self) -> None:
        """Close the dump and remove its temporary copy."""
        close, self._close = self._close, lambda: None
        close()
        discard_tree(self._directory)

    def __enter__(self) -> Dump:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Dump {self.path}>"


def _discard_copy(directory: str, owner: int) -> None:
    """Remove the copy of a dump, unless this process is a fork of its ``owner``."""
    if os.getpid() == owner:
        discard_tree(directory)


def open_dump(path: str | os.PathLike[str]) -> Dump:
    """Open an archive of `flux dump`, or the statedir of an instance that is not running.

    Raises FluxError EBUSY if the instance is running, ProtocolError or FluxError EINVAL if nothing can be read, and
    OSError if a file cannot be opened or copied.
    """
    return Dump(path)

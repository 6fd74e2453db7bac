"""`flux content` and `flux fsck`: load and store blobs by their hash, and find missing blobs."""

from __future__ import annotations

import errno
import os
import re
import sys
import time

from pytest_flux import pedantic
from pytest_flux.client.handle import instance_time
from pytest_flux.client.kvs import NO_MERGE, PRIMARY, SYNC, Kvs
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, naming
from pytest_flux.embedded.commands.stdio import write
from pytest_flux.embedded.text_file import read_stdin
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import decode_blobref, encode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.kvs_tree import walk
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.text import numbered_lines
from pytest_flux.protocol.treeobj import DIR, DIRREF, VALREF

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from pytest_flux.client import Flux
    from pytest_flux.protocol.kvs_tree import Found
    from pytest_flux.protocol.options import Options


class BlobClient:
    """Loads and stores blobs. With ``bypass``, it asks the backing store of rank 0 directly, without the caches."""

    def __init__(self, flux: Flux, *, bypass: bool) -> None:
        self.flux = flux
        self._service, self._nodeid = ("content-backing", 0) if bypass else ("content", NODEID_ANY)
        self._hash = "sha1"

    def load(self, ref: str) -> bytes:
        """Return a blob. Raises FluxError."""
        try:
            digest = decode_blobref(ref)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        return self.flux.rpc(f"{self._service}.load", digest, nodeid=self._nodeid).get_bytes()

    def learn_hash(self) -> None:
        """Ask the instance which hash it uses."""
        self._hash = self.flux.getattr("content.hash")

    def store(self, blob: bytes) -> str:
        """Store a blob, and return its reference. Raises FluxError."""
        digest = self.flux.rpc(f"{self._service}.store", blob, nodeid=self._nodeid).get_bytes()
        return encode_blobref(self._hash, digest)

    def checkpoints(self) -> list[Any]:
        """Return the checkpoints, newest first. Raises FluxError."""
        found = self.flux.rpc(f"{self._service}.checkpoint-get", nodeid=0).get().get("value")
        return found if isinstance(found, list) else [found]

    def put_checkpoint(self, ref: str, timestamp: float) -> None:
        """Store a checkpoint, so that the KVS loads the root directory ``ref`` when it starts. Raises FluxError."""
        value = {"version": 1, "rootref": ref, "sequence": 0, "timestamp": timestamp}
        self.flux.rpc(f"{self._service}.checkpoint-put", {"value": value}, nodeid=0).get()


def choose_checkpoint(client: BlobClient) -> tuple[str, float]:
    """Return root and time of the newest checkpoint. Raises CommandError."""
    try:
        with explaining("error fetching checkpoints"):
            value = client.checkpoints()[0]
        return str(value["rootref"]), float(value.get("timestamp", 0))
    except (LookupError, TypeError, ValueError, AttributeError):
        raise CommandError(f"error fetching checkpoints: {os.strerror(errno.EPROTO)}") from None


def is_kvs_running(flux: Flux) -> bool:
    """Return whether a KVS runs. If so, checkpoints must not be changed, because the KVS would not notice."""
    try:
        Kvs(flux, PRIMARY).getroot()
    except FluxError as error:
        return error.errnum != errno.ENOSYS
    return True


LOAD_OPTIONS = (Option("bypass-cache", "b", usage="Load from the backing store of rank 0"),)
STORE_OPTIONS = (
    Option("bypass-cache", "b", usage="Store in the backing store of rank 0"),
    Option("chunksize", argument="N", usage="Split the input into blobs of at most N bytes (default: 0, no limit)"),
)
LIST_OPTIONS = (
    Option("no-header", "n", usage="Omit the header"),
    Option("json", "j", usage="Print raw checkpoints as JSON"),
)


def load(options: Options, context: Context) -> int:
    """Write blobs to stdout, one after the other."""
    refs: Iterator[str] = iter(options.arguments)
    if not options.arguments:
        refs = (line for _, line in numbered_lines(read_stdin()))
    count = 0
    with context.open() as flux:
        client = BlobClient(flux, bypass=options.has("bypass-cache"))
        for ref in refs:
            count += 1
            with naming("error loading blob"):
                write(client.load(ref))
    if not count:
        raise CommandError("no blobrefs were specified")
    return 0


def store(options: Options, context: Context) -> int:
    """Store the data from stdin, and print the blobrefs."""
    size = options.integer("chunksize", 0)
    if options.arguments or size < 0:
        raise context.command.usage_error()
    with context.open() as flux:
        client = BlobClient(flux, bypass=options.has("bypass-cache"))
        client.learn_hash()
        data = sys.stdin.buffer.read()
        size = size or len(data) or 1
        for start in range(0, len(data) or 1, size):
            with naming("error storing blob"):
                ref = client.store(data[start : start + size])
            print(ref)
    return 0


def flush(options: Options, context: Context) -> int:
    """Write all cached blobs to the backing store."""
    return _call("content.flush", context)


def dropcache(options: Options, context: Context) -> int:
    """Empty the cache, except for blobs that are not in the backing store yet."""
    return _call("content.dropcache", context)


def _call(topic: str, context: Context) -> int:
    with context.open() as flux, naming(topic):
        flux.rpc(topic).get()
    return 0


def list_checkpoints(options: Options, context: Context) -> int:
    """Print the checkpoints of the KVS, newest first."""
    with context.open() as flux:
        if not options.has("no-header") and not options.has("json"):
            print(f"{'Index':<10} {'Sequence':<10} {'Time':<20} Rootref", flush=True)
        with naming("kvs_checkpoint_lookup"):
            checkpoints = BlobClient(flux, bypass=False).checkpoints()
    for index, checkpoint in enumerate(checkpoints):
        try:
            print(_format(index, checkpoint, options))
        except (TypeError, KeyError, ValueError):
            raise CommandError(f"error parsing checkpoint: {os.strerror(errno.EPROTO)}") from None
    return 0


def _format(index: int, checkpoint: dict[str, Any], options: Options) -> str:
    if options.has("json"):
        return compact(checkpoint)
    # Like flux-core, print local time with a Z, although Z means UTC.
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.localtime(checkpoint.get("timestamp", 0)))
    return f"{index:<10} {checkpoint.get('sequence', 0):<10} {moment:<20} {checkpoint['rootref']}"


def update_checkpoint(options: Options, context: Context) -> int:
    """Set the root directory that the KVS loads at its next start."""
    ref = options.arguments[0]
    with context.open() as flux:
        if is_kvs_running(flux):
            raise CommandError("please unload kvs module before updating checkpoint")
        try:
            decode_blobref(ref)
        except ProtocolError:
            raise CommandError(f"invalid blobref specified: {os.strerror(errno.EINVAL)}") from None
        with naming("checkpoint update failed"):
            BlobClient(flux, bypass=True).put_checkpoint(ref, instance_time(flux))
    return 0


# `flux fsck`: check that the content store has all blobs that the key-value store refers to.

LOST_AND_FOUND = "lost+found"


class Repair:
    """Collects repairs, and commits them. Raises CommandError if the KVS refuses them."""

    def __init__(self, client: BlobClient) -> None:
        self._client = client
        self._kvs = Kvs(client.flux, PRIMARY)
        self._changes = self._kvs.transaction()
        self.jobs: dict[str, None] = {}
        self.moved = 0
        self.unlinked = 0
        # Save the current root as a checkpoint, by an empty commit. `flux fsck` then checks the same root that the
        # repairs change.
        self._commit()

    def unlink(self, key: str) -> None:
        """Remove the key of a directory whose blob is missing."""
        self._changes.unlink(key)
        self.unlinked += 1

    def move(self, key: str, found: Found) -> None:
        """Move a value to lost+found, without the blobs that are missing."""
        refs = [ref for ref, blob in zip(found.entry.data, found.blobs, strict=True) if isinstance(blob, bytes)]
        self._changes.put_entry(f"{LOST_AND_FOUND}.{key}", treeobj.valref(refs) if refs else treeobj.val(b""))
        self._changes.unlink(key)
        self.moved += 1

    def move_job(self, key: str) -> None:
        """Move the whole directory of a job to lost+found, because blobs of it are missing."""
        self.jobs[key] = None

    def commit(self) -> bool:
        """Commit the repairs. Return whether there were any."""
        if not self._changes:
            return False
        self._commit()
        for key in self.jobs:
            self._move_directory(key)
        if self._changes:
            self._commit()
        return True

    def _move_directory(self, key: str) -> None:
        try:
            entry = self._kvs.entry(key)
            if entry.type != DIRREF:
                return
            for found in walk(self._client.load, entry.data[0], load_values=lambda _: b""):
                if found.entry.type not in (DIR, DIRREF):
                    self._changes.put_entry(".".join((LOST_AND_FOUND, key, *found.path)), found.entry)
        except (FluxError, ProtocolError) as error:
            raise CommandError(f"cannot move {key}: {error}") from None
        self._changes.unlink(key)

    def _commit(self) -> None:
        with explaining("cannot repair"):
            self._changes.commit(NO_MERGE | SYNC)
        self._changes = self._kvs.transaction()


OPTIONS = (
    Option("verbose", "v", usage="List keys as they are checked"),
    Option("quiet", "q", usage="Print only errors"),
    Option("rootref", "r", "BLOBREF", usage="Start from this root"),
    Option("repair", "R", usage="Move the remains of damaged values to lost+found"),
    Option("job-aware", "j", usage="Move a whole job to lost+found if any part is damaged"),
)

_JOB = re.compile(r"job(\.[0-9a-fA-F]{4}){4}")


class Check:
    """One run of `flux fsck`. Messages on stderr begin with the command's name, unless stderr is a terminal."""

    def __init__(self, client: BlobClient, options: Options, context: Context) -> None:
        self._client = client
        self._context = context
        self._verbose = options.has("verbose")
        self._quiet = options.has("quiet")
        self._job_aware = options.has("job-aware")
        self._repair = Repair(client) if options.has("repair") else None
        self.errors = 0

    def run(self, root: str) -> None:
        """Check all keys below a root directory."""

        def visit(path: tuple[str, ...]) -> None:
            if self._verbose:
                self.warn(".".join(path))

        try:
            for found in walk(self._client.load, root, load_values=self._validate, visit=visit):
                if found.problem:
                    self._bad_directory(found)
                elif found.entry.type == VALREF:
                    self._look_at_value(found)
        except FluxError as error:
            self._error(f"cannot load root tree object: {os.strerror(error.errnum)}")
        except ProtocolError as error:
            self._error(f"cannot load root tree object: {error}")

    def _validate(self, ref: str) -> bytes:
        self._client.flux.rpc("content-backing.validate", decode_blobref(ref), nodeid=0).get_bytes()
        return b""

    def _bad_directory(self, found: Found) -> None:
        key = ".".join(found.path)
        if not found.errnum:
            self._error(f"{key}: {found.problem}")
        elif found.errnum != errno.ENOENT:
            self._error(f"{key}: error retrieving dirref blobref: {os.strerror(found.errnum)}")
        else:
            self._error(f"{key}: missing dirref blobref")
            if self._repair is not None:
                self._repair.unlink(key)
                self.warn(f"{key} unlinked due to missing blobref")

    def _look_at_value(self, found: Found) -> None:
        key = ".".join(found.path)
        errors = [(index, blob) for index, blob in enumerate(found.blobs) if isinstance(blob, FluxError)]
        if not errors:
            return
        if self._verbose:
            for index, error in errors:
                self._report_blob(key, f"blobref index={index}", error)
        else:
            self._report_blob(key, "blobref(s)", errors[-1][1])
        self.errors += 1
        # Repair a key only if its blobs are missing. Other errors may be temporary.
        if self._repair is not None and all(error.errnum == errno.ENOENT for _, error in errors):
            self._repair.move(key, found)
            self.warn(f"{key} repaired and moved to lost+found")
            if self._job_aware and (job := _JOB.match(key)):
                self._repair.move_job(job[0])

    def _report_blob(self, key: str, blob: str, error: FluxError) -> None:
        if error.errnum == errno.ENOENT:
            self.say(f"{key}: missing {blob}")
        else:
            self.say(f"{key}: error retrieving {blob}: {os.strerror(error.errnum)}")

    def finish(self) -> None:
        """Commit the repairs, and print a summary."""
        if self._verbose or self.errors:
            self.say(f"Total errors: {self.errors}")
        if self._repair is None:
            return
        if self._verbose:
            from pytest_flux.protocol.fluid import encode_fluid, parse_fluid

            for job in self._repair.jobs:
                self.warn(f"job {encode_fluid(parse_fluid(job), 'f58plain')} moved to lost+found")
        if self._repair.commit():
            self.warn("Updated primary checkpoint to include lost+found")
        if self._repair.moved or self._verbose:
            self.say(f"Total repairs: {self._repair.moved}")
        if self._repair.unlinked or self._verbose:
            self.say(f"Total unlinked directories: {self._repair.unlinked}")

    def _error(self, text: str) -> None:
        self.say(text)
        self.errors += 1

    def warn(self, text: str) -> None:
        """Write a message, unless --quiet is given."""
        if not self._quiet:
            self.say(text)

    def say(self, text: str) -> None:
        """Write a message."""
        if sys.stderr.isatty():
            sys.stderr.write(f"{text}\n")
        else:
            self._context.log(text)


def fsck(options: Options, context: Context) -> int:
    """Check the newest checkpoint, or the given root directory."""
    with context.open() as flux:
        client = BlobClient(flux, bypass=True)
        if options.has("repair") and any(each["name"] == "kvs" for each in flux.rpc("module.list").get()["mods"]):
            # A recovery in place is how our broker repairs a statedir, and flux-core has no such mode to port it to.
            is_in_place = "broker.recovery-in-place" in flux.lsattr()
            if pedantic.is_enabled() or not is_in_place:
                pedantic.check("fsck beside the KVS")
        check = Check(client, options, context)
        ref = options.get("rootref")
        if ref is None:
            ref, timestamp = choose_checkpoint(client)
            moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(timestamp))
            print(f"Checking integrity of checkpoint from {moment}", flush=True)
        try:
            decode_blobref(ref)
        except ProtocolError:
            raise CommandError("invalid blobref specified") from None
        check.run(ref)
        check.finish()
    return 1 if check.errors else 0


COMMANDS = (
    Command(
        "flux content",
        summary="Load and store blobs by their hash",
        subcommands=(
            Command(
                "flux content load",
                load,
                usage="[OPTIONS] BLOBREF ...",
                summary="Write blobs to stdout; blobrefs come from stdin if none is given",
                options=LOAD_OPTIONS,
            ),
            Command("flux content store", store, summary="Store stdin, print blobrefs", options=STORE_OPTIONS),
            Command("flux content dropcache", dropcache, nargs=0, summary="Drop clean blobs from the cache"),
            Command("flux content flush", flush, nargs=0, summary="Flush all blobs to disk"),
            Command(
                "flux content checkpoint",
                summary="Manage KVS checkpoints",
                subcommands=(
                    Command(
                        "flux content checkpoint list",
                        list_checkpoints,
                        nargs=0,
                        summary="List checkpoints, the newest first",
                        options=LIST_OPTIONS,
                    ),
                    Command(
                        "flux content checkpoint update",
                        update_checkpoint,
                        nargs=1,
                        usage="[OPTIONS] blobref",
                        summary="Set the root that the KVS uses on its next start",
                    ),
                ),
            ),
        ),
    ),
    Command("flux fsck", fsck, nargs=0, summary="Check the content store for missing blobs", options=OPTIONS),
)

"""`flux content`: load and store blobs by their hash, and manage the checkpoints of the KVS."""

from __future__ import annotations

import errno
import os
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client.handle import instance_time
from pytest_flux.client.kvs import PRIMARY, Kvs
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, naming
from pytest_flux.embedded.commands.stdio import write
from pytest_flux.embedded.text_file import read_stdin, read_stdin_bytes
from pytest_flux.protocol.blobref import decode_blobref, encode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.limits import MAX_INPUT
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.text import numbered_lines

if TYPE_CHECKING:
    from pytest_flux.client import Flux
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
    except LookupError, TypeError, ValueError, AttributeError:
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
        for blob in _read_blobs(size):
            with naming("error storing blob"):
                ref = client.store(blob)
            print(ref)
    return 0


def _read_blobs(size: int) -> Iterator[bytes]:
    """Stdin in pieces of ``size`` bytes, or whole if that is 0. An empty input is one empty blob."""
    if not 0 < size <= MAX_INPUT:
        yield read_stdin_bytes()
        return
    yield (blob := sys.stdin.buffer.read(size))
    while len(blob) == size and (blob := sys.stdin.buffer.read(size)):
        yield blob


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
        except TypeError, KeyError, ValueError:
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
)

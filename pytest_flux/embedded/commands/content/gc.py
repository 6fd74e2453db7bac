"""`flux gc`: remove unused blobs from the content store while the instance runs.

Each blob in the backing store has an epoch: the number of the newest checkpoint at the time when the blob was stored.
`flux gc` first asks for the current epoch. Then it marks every blob that the checkpoints or the current roots of all
namespaces refer to, directly or indirectly. A marked blob gets the current epoch. Then the store removes all blobs
with a lower epoch. Blobs that are stored in the meantime have the current epoch, so they are kept.

The primary namespace is read last (flux-core, src/cmd/builtin/gc.c). When a job ends, its namespace is moved into the
primary one. If the primary namespace were read first, and the job ended before its own namespace was read, `flux gc`
would find the job's blobs in neither namespace, and remove them.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining
from pytest_flux.embedded.commands.content.content import BlobClient
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import blobref_of
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.treeobj import DIR, DIRREF, VALREF, load_treeobj

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

OPTIONS = (
    Option("no-cache", usage="Bypass the content cache"),
    Option("maxreqs", argument="N", usage="Allow at most N outstanding requests (default 2)"),
    Option("verbose", "v", usage="Show progress"),
)

_BATCH = 100
"""Number of blobrefs in one "mark" request."""
_DELETE_CAP, _WINDOW = 1000, 100000
"""Limits of one "sweep" request: blobs to remove, and database rows to examine."""


def _checkpoints(client: BlobClient) -> list[str]:
    try:
        return [str(checkpoint["rootref"]) for checkpoint in client.checkpoints()]
    except FluxError as error:
        if error.errnum != errno.ENOENT:
            raise CommandError(f"checkpoint-get: {error}") from None
    return []


def _namespaces(flux: Flux) -> dict[str, str]:
    """Return the root of each namespace, the primary one last; empty if no KVS runs."""
    roots = {}
    try:
        names = [str(found["namespace"]) for found in flux.rpc("kvs.namespace-list").get()["namespaces"]]
        for name in sorted(names, key="primary".__eq__):
            try:
                roots[name] = str(flux.rpc("kvs.getroot", {"namespace": name}).get()["rootref"])
            except FluxError as error:
                # Ignore namespaces of jobs that have ended since the namespaces were listed.
                if name == "primary" or error.errnum not in (errno.ENOENT, errno.ENOTSUP):
                    raise
    except FluxError as error:
        if error.errnum != errno.ENOSYS:
            raise CommandError(f"cannot list the roots of the KVS: {error}") from None
    return roots


def _references(client: BlobClient, roots: Iterable[str]) -> Iterator[str]:
    """Yield the blobrefs of roots and of everything below. A damaged directory raises FluxError or ProtocolError."""
    seen = set()
    for root in roots:
        waiting = [root]
        while waiting:
            reference = waiting.pop()
            if reference in seen:
                continue
            seen.add(reference)
            yield reference
            directory = load_treeobj(client.load(reference))
            if directory.type != DIR:
                raise ProtocolError("dirref references non-directory", reference)
            entries = list(directory.data.values())
            for entry in entries:
                if entry.type == DIR:
                    entries.extend(entry.data.values())
                elif entry.type == DIRREF:
                    waiting.extend(entry.data)
                elif entry.type == VALREF:
                    yield from entry.data


def _mark(flux: Flux, epoch: int, references: Iterator[str]) -> int:
    marked = 0
    while batch := list(islice(references, _BATCH)):
        answer = flux.rpc("content-backing.mark", {"epoch": epoch, "hashes": batch}, nodeid=0).get()
        marked += answer["marked"]
    return marked


def _sweep(flux: Flux, epoch: int, high_water: int) -> int:
    deleted = cursor = 0
    limits = {"epoch": epoch, "high_water": high_water, "delete_cap": _DELETE_CAP, "window": _WINDOW}
    while cursor < high_water:
        answer = flux.rpc("content-backing.sweep", {**limits, "cursor": cursor}, nodeid=0).get()
        deleted, cursor = deleted + answer["deleted"], answer["cursor"]
    return deleted


def collect_garbage(options: Options, context: Context) -> int:
    """Mark the blobs that are in use, and remove the others."""
    if options.integer("maxreqs", 2) <= 0:
        raise CommandError("invalid value for maxreqs")

    def tell(text: str) -> None:
        if options.has("verbose"):
            print(text, flush=True)

    with context.open() as flux:
        client = BlobClient(flux, bypass=options.has("no-cache"))
        with explaining("failed to fetch gc-info"):
            found = flux.rpc("content-backing.gc-info", {"epoch": 0}, nodeid=0).get()
        epoch, high_water = found["current_epoch"], found["high_water"]
        tell(f"froze epoch at {epoch}, high-water rowid {high_water}")
        checkpoints, namespaces = _checkpoints(client), _namespaces(flux)
        tell(f"enumerated {len(checkpoints)} checkpoint roots")
        if namespaces:
            tell(f"enumerated {len(namespaces) - 1} private namespace roots")
            if options.has("verbose"):
                # The only line that flux-core still writes to stderr.
                context.inform("enumerated live primary root")
        tell(f"enumerated {len(checkpoints) + len(namespaces)} total roots")
        with explaining("mark failed"):
            marked = _mark(flux, epoch, _references(client, (*checkpoints, *namespaces.values())))
        tell("mark phase complete")
        # No root may refer to the empty directory, but the KVS stores it only once, and needs it for new namespaces.
        with explaining("failed to protect empty-dir blob"):
            empty = blobref_of(flux.getattr("content.hash"), treeobj.directory().encode())
            marked += _mark(flux, epoch, iter([empty]))
        tell("starting sweep phase")
        with explaining("sweep failed"):
            deleted = _sweep(flux, epoch, high_water)
        tell(f"sweep complete: deleted {deleted} blobs")
    print(f"gc complete: marked {marked}, reclaimed {deleted} blobs (horizon epoch {epoch})")
    return 0


COMMANDS = (
    Command(
        "flux gc",
        collect_garbage,
        nargs=0,
        summary="Remove unreferenced blobs from the content store",
        options=OPTIONS,
        prefix="flux",
    ),
)

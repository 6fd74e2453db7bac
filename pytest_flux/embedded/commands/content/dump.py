"""`flux dump` and `flux restore`: save the key-value store as a tar archive, and load it again."""

from __future__ import annotations

import os
import sys
from contextlib import AbstractContextManager, nullcontext
from typing import IO, TYPE_CHECKING

from pytest_flux.client.handle import instance_time
from pytest_flux.client.kvs import Kvs
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, reason
from pytest_flux.embedded.commands.content.content import BlobClient, choose_checkpoint, is_kvs_running
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.kvs_tree import walk
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.kvs_tree import TreeBuilder
    from pytest_flux.protocol.options import Options
    from pytest_flux.storage.dump_archive import ArchiveWriter, Item, Restored

DUMP_OPTIONS = (
    Option("verbose", "v", usage="List keys on stderr as they are archived"),
    Option("quiet", "q", usage="Show no progress"),
    Option("checkpoint", usage="Dump the newest checkpoint"),
    Option("no-cache", usage="Bypass the content cache"),
    Option("ignore-failed-read", usage="Skip data that cannot be loaded"),
    Option("sd-notify", usage="Report progress to systemd through the broker"),
    Option("maxreqs", argument="N", usage="Allow at most N outstanding requests (default 2)"),
)


def root_of_kvs(flux: Flux) -> str:
    """Return the root directory of the current namespace. Raises CommandError."""
    with explaining("error fetching current KVS root"):
        return str(Kvs(flux).getroot()["rootref"])


class Progress:
    """Shows progress for the first nine keys, then for every hundredth key. ``done`` is "archived" or "restored"."""

    def __init__(self, flux: Flux, options: Options, program: str, done: str) -> None:
        self._flux = flux
        self._program = program
        self._done = done
        self.verbose = options.has("verbose")
        self.shown = not self.verbose and not options.has("quiet")
        self._notifies = options.has("sd-notify")

    def key(self, name: str, count: int, text: str) -> None:
        """Report that a key is done; ``count`` is the number of keys so far."""
        if self.verbose:
            sys.stderr.write(f"{name}\n")
        if count % 100 == 0 or count < 10:
            self._tell(text, count)

    def end(self, text: str) -> None:
        """Show the final line."""
        if self.shown:
            sys.stderr.write(f"\r{self._program}: {text}\n")

    def note(self, line: str) -> None:
        """Write a message without damaging the progress line."""
        sys.stderr.write(f"\r{line}\n" if self.shown else f"{line}\n")

    def _tell(self, text: str, count: int) -> None:
        if self.shown:
            sys.stderr.write(f"\r{self._program}: {text}")
            sys.stderr.flush()
        if self._notifies:
            status = f"{self._program}(1) has {self._done} {count} keys"
            self._flux.post("state-machine.sd-notify", {"status": status})


def dump(options: Options, context: Context) -> int:
    """Write all keys of the KVS to an archive."""
    from pytest_flux.storage.dump_archive import ArchiveWriter, create

    path = options.arguments[0]
    if options.integer("maxreqs", 2) <= 0:
        raise CommandError("invalid value for maxreqs")
    with context.open() as flux:
        client = BlobClient(flux, bypass=options.has("no-cache"))
        progress = Progress(flux, options, "flux-dump", "archived")
        if options.has("checkpoint"):
            root, timestamp = choose_checkpoint(client)
        else:
            root, timestamp = root_of_kvs(flux), instance_time(flux)
        try:
            with create(path, sys.stdout.buffer) as file:
                writer = ArchiveWriter(file, timestamp)
                _write(client, root, writer, progress, options)
                writer.close()
        except OSError as error:
            if isinstance(error, (BrokenPipeError, FluxError)):
                raise
            if isinstance(error, (FileNotFoundError, PermissionError)):
                raise CommandError(f"Failed to open '{path}'") from None
            raise CommandError(f"{path}: {error.strerror}") from None
        progress.end(f"archived {writer.keys} keys")
    return 0


def _write(client: BlobClient, root: str, writer: ArchiveWriter, progress: Progress, options: Options) -> None:
    for found in walk(client.load, root):
        name = "/".join(found.path)
        try:
            if found.problem:
                why = f": {os.strerror(found.errnum)}" if found.errnum else ""
                raise FluxError(found.errnum, f"{name}: {found.problem}{why}")
            written = writer.add(found)
        except FluxError as error:
            # Like flux-core, let --ignore-failed-read skip missing blobs, but not damaged ones.
            if not error.errnum:
                raise CommandError(error.text or "") from None
            sys.stderr.write(f"{error.text}\n")
            if not options.has("ignore-failed-read"):
                raise SystemExit(1) from None
            continue
        if written:
            progress.key(name, writer.keys, f"archived {writer.keys} keys")


RESTORE_OPTIONS = (
    Option("verbose", "v", usage="List keys on stderr as they are restored"),
    Option("quiet", "q", usage="Show no progress"),
    Option("checkpoint", usage="Restore to a checkpoint, which the KVS loads on startup"),
    Option("key", argument="KEY", usage="Restore to a key of the KVS"),
    Option("no-cache", usage="Bypass the content cache"),
    Option("size-limit", argument="SIZE", usage="Skip values larger than SIZE bytes"),
    Option("maxreqs", argument="N", usage="Allow at most N outstanding requests (default 256)"),
    Option("sd-notify", usage="Report progress to systemd through the broker"),
)

_SHORT_DIGITS = 8


def restore(options: Options, context: Context) -> int:
    """Store the keys of an archive in the KVS."""
    if options.integer("maxreqs", 256) <= 0:
        raise CommandError("invalid value for maxreqs")
    with context.open() as flux, _open(options.arguments[0]) as file:
        client = BlobClient(flux, bypass=options.has("no-cache"))
        client.learn_hash()
        if options.has("checkpoint"):
            if is_kvs_running(flux):
                raise CommandError("please unload kvs module before using --checkpoint")
            restored = _restore(client, file, options)
            _tell(options, context, restored, "checkpoint for next KVS start")
            with explaining("error updating checkpoint"):
                client.put_checkpoint(restored.rootref, restored.timestamp)
        elif options.has("key"):
            key = options.get("key") or ""
            restored = _restore(client, file, options)
            _tell(options, context, restored, f"KVS key '{key}'")
            _commit(flux, key, restored.rootref)
        else:
            raise CommandError("Please specify a restore target with --checkpoint or --key")
        if not options.has("no-cache"):
            try:
                flux.rpc("content.flush", nodeid=0).get()
            except FluxError as error:
                context.log(f"error flushing content cache: {reason(error)}")
    return 0


def _open(path: str) -> AbstractContextManager[IO[bytes]]:
    if path == "-":
        return nullcontext(sys.stdin.buffer)
    try:
        return open(path, "rb")
    except OSError:
        raise CommandError(f"Failed to open '{path}'") from None


def _restore(client: BlobClient, file: IO[bytes], options: Options) -> Restored:
    from pytest_flux.storage.dump_archive import SIZE_MAX, restore_archive, too_large

    limit = options.size("size-limit", "0") or SIZE_MAX
    progress = Progress(client.flux, options, "flux-restore", "restored")

    def told(item: Item, builder: TreeBuilder) -> None:
        error_message = too_large(item, limit)
        if error_message:
            progress.note(error_message)
            return
        target = item.member.target
        name = f"{item.member.name} -> {target}" if target else item.member.name
        progress.key(name, builder.keys, f"restored {builder.keys} keys ({builder.blobs} blobs)")

    with explaining("error storing blob"):
        restored = restore_archive(file, client.store, size_limit=limit, progress=told)
    progress.end(f"restored {restored.keys} keys ({restored.blobs} blobs)")
    return restored


def _tell(options: Options, context: Context, restored: Restored, where: str) -> None:
    if not options.has("quiet"):
        short = restored.rootref[: restored.rootref.index("-") + 1 + _SHORT_DIGITS]
        context.log(f"writing snapshot {short} to {where}")


def _commit(flux: Flux, key: str, rootref: str) -> None:
    op = {"key": key, "flags": 0, "dirent": treeobj.dirref(rootref).json()}
    with explaining(f"error updating {key}"):
        flux.rpc("kvs.commit", {"namespace": Kvs(flux).namespace, "flags": 0, "ops": [op]}).get()


COMMANDS = (
    Command(
        "flux dump",
        dump,
        nargs=1,
        usage="[OPTIONS] OUTFILE",
        summary="Write the KVS to a tar archive",
        options=DUMP_OPTIONS,
    ),
    Command(
        "flux restore",
        restore,
        nargs=1,
        usage="[OPTIONS] INFILE",
        summary="Restore the KVS from a tar archive",
        options=RESTORE_OPTIONS,
    ),
)

"""`flux fsck`: check that the content store has all blobs that the key-value store refers to."""

from __future__ import annotations

import errno
import os
import re
import sys
import time
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import Command, CommandError, Context
from pytest_flux.embedded.commands.content.content import BlobClient, choose_checkpoint
from pytest_flux.embedded.commands.content.repair import Repair, commit_to_kvs
from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import encode_fluid, parse_fluid
from pytest_flux.protocol.kvs_tree import walk
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.treeobj import VALREF

if TYPE_CHECKING:
    from pytest_flux.protocol.kvs_tree import Found
    from pytest_flux.protocol.options import Options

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

    def __init__(self, client: BlobClient, options: Options, context: Context, repair: Repair | None) -> None:
        self._client = client
        self._context = context
        self._verbose = options.has("verbose")
        self._quiet = options.has("quiet")
        self._job_aware = options.has("job-aware")
        self._repair = repair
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
            if self._repair is not None and self._repair.contains(found):
                self._repair.unlink(found)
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
        is_missing = all(error.errnum == errno.ENOENT for _, error in errors)
        if is_missing and self._repair is not None and self._repair.contains(found):
            self._repair.move(found)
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
        live_root = None
        if options.has("repair") and any(each["name"] == "kvs" for each in flux.rpc("module.list").get()["mods"]):
            # A recovery in place is how our broker repairs a statedir, and flux-core has no such mode to port it to.
            if "broker.recovery-in-place" not in flux.lsattr():
                raise CommandError("please unload kvs module before using flux-fsck --repair")
            # An empty commit saves the current root as a checkpoint, so that the check sees what the repairs change.
            live_root = commit_to_kvs(flux)
        ref = options.get("rootref")
        if ref is None:
            ref, timestamp = choose_checkpoint(client)
            moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(timestamp))
            print(f"Checking integrity of checkpoint from {moment}", flush=True)
        try:
            decode_blobref(ref)
        except ProtocolError:
            raise CommandError("invalid blobref specified") from None
        repair = None
        if options.has("repair"):
            repair = Repair(client, live_root or ref, is_live=live_root is not None)
        check = Check(client, options, context, repair)
        check.run(ref)
        check.finish()
    return 1 if check.errors else 0


COMMANDS = (
    Command("flux fsck", fsck, nargs=0, summary="Check the content store for missing blobs", options=OPTIONS),
)

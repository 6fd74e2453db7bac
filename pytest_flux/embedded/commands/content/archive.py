"""`flux archive`: store files in the KVS, and extract them on any broker.

An archive is the value of the key ``archive.NAME``: a JSON array of file system objects (RFC 37). The object of a
small file contains its data. The object of a large file lists blobs in the content store. With ``--preserve``, the
key ``archive.NAME_blobs`` also refers to these blobs, so that garbage collection keeps them.
"""

from __future__ import annotations

import errno
import json
import os
import re
import stat
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from pytest_flux.client.kvs import PRIMARY, WAITCREATE, Kvs, value_of
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, reason
from pytest_flux.embedded.commands.content.content import BlobClient
from pytest_flux.embedded.extraction import make_parents, split_path
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import blobref_of
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options


FileObject = dict[str, Any]
StoreChunk = Callable[[bytes], str]

_LIST_WIDTH, _CONTENTS_WIDTH = 120, 80
"""The maximum lengths of a line of `list` and of `extract -t`, from flux-core's buffers."""

_TYPE_BITS = 0o170000
_TYPE_LETTERS = {stat.S_IFREG: "f", stat.S_IFLNK: "l", stat.S_IFDIR: "d"}


# -- file system objects (RFC 37)


def describe_file(path: str, *, chunk_size: int, small: int, store: StoreChunk) -> FileObject:
    """Return the file system object of a file. Large files are passed to ``store``. Raises OSError, ValueError."""
    try:
        os.fsencode(path).decode()
    except UnicodeDecodeError:
        raise ValueError(f"{path}: flux-core cannot archive a file whose name is not UTF-8") from None
    names = split_path(path)
    if ".." in names:
        raise ValueError(f"{path}: path contains '..'")
    status = os.lstat(path)
    mode = status.st_mode
    file: FileObject = {"path": "/".join(names) or "."}
    times = {"mtime": int(status.st_mtime), "ctime": int(status.st_ctime), "mode": mode}
    if stat.S_ISLNK(mode):
        return {**file, "data": os.readlink(path), **times}
    if stat.S_ISDIR(mode):
        return {**file, **times}
    if not stat.S_ISREG(mode):
        raise ValueError(f"{path}: unsupported file type")
    return {**file, **_describe_data(path, status.st_size, chunk_size, small, store), "size": status.st_size, **times}


def _describe_data(path: str, size: int, chunk_size: int, small: int, store: StoreChunk) -> FileObject:
    from pytest_flux.storage.database_copy import data_chunks, data_extents

    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    with open(descriptor, "rb") as file:
        if size > small or not any(True for _ in data_extents(descriptor, size)):
            blobs = [[at, len(data), store(data)] for at, data in data_chunks(descriptor, size, chunk_size)]
            return {"encoding": "blobvec", "data": blobs} if blobs else {}
        file.seek(0)
        data = file.read()
    try:
        return {"encoding": "utf-8", "data": data.decode()}
    except UnicodeDecodeError:
        return {"encoding": "base64", "data": b64encode(data).decode()}


class Extraction:
    """Creates files from file system objects (RFC 37).

    Like libarchive without flags, it does not restore owners and times, and the umask limits the modes.
    """

    def __init__(self, load: Callable[[str], bytes], *, overwrite: bool) -> None:
        self._load = load
        self._overwrite = overwrite

    def extract(self, file: FileObject) -> None:
        """Create one file, and its missing parent directories. Raises ValueError, OSError."""
        path, mode, data = file["path"], file["mode"], file.get("data")
        if isinstance(data, str) and "\0" in data:
            raise ValueError("flux-core cannot extract a small text file with a NUL; use --small-file-threshold=0")
        if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode) or stat.S_ISLNK(mode)):
            raise ValueError(f"{path}: unknown file type (mode=0{mode:o})")
        if stat.S_ISLNK(mode) and not isinstance(data, str):
            raise ValueError(f"{path}: missing symlink data")
        # This also drops a trailing slash, with which the calls below would follow a link.
        path = make_parents("", path) or "."
        if stat.S_ISDIR(mode) and os.path.isdir(path) and not os.path.islink(path):
            return
        if os.path.lexists(path):
            if not self._overwrite:
                if data is None or stat.S_ISLNK(mode):
                    return
                raise ValueError(f"{path}: write: Attempt to overwrite existing file")
            if stat.S_ISDIR(os.lstat(path).st_mode):
                # This fails unless the directory is empty.
                os.rmdir(path)
            else:
                os.unlink(path)
        if stat.S_ISDIR(mode):
            os.mkdir(path, mode & 0o7777)
        elif stat.S_ISLNK(mode):
            os.symlink(data or "", path)
        else:
            self._write(path, file)

    def _write(self, path: str, file: FileObject) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, file["mode"] & 0o777)
        with open(descriptor, "wb") as out:
            for offset, data in self._pieces(path, file):
                out.seek(offset)
                out.write(data)
            out.flush()
            if "size" in file:
                os.ftruncate(descriptor, file["size"])

    def _pieces(self, path: str, file: FileObject) -> Iterator[tuple[int, bytes]]:
        encoding, data = file.get("encoding"), file.get("data")
        if data is None:
            return
        if encoding == "blobvec":
            for offset, size, ref in data:
                yield offset, self._blob(path, offset, size, ref)
        elif encoding is None:
            yield 0, compact(data).encode()
        elif encoding == "utf-8" and isinstance(data, str):
            yield 0, data.encode()
        elif encoding == "utf-8":
            raise ValueError(f"{path}: unexpected data type for utf8")
        elif encoding == "base64":
            try:
                yield 0, b64decode(data, validate=True)
            except TypeError, ValueError:
                raise ValueError(f"{path}: could not decode base64 file data") from None
        else:
            raise ValueError(f"{path}: unknown RFC 37 encoding {encoding}")

    def _blob(self, path: str, offset: int, size: int, ref: str) -> bytes:
        what = f"{path}: error loading offset={offset} size={size} from {ref}"
        try:
            blob = self._load(ref)
        except FluxError as error:
            raise ValueError(f"{what}: {reason(error)}") from None
        if len(blob) != size:
            raise ValueError(f"{what}: unexpected size {len(blob)}")
        return blob


def _line(file: FileObject, size: int, *, long: bool) -> str:
    mode = file.get("mode")
    if not isinstance(mode, int) or "path" not in file:
        return "invalid fileref"
    kind = _TYPE_LETTERS.get(mode & _TYPE_BITS, "?")
    text = f"{kind} 0{mode & 0o777:o} {file.get('size', 0):8} {file['path']}" if long else file["path"]
    return text if len(text) < size else text[: size - 2] + "+"


# -- archives


class _Archive:
    """An archive in the KVS."""

    def __init__(self, flux: Flux, options: Options) -> None:
        self.name = options.get("name", "main")
        self.key = f"archive.{self.name}"
        self.blobs_key = f"{self.key}_blobs"
        self.flux = flux
        self.kvs = Kvs(flux, None if options.has("no-force-primary") else PRIMARY)

    def find(self) -> list[FileObject] | None:
        """Return the files in the archive; None if there is no such archive."""
        try:
            return list(self.kvs.get_json(self.key))
        except FluxError, ValueError:
            return None

    def load(self, flags: int = 0, timeout: float | None = None) -> list[FileObject]:
        """Return the files. Raises CommandError."""
        try:
            files = json.loads(value_of(self.kvs.lookup(self.key, flags).get(timeout)).value())
            if isinstance(files, dict):
                return [{"path": path, **file} for path, file in files.items()]
            return list(files)
        except TimeoutError:
            raise CommandError(f"{self.key}: key was not created within timeout window") from None
        except FluxError as error:
            raise CommandError(f"KVS lookup {self.key}: {os.strerror(error.errnum)}") from None
        except TypeError, ValueError:
            raise CommandError(f"KVS lookup {self.key}: {os.strerror(errno.EPROTO)}") from None

    def remove(self, context: Context) -> None:
        """Remove the archive and the references to its blobs, if they exist."""
        try:
            self.kvs.transaction().unlink(self.key).unlink(self.blobs_key).commit()
        except FluxError as error:
            context.log(f"unlink {self.key},{self.blobs_key}: {os.strerror(error.errnum)}")
        try:
            self.flux.rpc("content.mmap-remove", {"tag": self.name}, nodeid=0).get()
        except FluxError as error:
            context.log(f"unmap {self.name}: {reason(error)}")


_NAME = Option("name", "n", "NAME", usage="The archive's name (default: main)")
_NAMESPACE = Option("no-force-primary", usage="Use the default namespace instead of the primary one")
CREATE_OPTIONS = (
    _NAME,
    _NAMESPACE,
    Option("directory", "C", "DIR", usage="Change to this directory first"),
    Option("verbose", "v", "[LEVEL]", optional=True, usage="Print the names of files"),
    Option("overwrite", usage="Overwrite an existing archive"),
    Option("append", usage="Append to an existing archive"),
    Option("preserve", usage="Preserve the data across a restart with garbage collection"),
    Option("mmap", usage="Let the broker of rank 0 map large files (an embedded broker copies them)"),
    Option(
        "chunksize", argument="N[KMG]", hidden=True, usage="Maximum blob size in bytes (default: 1M; 0: no limit)"
    ),
    Option(
        "small-file-threshold", argument="N[KMG]", hidden=True, usage="Maximum size of a small file (default: 1K)"
    ),
)
REMOVE_OPTIONS = (_NAME, _NAMESPACE, Option("force", "f", usage="Ignore a missing archive"))
EXTRACT_OPTIONS = (
    _NAME,
    Option("verbose", "v", "[LEVEL]", optional=True, usage="Print the names of files on stderr"),
    Option("directory", "C", "DIR", usage="Change to this directory first"),
    Option("overwrite", usage="Overwrite existing files"),
    Option(
        "waitcreate",
        argument="[FSD]",
        optional=True,
        usage="Wait for the archive to appear, with an optional timeout",
    ),
    _NAMESPACE,
    Option("list-only", "t", usage="Print the names of files only"),
)
LIST_OPTIONS = (
    _NAME,
    _NAMESPACE,
    Option("long", "l", usage="Print type, mode and size, too"),
    Option("raw", usage="Print raw RFC 37 objects"),
)


def create(options: Options, context: Context) -> int:
    """Put files into an archive."""
    if options.has("mmap"):
        pedantic.mention("mapped files are copied")
    chunk_size, small = options.size("chunksize", "1M"), options.size("small-file-threshold", "1K")
    with context.open() as flux:
        archive = _Archive(flux, options)
        _check(flux, options)
        _change_directory(options)
        files: list[FileObject] = []
        if options.has("overwrite"):
            archive.remove(context)
        elif (found := archive.find()) is not None:
            if not options.has("append"):
                raise CommandError(f"{archive.key}: key exists")
            files = found
        changes = archive.kvs.transaction()
        writer = _Writer(archive, mapped=options.has("mmap"))
        for path in _walk(options.arguments):
            if options.integer("verbose", 0):
                print(path)
            files.append(writer.add(path, chunk_size, small))
        if options.has("preserve"):
            for number, ref in enumerate(writer.blobs):
                changes.put_entry(f"{archive.blobs_key}.{number}", treeobj.valref([ref]))
        with explaining("kvs commit"):
            changes.put_json(archive.key, files).commit()
    return 0


class _Writer:
    """Makes file system objects from files. Stores large files as blobs, and collects the blobrefs in ``blobs``."""

    def __init__(self, archive: _Archive, *, mapped: bool) -> None:
        self.blobs: list[str] = []
        self._archive = archive
        self._mapped = mapped
        self._client = BlobClient(archive.flux, bypass=False)
        self._hash = archive.flux.getattr("content.hash")
        self._client.learn_hash()

    def add(self, path: str, chunk_size: int, small: int) -> FileObject:
        """Return the object for a file. Raises CommandError."""
        try:
            file = describe_file(path, chunk_size=chunk_size, small=small, store=self._take)
            if self._mapped and file.get("encoding") == "blobvec":
                self._map(path, chunk_size)
        except FluxError as error:
            raise CommandError(f"{path}: error storing blob: {reason(error)}") from None
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from None
        except ValueError as error:
            raise CommandError(str(error)) from None
        return file

    def _take(self, data: bytes) -> str:
        if self._mapped:
            return blobref_of(self._hash, data)
        self.blobs.append(self._client.store(data))
        return self.blobs[-1]

    def _map(self, path: str, chunk_size: int) -> None:
        request = {"path": os.path.realpath(path), "chunksize": chunk_size, "tag": self._archive.name}
        with explaining(path):
            self._archive.flux.rpc("content.mmap-add", request, nodeid=0).get()


def _check(flux: Flux, options: Options) -> None:
    if options.has("mmap"):
        if flux.rank:
            raise CommandError("--mmap only works on the rank 0 broker")
        for name in ("preserve", "no-force-primary"):
            if options.has(name):
                raise CommandError(f"--mmap cannot work with --{name}")
    if options.has("overwrite") and options.has("append"):
        raise CommandError("--overwrite and --append cannot be used together")


def _change_directory(options: Options) -> None:
    directory = options.get("directory")
    if directory is not None:
        try:
            os.chdir(directory)
        except OSError as error:
            raise CommandError(f"chdir {directory}: {error.strerror}") from None


def _walk(paths: list[str]) -> Iterator[str]:
    """Yield each path; the content of a directory comes before the directory. Raises CommandError."""
    for path in paths:
        try:
            is_directory = stat.S_ISDIR(os.lstat(path).st_mode)
            if is_directory:
                with os.scandir(path) as entries:
                    names = [entry.name for entry in entries]
                yield from _walk([os.path.join(path, name) for name in names])
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from None
        if path != ".":
            yield path


def matches(path: str, pattern: str) -> bool:
    """Match as fnmatch(3) does. Python's function knows neither ``[^...]`` nor the backslash."""

    def translate(found: re.Match[str]) -> str:
        escaped, negation, members = found.groups()
        if escaped is None:
            return f"[!{members}]" if negation else found[0]
        return f"[{escaped}]" if escaped in "*?[" else escaped

    return fnmatchcase(path, re.sub(r"\\(.)|\[([!^]?)(.[^]]*)\]", translate, pattern))


def _select(files: list[FileObject], options: Options, context: Context) -> list[FileObject]:
    if not options.arguments:
        return files
    (pattern,) = options.arguments
    found = [file for file in files if matches(str(file.get("path", "")), pattern)]
    if not found:
        context.log(f"No files matched pattern '{pattern}'")
    return found


def extract(options: Options, context: Context) -> int:
    """Copy files from an archive."""
    flags = WAITCREATE if options.has("waitcreate") else 0
    timeout = None
    if options.get("waitcreate") is not None:
        try:
            timeout = parse_duration(options.get("waitcreate") or "")
        except ValueError:
            raise CommandError(f"could not parse --waitcreate timeout: {os.strerror(errno.EINVAL)}") from None
    _change_directory(options)
    with context.open() as flux:
        archive = _Archive(flux, options)
        files = _select(archive.load(flags, timeout), options, context)
        if options.has("list-only"):
            for file in files:
                print(_line(file, _CONTENTS_WIDTH, long=options.has("verbose")))
            return 0
        extraction = Extraction(BlobClient(flux, bypass=False).load, overwrite=options.has("overwrite"))
        for file in files:
            if options.integer("verbose", 0):
                sys.stderr.write(f"{file.get('path')}\n")
            _extract(extraction, file)
    return 0


def _extract(extraction: Extraction, file: FileObject) -> None:
    try:
        extraction.extract(file)
    except OSError as error:
        raise CommandError(f"{file['path']}: {error.strerror}") from None
    except KeyError as error:
        raise CommandError(f"error decoding fileref object: Object item not found: {error.args[0]}") from None
    except ValueError as error:
        raise CommandError(str(error)) from None


def list_files(options: Options, context: Context) -> int:
    """Print the names of the files in an archive."""
    with context.open() as flux:
        files = _select(_Archive(flux, options).load(), options, context)
    for file in files:
        if options.has("raw"):
            sys.stdout.write(compact(file))
        else:
            print(_line(file, _LIST_WIDTH, long=options.has("long")))
    return 0


def remove(options: Options, context: Context) -> int:
    """Remove an archive."""
    with context.open() as flux:
        archive = _Archive(flux, options)
        if not options.has("force") and archive.find() is None:
            raise CommandError(f"{archive.key} does not exist")
        archive.remove(context)
    return 0


def filemap(options: Options, context: Context) -> int:
    """Fail, because flux-core has deprecated this command."""
    raise CommandError("This command is deprecated.  Use flux-archive(1) instead.")


COMMANDS = (
    Command(
        "flux archive",
        summary="Manage file archives in the KVS",
        subcommands=(
            Command(
                "flux archive create",
                create,
                nargs=(1, None),
                usage="[-n NAME] [-C DIR] [--preserve] PATH ...",
                summary="Create an archive",
                options=CREATE_OPTIONS,
            ),
            Command(
                "flux archive remove",
                remove,
                nargs=0,
                usage="[-n NAME] [-f]",
                summary="Remove an archive",
                options=REMOVE_OPTIONS,
            ),
            Command(
                "flux archive extract",
                extract,
                nargs=(0, 1),
                usage="[-n NAME] [--overwrite] [-C DIR] [PATTERN]",
                summary="Extract files from an archive",
                options=EXTRACT_OPTIONS,
            ),
            Command(
                "flux archive list",
                list_files,
                nargs=(0, 1),
                usage="[-n NAME] [PATTERN]",
                summary="List the files in an archive",
                options=LIST_OPTIONS,
            ),
        ),
    ),
    Command("flux filemap", filemap, usage="[...]", summary="Deprecated: use flux archive"),
)

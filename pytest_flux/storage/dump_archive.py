"""Write archives of `flux dump` from a content store, and read such archives into a content store.

Archives may be compressed. Values are processed one by one. Only names are kept in memory.
"""

from __future__ import annotations

import errno
import io
import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import IO, TYPE_CHECKING, Any, NamedTuple, cast

from pytest_flux.protocol.blobref import encode_blobref, hasher
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.kvs_tree import TreeBuilder, walk
from pytest_flux.protocol.treeobj import SYMLINK as LINK
from pytest_flux.protocol.treeobj import VAL, VALREF
from pytest_flux.storage.errors import CorruptData, TrailingData
from pytest_flux.storage.tar import END, FILE, SYMLINK, Member, TarDecoder, encode_member, padding
from pytest_flux.system.replacing import replacing
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.protocol.kvs_tree import Found
    from pytest_flux.storage.content_sqlite import SqliteBacking


Store = Callable[[bytes], str]

SIZE_MAX = (1 << 31) - 1
"""The largest value that a content store accepts, in bytes."""

SIZE_LIMIT = 100 << 20
"""The largest value, in bytes, that an instance reads when it starts from an archive, as in flux-core."""

_SKIPPED_MAX = 100
_BATCH = 8 << 20
_ZEROS_MAX = 256 << 20
"""How far, in bytes, we look for more members after a block of zeros."""


class Item(NamedTuple):
    """A member of an archive and its data, which is None if it is over the size limit."""

    member: Member
    data: bytes | None


class _NoProperEnd(ProtocolError):
    """Members seem to be missing, although flux-core would accept the archive."""


class UnsupportedFormat(ProtocolError):
    """The archive has a format that only an installed Flux may be able to read."""


def read_archive(file: IO[bytes], size_limit: int = SIZE_MAX, *, check_end: bool = False) -> Iterator[Item]:
    """The files and symlinks of an archive. Raises ProtocolError if it is damaged or truncated.

    Like flux-core, this takes the end of the file, or zeros, between two members for the end of the archive. With
    ``check_end``, it raises ProtocolError unless that is the real end.
    """
    decoder = TarDecoder()
    current: Member | None = None
    pieces: list[bytes] = []
    missing = 0
    source = Pieces(file)
    remaining = iter(source)
    for received in remaining:
        for event in _decode(decoder, received, remaining):
            if isinstance(event, Member):
                current, pieces, missing = event, [], event.size
            else:
                missing -= len(event)
                if current is not None and current.kind == FILE and current.size <= size_limit:
                    pieces.append(event)
            if current is not None and not missing:
                if current.kind in (FILE, SYMLINK):
                    yield Item(current, b"".join(pieces) if current.size <= size_limit else None)
                current, pieces = None, []
        if decoder.ended:
            if check_end and _continues(itertools.chain([decoder.rest], remaining)):
                raise _NoProperEnd(f"the archive is damaged: it has zeros after {decoder.members} members")
            return
        if missing > PIECE and current is not None and current.size > size_limit and source.skip(missing):
            decoder.skip()
            missing = 0
            yield Item(current, None)
            current = None
    decoder.close()
    if check_end:
        raise _NoProperEnd(f"the archive is truncated: it has no end marker after {decoder.members} members")


def _decode(decoder: TarDecoder, piece: bytes, rest: Iterator[bytes]) -> Iterator[Member | bytes]:
    try:
        yield from decoder.receive(piece)
    except ProtocolError:
        # Damage to a compressed stream can reach a header long before the checksum shows that values have it too.
        if decoder.members:
            _raise_corruption(rest)
        raise


def _raise_corruption(rest: Iterator[bytes]) -> None:
    try:
        for _ in rest:
            pass
    except CorruptData:
        raise
    except ProtocolError:
        return


def _continues(rest: Iterator[bytes]) -> bool:
    """Whether more of an archive follows a block of zeros. Padding and appended text, such as a checksum, do not."""
    found, size = b"", 0
    # Other errors count, because the checksum of a compressed archive comes after its last member.
    with suppress(TrailingData):
        for piece in rest:
            found = (found + piece).lstrip(b"\0")
            size += len(piece)
            if b"\0" in found or size > _ZEROS_MAX or len(found) > PIECE:
                break
    return b"\0" in found or len(found) > PIECE


def may_be_archive(path: str) -> bool:
    """Whether a file has the signature of an archive, even a damaged one or one that only Flux can read."""
    start = b""
    try:
        with open(path, "rb") as file:
            for piece in Pieces(file):
                if len(start := start + piece) >= PIECE:
                    break
    except OSError, ProtocolError:
        return True
    # Look beyond the first header of tar, which may be the damaged part. The digits are the signature of cpio.
    return b"ustar\0" in start or b"ustar  \0" in start or start.startswith(b"0707")


class Restored(NamedTuple):
    """The result of restoring an archive. ``timestamp`` is that of the archive's newest member.

    ``problem`` says why only a part of the archive was read. ``skipped`` has a line for each skipped member, with the
    reason. ``is_accepted`` says whether flux-core accepts the archive, even if it has a ``problem``.
    """

    rootref: str
    timestamp: float
    keys: int
    blobs: int
    problem: str
    skipped: tuple[str, ...]
    is_accepted: bool = True


def restore_archive(
    file: IO[bytes],
    store: Store,
    *,
    size_limit: int = SIZE_MAX,
    partial: bool = False,
    progress: Callable[[Item, TreeBuilder], None] | None = None,
) -> Restored:
    """Put the contents of an archive into a content store. ``store(blob)`` stores a blob and returns its blobref.

    Values larger than ``size_limit`` are skipped. With ``partial``, a damaged archive is read as far as possible;
    otherwise it raises ProtocolError.
    """
    builder = TreeBuilder(store)
    timestamp = 0.0
    skipped: list[str] = []
    problem, is_accepted = "", True
    items = read_archive(file, size_limit, check_end=partial)
    try:
        for item in items:
            member = item.member
            timestamp = max(timestamp, float(min(member.mtime, 1 << 40)))
            try:
                _add(builder, item)
            except ProtocolError as error:
                if not partial or len(skipped) >= _SKIPPED_MAX:
                    raise
                skipped.append(str(error))
            if progress is not None:
                progress(item, builder)
    except ProtocolError as error:
        if not partial:
            raise
        problem, is_accepted = str(error), isinstance(error, _NoProperEnd)
    return Restored(builder.finish(), timestamp, builder.keys, builder.blobs, problem, tuple(skipped), is_accepted)


def _add(builder: TreeBuilder, item: Item) -> None:
    member = item.member
    if member.kind == SYMLINK:
        builder.add_symlink(member.name, member.target)
    elif item.data is not None:
        builder.add_value(member.name, item.data)


def too_large(item: Item, limit: int) -> str:
    """The message, in flux-core's words, if a member is skipped because of its size; otherwise an empty text."""
    member = item.member
    if member.kind != FILE or item.data is not None:
        return ""
    return f"{member.name} size {member.size} exceeds {limit} limit, skipping"


class _Sink:
    """Collects blobs, in order to write many of them in one transaction."""

    def __init__(self, backing: SqliteBacking, hash_name: str) -> None:
        self._backing = backing
        self._name = hash_name
        self._hash = hasher(hash_name)
        self._blobs: dict[bytes, bytes] = {}
        self._size = 0

    def store(self, blob: bytes) -> str:
        """Add a blob, and return its blobref."""
        digest = self._hash(blob)
        if digest not in self._blobs:
            self._blobs[digest] = blob
            self._size += len(blob)
            if self._size > _BATCH:
                self.flush()
        return encode_blobref(self._name, digest)

    def flush(self) -> None:
        """Write the collected blobs."""
        self._backing.store(self._blobs.items())
        self._blobs, self._size = {}, 0


def unpack(
    file: IO[bytes],
    path: str,
    *,
    hash_name: str = "sha1",
    size_limit: int = SIZE_LIMIT,
    partial: bool = False,
    report_error: Callable[[str], None] = lambda _: None,
) -> Restored:
    """Make the database ``path`` from an archive: blobs and one checkpoint, as flux-core's ``content.restore`` does.

    An existing database is replaced, but only if everything has succeeded. ``report_error`` gets a line for each
    value that is left out.

    Raises ProtocolError if the archive is damaged; with ``partial``, only if nothing can be read. Raises FluxError if
    the database cannot be written, and OSError if a file cannot be read, removed or renamed.
    """
    from pytest_flux.storage.content_sqlite import replace_database

    with replace_database(path, f"{path}.restore") as backing:
        sink = _Sink(backing, hash_name)

        def look(item: Item, _: TreeBuilder) -> None:
            if error_message := too_large(item, size_limit):
                report_error(error_message)

        restored = restore_archive(file, sink.store, size_limit=size_limit, partial=partial, progress=look)
        if not restored.is_accepted and not restored.keys:
            raise ProtocolError(restored.problem)
        sink.flush()
        backing.put_checkpoint(
            {"version": 1, "rootref": restored.rootref, "sequence": 0, "timestamp": restored.timestamp}
        )
    return restored


class ArchiveWriter:
    """Writes the entries of a tree to an archive.

    The modification time in the archive is ``timestamp`` for values that are stored as blobs, and 0 for all others.
    """

    def __init__(self, file: IO[bytes], timestamp: float) -> None:
        self._file = file
        self._timestamp = int(timestamp)
        self._owner = os.getuid(), os.getgid()
        self.keys = 0

    def add(self, found: Found) -> bool:
        """Write an entry, unless it is a directory. Returns whether it was written.

        Raises FluxError if a blob of the value is missing. The error's text has the index of that blob.
        """
        name = "/".join(found.path)
        entry = found.entry
        if entry.type == VALREF:
            data = b"".join(_blobs(found))
            self._write(Member(name, FILE, len(data), self._timestamp, *self._owner, ""), data)
        elif entry.type == VAL:
            data = entry.value()
            self._write(Member(name, FILE, len(data), 0, 0, 0, ""), data)
        elif entry.type == LINK:
            target, namespace = entry.data["target"], entry.data.get("namespace")
            full = target if namespace is None else f"{namespace}::{target}"
            self._write(Member(name, SYMLINK, 0, 0, 0, 0, full), b"")
        else:
            return False
        self.keys += 1
        return True

    def _write(self, member: Member, data: bytes) -> None:
        self._file.write(encode_member(member))
        self._file.write(data)
        self._file.write(padding(len(data)))

    def close(self) -> None:
        """Write the end of the archive."""
        self._file.write(END)


def write_archive(path: str, load: Callable[[str], bytes], root: str, timestamp: float) -> list[str]:
    """Write all entries below a root to an archive. The suffix of ``path`` determines the compression.

    Return a line for each lost entry. Raises FluxError or ProtocolError if the root itself is lost, and OSError if
    the archive cannot be written.
    """
    lost: list[str] = []
    with create(path) as file:
        writer = ArchiveWriter(file, timestamp)
        for found in walk(load, root):
            if found.problem:
                lost.append(f"{'.'.join(found.path)}: {found.problem}")
                continue
            try:
                writer.add(found)
            except FluxError as error:
                lost.append(error.text or str(error))
        writer.close()
    return lost


def _blobs(found: Found) -> Iterator[bytes]:
    for index, blob in enumerate(found.blobs):
        if isinstance(blob, FluxError):
            reason = os.strerror(blob.errnum)
            raise FluxError(blob.errnum, f"{'/'.join(found.path)}: missing blobref {index}: {reason}")
        yield blob


# Compressed and plain archives in files and pipes. Readers detect the compression by the first bytes; writers
# choose it by the file's name.

PIECE = 1 << 18
"""The size of a piece: how many bytes are read at a time, and how many are decompressed at most."""

_MEMORY_MAX = 256 << 20
# The largest accepted ratio of decompressed to compressed size, and the decompressed size above which this limit
# applies. Real dumps reach a ratio of 20; gzip reaches 1,000 for zeros.
_RATIO_MAX, _GIVEN_MIN = 200, 2 << 30
# The names of tar archives that flux-core writes. Reading depends on the content, not on the name.
_FORMATS = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tar.xz")


def _inflate() -> Any:  # noqa: ANN401 - decompressors have no common type
    import zlib

    return _Inflater(zlib.decompressobj(wbits=31))


def _bunzip() -> Any:  # noqa: ANN401
    import bz2

    return bz2.BZ2Decompressor()


def _unxz() -> Any:  # noqa: ANN401
    import lzma

    return lzma.LZMADecompressor(lzma.FORMAT_XZ, memlimit=_MEMORY_MAX)


def _unzstd() -> Any:  # noqa: ANN401
    from compression import zstd

    return zstd.ZstdDecompressor()


_MAGIC: tuple[tuple[bytes, Callable[[], Any]], ...] = (
    (b"\x1f\x8b", _inflate),
    (b"BZh", _bunzip),
    (b"\xfd7zXZ\0", _unxz),
    (b"\x28\xb5\x2f\xfd", _unzstd),
)
# Between and after its streams, zstd allows frames that readers skip, such as an index (RFC 8878, section 3.1.2).
_LATER_MAGIC = (*(magic for magic, _ in _MAGIC), *(bytes([0x50 + kind, 0x2A, 0x4D, 0x18]) for kind in range(16)))
_LZ4_MAGIC = b"\x04\x22\x4d\x18"
_NOT_READ = ((b"PK\x03\x04", "zip"), (b"\x1f\x9d", "compress"), (b"7z\xbc\xaf", "7z"))


class _Inflater:
    """zlib's decompressor with the interface of the other decompressors."""

    def __init__(self, decompressor: Any) -> None:  # noqa: ANN401
        self._decompressor = decompressor

    def decompress(self, data: bytes, max_length: int) -> bytes:
        return cast("bytes", self._decompressor.decompress(self._decompressor.unconsumed_tail + data, max_length))

    @property
    def needs_input(self) -> bool:
        return not self._decompressor.unconsumed_tail

    @property
    def eof(self) -> bool:
        return bool(self._decompressor.eof)

    @property
    def unused_data(self) -> bytes:
        return bytes(self._decompressor.unused_data)


class Pieces:
    """The decompressed content of an archive, in pieces of limited size.

    Iterating raises ProtocolError if the archive is damaged or its compression is unknown, and OSError if the file
    cannot be read.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._is_plain = False

    def __iter__(self) -> Iterator[bytes]:
        first = self._file.read(PIECE)
        for magic, name in _NOT_READ:
            if first.startswith(magic):
                raise UnsupportedFormat(f"unsupported archive format {name}")
        if first.startswith(_LZ4_MAGIC):
            yield from _decompress_lz4(self._file, first)
            return
        make = next((make for magic, make in _MAGIC if first.startswith(magic)), None)
        if make is not None:
            yield from _decompress(self._file, first, make)
            return
        self._is_plain = True
        while first:
            yield first
            first = self._file.read(PIECE)

    def skip(self, count: int) -> bool:
        """Skip ``count`` bytes of the file, if it is long enough and not compressed. Return whether that worked."""
        if not self._is_plain or not self._file.seekable():
            return False
        position = self._file.tell()
        enough = position + count <= self._file.seek(0, os.SEEK_END)
        self._file.seek(position + count if enough else position)
        return enough


def _decompress(file: IO[bytes], data: bytes, make: Callable[[], Any]) -> Iterator[bytes]:
    """Decompress. Several compressed streams in sequence count as one, as with gzip."""
    decompressor = make()
    taken, given = len(data), 0
    while True:
        try:
            piece = decompressor.decompress(data, PIECE)
        except Exception as error:  # noqa: BLE001 - each library has its own
            raise CorruptData(error) from None
        data = b""
        given += len(piece)
        _check_ratio(taken, given)
        if piece:
            yield piece
        if decompressor.eof:
            data = decompressor.unused_data
            if not data:
                data = file.read(PIECE)
                taken += len(data)
            if not data.strip(b"\0"):
                return
            if not any(data.startswith(magic[: len(data)]) for magic in _LATER_MAGIC):
                raise TrailingData("the compressed archive is damaged (other data follows it)")
            decompressor = make()
        elif decompressor.needs_input:
            data = file.read(PIECE)
            taken += len(data)
            if not data:
                raise ProtocolError("the compressed archive is truncated")


def _decompress_lz4(file: IO[bytes], first: bytes) -> Iterator[bytes]:
    from pytest_flux.storage.lz4 import decompress_frames

    start = io.BytesIO(first)

    def read(count: int) -> bytes:
        data = start.read(count)
        return data + file.read(count - len(data))

    return decompress_frames(read, _check_ratio)


def _check_ratio(taken: int, given: int) -> None:
    if given > _GIVEN_MIN and given > _RATIO_MAX * taken:
        raise ProtocolError(f"the compressed archive expands to more than {_RATIO_MAX} times its size")


def check_name(path: str) -> None:
    """Raise FluxError EINVAL, in libarchive's words, unless the name has the suffix of a known format."""
    if path != "-" and not path.endswith(_FORMATS):
        raise FluxError(errno.EINVAL, f"No such format '{path}'")


@contextmanager
def create(path: str, stdout: IO[bytes] | None = None) -> Iterator[IO[bytes]]:
    """Create an archive for writing; ``-`` is ``stdout``. The file gets its name only when it is complete.

    Raises FluxError if the name has no known suffix, and OSError if the file cannot be written.
    """
    check_name(path)
    if path == "-":
        assert stdout is not None
        yield stdout
        stdout.flush()
        return
    # Only the owner may read a new archive, because it contains the environments of jobs.
    with replacing(path, 0o600) as file, _compressor(path, file) as archive:
        yield archive


@contextmanager
def _compressor(path: str, file: IO[bytes]) -> Iterator[IO[bytes]]:
    made: Any = file
    if path.endswith(("gz", ".tgz")):
        import gzip

        made = gzip.GzipFile("", "wb", 6, file, mtime=0)
    elif path.endswith("bz2"):
        import bz2

        made = bz2.BZ2File(file, "wb")
    elif path.endswith("xz"):
        import lzma

        made = lzma.LZMAFile(file, "wb")  # noqa: SIM115 - closed below
    yield made
    if made is not file:
        made.close()

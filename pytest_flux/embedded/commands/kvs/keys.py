"""`flux kvs get`, `ls`, `put`, `unlink` and others: read and change keys and directories."""

from __future__ import annotations

import errno
import json
import os
import sys
from collections.abc import Iterable

from pytest_flux.client import kvs as client
from pytest_flux.client.kvs import NO_MERGE, READDIR, SYNC, Kvs, value_of
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explain, naming, print_error
from pytest_flux.embedded.commands.kvs.namespace import NAMESPACE, open_kvs
from pytest_flux.embedded.commands.stdio import encode, write
from pytest_flux.embedded.text_file import read_stdin_bytes
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.treeobj import DIR as DIRECTORY
from pytest_flux.protocol.treeobj import DIRREF, SYMLINK, join_key

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Rpc
    from pytest_flux.client.kvs import Transaction
    from pytest_flux.protocol.options import Options
    from pytest_flux.protocol.treeobj import TreeObject

AT = Option("at", "a", "TREEOBJ", usage="Look up keys in the snapshot with this root")
GET_OPTIONS = (
    NAMESPACE,
    Option("raw", "r", usage="Write raw values, without newlines"),
    Option("treeobj", "t", usage="Print RFC 11 objects"),
    AT,
    Option("label", "l", usage="Print KEY= in front of each value"),
    Option("waitcreate", "W", usage="Wait for a key that does not exist yet"),
    Option("watch", "w", usage="Print the value each time it is written"),
    Option("uniq", "u", usage="With --watch, skip duplicate values"),
    Option("append", "A", usage="With --watch, print only appended data"),
    Option("full", "f", usage="With --watch, also report changes made without writing the key itself"),
    Option("count", "c", "COUNT", usage="With --watch, stop after this many values"),
    Option("stream", "S", usage="Stream large values in chunks"),
)
READLINK_OPTIONS = (
    NAMESPACE,
    AT,
    Option("namespace-only", "o", usage="Print only the target's namespace"),
    Option("key-only", "k", usage="Print the key only"),
)

_FLAGS = (
    ("treeobj", client.TREEOBJ),
    ("waitcreate", client.WAITCREATE),
    ("watch", client.WATCH),
    ("stream", client.STREAM),
)
_WATCH_FLAGS = (("full", client.WATCH_FULL), ("uniq", client.WATCH_UNIQ), ("append", client.WATCH_APPEND))


def snapshot(kvs: Kvs, options: Options, key: str) -> Kvs:
    """Return the KVS, or the snapshot in ``--at``. Raises CommandError, with a message that begins with ``key``."""
    if not options.has("at"):
        return kvs
    try:
        return Kvs(kvs.flux, kvs.namespace, at=json.loads(options.get("at") or ""))
    except ValueError:
        raise CommandError(f"{key}: {os.strerror(errno.EINVAL)}") from None


def c_string(data: bytes) -> bytes:
    """Cut off a value at the first NUL byte, as printf does in flux-core."""
    return data.partition(b"\0")[0]


def window_width(options: Options) -> int:
    """Return the maximum width of lines; 0 means no limit. Raises OptionExit."""
    width = options.integer("width", -1)
    if width >= 0:
        return width
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns
    except OSError, ValueError:
        columns = os.environ.get("COLUMNS", "")
        return int(columns) if columns.isdigit() else 80


def get(options: Options, context: Context) -> int:
    """Print the values of keys."""
    maximum = options.integer("count", 0)
    with context.open() as flux:
        kvs = open_kvs(flux, options)
        if options.has("watch"):
            _watch(kvs, options, maximum)
            return 0
        for key in options.arguments:
            rpc = _begin(kvs, key, options)
            with naming(key):
                if options.has("stream"):
                    _stream(key, rpc, options)
                else:
                    _print(key, rpc, options)
    return 0


def _begin(kvs: Kvs, key: str, options: Options) -> Rpc:
    flags = sum(flag for name, flag in _FLAGS if options.has(name))
    if options.has("watch"):
        flags |= sum(flag for name, flag in _WATCH_FLAGS if options.has(name))
        if options.has("stream"):
            raise CommandError(f"{key}: {os.strerror(errno.EINVAL)}")
    with naming(key):
        if options.has("at") and flags & ~client.TREEOBJ:
            raise FluxError(errno.EINVAL)
        return snapshot(kvs, options, key).lookup(key, flags)


def _print(key: str, rpc: Rpc, options: Options, end: bytes = b"\n") -> bool:
    """Print the next value of a key, and return whether the value is not empty."""
    label = encode(key) + b"=" if options.has("label") else b""
    value = value_of(rpc.get())
    if options.has("treeobj"):
        write(label + value.encode() + b"\n")
        return True
    if value.type != treeobj.VAL:
        explain("`flux kvs get --watch --append` fails at the first change if it has --uniq or --full; omit those")
        raise FluxError(errno.EINVAL)
    data = value.value()
    if options.has("raw"):
        write(label + data)
    else:
        write(label + (c_string(data) + end if data else b""))
    return bool(data)


def _stream(key: str, rpc: Rpc, options: Options) -> None:
    has_output = False
    try:
        while True:
            has_output |= _print(key, rpc, options, b"")
    except FluxError as error:
        if error.errnum != errno.ENODATA:
            raise
    if has_output and not options.has("treeobj") and not options.has("raw"):
        write(b"\n")


def _watch(kvs: Kvs, options: Options, maximum: int) -> None:
    """Follow all keys at the same time. ``maximum`` limits the total number of values, as in flux-core."""
    calls = {_begin(kvs, key, options): key for key in options.arguments}
    count = 0
    while calls:
        kvs.flux.wait_for(lambda: any(rpc.is_ready() for rpc in calls), None, "no answer")
        for rpc in [rpc for rpc in calls if rpc.is_ready()]:
            key = calls[rpc]
            with naming(key):
                try:
                    _print(key, rpc, options)
                except FluxError as error:
                    if error.errnum != errno.ENODATA:
                        raise
                    del calls[rpc]
                    continue
            count += 1
            if count == maximum:
                rpc.cancel()


def readlink(options: Options, context: Context) -> int:
    """Print the targets of symlinks."""
    with context.open() as flux:
        for key in options.arguments:
            with naming(key):
                namespace, target = snapshot(open_kvs(flux, options), options, key).readlink(key)
            if options.has("namespace-only") and namespace:
                target = namespace
            elif namespace and not options.has("key-only"):
                target = f"{namespace}::{target}"
            write(encode(target) + b"\n")
    return 0


GET = Command(
    "flux-kvs get", get, nargs=(1, None), usage="[OPTIONS] key [key...]", summary="Print values", options=GET_OPTIONS
)
READLINK = Command(
    "flux-kvs readlink",
    readlink,
    nargs=(1, None),
    usage="[OPTIONS] key [key...]",
    summary="Print link targets",
    options=READLINK_OPTIONS,
)

WIDTH = Option("width", "w", "COLS", usage="Output width in columns; 0 means no limit")
DIR_OPTIONS = (
    NAMESPACE,
    Option("recursive", "R", usage="Show directories recursively"),
    Option("directory", "d", usage="Show names, not values"),
    WIDTH,
    AT,
)
LS_OPTIONS = (
    NAMESPACE,
    Option("recursive", "R", usage="List directories recursively"),
    Option("directory", "d", usage="List directories instead of their contents"),
    WIDTH,
    Option("1", "1", usage="List one entry per line"),
    Option("classify", "F", usage="Mark directories with '.', links with '@'"),
)

_DIRECTORIES = (DIRECTORY, DIRREF)
_ELLIPSIS = 3
_GAP = 4


def show(options: Options, context: Context) -> int:
    """Print the keys and values in a directory."""
    width = window_width(options)
    if len(options.arguments) > 1:
        raise CommandError("dir: specify zero or one directory")
    key = options.arguments[0] if options.arguments else "."
    with context.open() as flux:
        _show(snapshot(open_kvs(flux, options), options, key), key, width, options)
    return 0


def _show(kvs: Kvs, directory: str, width: int, options: Options) -> None:
    with naming(directory):
        entries = kvs.ls(directory)
    for name, entry in entries.items():
        key = join_key(directory, name)
        if entry.type == SYMLINK:
            namespace, target = entry.data.get("namespace"), entry.data["target"]
            target = f"{namespace}::{target}" if namespace else target
            write(encode(f"{key} -> {target}\n"))
        elif entry.type in _DIRECTORIES:
            with naming(key):
                is_empty = not options.has("recursive") or not kvs.ls(key)
            if is_empty:
                write(encode(f"{key}.\n"))
            else:
                _show(kvs, key, width, options)
        elif options.has("directory"):
            write(encode(f"{key}\n"))
        else:
            with naming(key):
                value = kvs.get(key)
            write(format_value(encode(key), value, width))


def format_value(key: bytes, value: bytes, width: int) -> bytes:
    """Format a line of ``flux kvs dir``.

    If ``width`` is over 3, only the first line of the value is shown, and the result has at most ``width`` bytes.
    """
    line = key + b" = " + c_string(value)
    if width > _ELLIPSIS:
        is_cut = len(line) > width - _ELLIPSIS
        line, newline, rest = line[: width - _ELLIPSIS if is_cut else None].partition(b"\n")
        if is_cut or (newline and rest):
            line += b"..."
    return line + b"\n"


def ls(options: Options, context: Context) -> int:
    """List keys and directories."""
    width = 1 if options.has("1") else window_width(options)
    singles: list[str] = []
    directories: list[str] = []
    status = 0
    with context.open() as flux:
        kvs = open_kvs(flux, options)
        for key in options.arguments or ["."]:
            if not _sort(kvs, key, singles, directories, options):
                status = 1
        singles.sort(key=encode)
        directories.sort(key=encode)
        if singles:
            write(columns(singles, max(map(len, map(encode, singles))), width))
        label = bool(singles) or options.has("recursive") or len(directories) > 1
        for index, key in enumerate(directories):
            _list(kvs, key, width, options, label=label, gap=bool(singles) or index > 0)
    return status


def _sort(kvs: Kvs, key: str, singles: list[str], directories: list[str], options: Options) -> bool:
    """Add a key to ``singles`` or ``directories``. Return False if it does not exist."""
    name = key
    while len(name) > 1 and name.endswith("."):
        name = name[:-1]
    try:
        entry = kvs.entry(name)
    except FluxError as error:
        print_error(f"{name}: {os.strerror(error.errnum)}\n")
        return False
    if entry.type in _DIRECTORIES:
        if options.has("directory"):
            singles.append(f"{name}." if options.has("classify") else name)
        else:
            directories.append(name)
    elif name != key:
        print_error(f"{name}: Not a directory\n")
        return False
    elif entry.type == SYMLINK and options.has("classify"):
        singles.append(f"{name}@")
    elif entry.type == SYMLINK and not options.has("directory") and _leads_to_directory(kvs, name):
        directories.append(name)
    else:
        singles.append(name)
    return True


def _leads_to_directory(kvs: Kvs, key: str) -> bool:
    try:
        kvs.get(key)
    except FluxError as error:
        if error.errnum not in (errno.ENOENT, errno.EISDIR):
            raise CommandError(f"{key}: {os.strerror(error.errnum)}") from None
        return error.errnum == errno.EISDIR
    return False


def _list(kvs: Kvs, directory: str, width: int, options: Options, *, label: bool, gap: bool) -> None:
    with naming(directory):
        entries = kvs.ls(directory)
    if label:
        write((b"\n" if gap else b"") + encode(f"{directory}:\n"))
    longest = max((len(encode(name)) for name in entries), default=0)
    write(columns((_mark(name, entry, options) for name, entry in entries.items()), longest, width))
    if options.has("recursive"):
        for name, entry in entries.items():
            if entry.type in _DIRECTORIES:
                _list(kvs, join_key(directory, name), width, options, label=label, gap=True)


def _mark(name: str, entry: TreeObject, options: Options) -> str:
    if not options.has("classify"):
        return name
    if entry.type in _DIRECTORIES:
        return f"{name}."
    return f"{name}@" if entry.type == SYMLINK else name


def columns(names: Iterable[str], longest: int, width: int) -> bytes:
    """Arrange names in columns. With a width of 0, all names are in one line."""
    column = longest + _GAP
    output, position, last = bytearray(), 0, 0
    for name in map(encode, names):
        if width and position and position + column > width:
            output += b"\n"
            position = 0
        elif last:
            output += b" " * (column - last)
        output += name
        last = len(name)
        position += column
    return bytes(output + b"\n" if position else output)


DIR = Command("flux-kvs dir", show, usage="[OPTIONS] [key]", summary="Show a directory", options=DIR_OPTIONS)
LS = Command("flux-kvs ls", ls, usage="[OPTIONS] [key...]", summary="List directories", options=LS_OPTIONS)


# `flux kvs put`, `unlink`, `link`, `mkdir`, `copy` and `move` change keys.

RESULT = (
    Option("treeobj-root", "O", usage="Print the new root as an RFC 11 object"),
    Option("blobref", "b", usage="Print the blobref of the new root"),
    Option("sequence", "s", usage="Print the sequence number of the new root"),
)

PUT_OPTIONS = (
    NAMESPACE,
    *RESULT,
    Option("raw", "r", usage="Values are bytes; '-' reads them from stdin"),
    Option("treeobj", "t", usage="Values are RFC 11 objects; '-' reads one from stdin"),
    Option("no-merge", "n", usage="Do not merge this commit with others"),
    Option("append", "A", usage="Append to values instead of replacing them"),
    Option("sync", "S", usage="Flush the commit to disk before returning"),
)
UNLINK_OPTIONS = (
    NAMESPACE,
    *RESULT,
    Option("recursive", "R", usage="Remove directories recursively"),
    Option("force", "f", usage="Ignore missing keys"),
)
LINK_OPTIONS = (
    NAMESPACE,
    Option("target-namespace", "T", "NS", usage="The target is in this namespace"),
    *RESULT,
)
COPY_OPTIONS = (
    Option("src-namespace", "S", "NS", usage="The source is in this namespace"),
    Option("dst-namespace", "D", "NS", usage="The destination is in this namespace"),
)


def put(options: Options, context: Context) -> int:
    """Set the values of keys."""
    flags = (NO_MERGE if options.has("no-merge") else 0) | (SYNC if options.has("sync") else 0)
    with context.open() as flux:
        transaction = open_kvs(flux, options).transaction()
        for word in options.arguments:
            key, equals, value = word.partition("=")
            if not equals:
                raise CommandError("put: you must specify a value as key=value")
            with naming(key):
                _put(transaction, key, encode(value), options)
        _commit(transaction, options, flags)
    return 0


def _put(transaction: Transaction, key: str, value: bytes, options: Options) -> None:
    if value == b"-" and (options.has("treeobj") or options.has("raw")):
        value = read_stdin_bytes()
    if options.has("treeobj"):
        transaction.put_entry(key, treeobj.load_treeobj(value))
    elif options.has("append"):
        transaction.append(key, value)
    else:
        transaction.put(key, value)


def _commit(transaction: Transaction, options: Options, flags: int = 0) -> None:
    with naming("flux_kvs_commit"):
        try:
            root = transaction.commit(flags)
        except FluxError as error:
            if error.errnum == errno.EINVAL and error.text:
                # Only the text of the response names a limit that the transaction exceeds.
                raise CommandError(f"flux_kvs_commit: {os.strerror(error.errnum)} ({error.text})") from None
            raise
    if options.has("treeobj-root"):
        print(treeobj.dirref(root.ref).encode().decode())
    elif options.has("blobref"):
        print(root.ref)
    elif options.has("sequence"):
        print(root.sequence)


def unlink(options: Options, context: Context) -> int:
    """Remove keys."""
    with context.open() as flux:
        kvs = open_kvs(flux, options)
        transaction = kvs.transaction()
        for key in options.arguments:
            with naming(f"cannot unlink '{key}'"):
                if _may_unlink(kvs, key, options):
                    transaction.unlink(key)
        _commit(transaction, options)
    return 0


def _may_unlink(kvs: Kvs, key: str, options: Options) -> bool:
    try:
        entry = kvs.entry(key)
    except FluxError as error:
        if error.errnum == errno.ENOENT and options.has("force"):
            return False
        raise
    if entry.type in (DIRECTORY, DIRREF) and not options.has("recursive") and kvs.entry(key, READDIR).data:
        raise FluxError(errno.ENOTEMPTY)
    return True


def link(options: Options, context: Context) -> int:
    """Make a symlink to a key."""
    if len(options.arguments) != 2:
        raise CommandError("link: specify target and link_name")
    target, name = options.arguments
    with context.open() as flux:
        transaction = open_kvs(flux, options).transaction()
        with naming(name):
            transaction.symlink(name, target, options.get("target-namespace"))
        _commit(transaction, options)
    return 0


def mkdir(options: Options, context: Context) -> int:
    """Make empty directories."""
    with context.open() as flux:
        transaction = open_kvs(flux, options).transaction()
        for key in options.arguments:
            with naming(key):
                transaction.mkdir(key)
        _commit(transaction, options)
    return 0


def copy(options: Options, context: Context) -> int:
    """Copy a key to another one."""
    return _copy(options, context, "copy")


def move(options: Options, context: Context) -> int:
    """Move a key. This is not atomic: as in flux-core, both keys exist for a moment."""
    return _copy(options, context, "move")


def _copy(options: Options, context: Context, name: str) -> int:
    if len(options.arguments) != 2:
        raise CommandError(f"{name}: specify srckey dstkey")
    source, destination = options.arguments
    with context.open() as flux, naming(f"flux_kvs_{name}"):
        origin = Kvs(flux, options.get("src-namespace"))
        entry = origin.entry(source)
        Kvs(flux, options.get("dst-namespace")).transaction().put_entry(destination, entry).commit()
        if name == "move":
            origin.unlink(source)
    return 0


PUT = Command(
    "flux-kvs put",
    put,
    nargs=(1, None),
    usage="[OPTIONS] key=value [key=value...]",
    summary="Set values",
    options=PUT_OPTIONS,
)
UNLINK = Command(
    "flux-kvs unlink",
    unlink,
    nargs=(1, None),
    usage="[OPTIONS] key [key...]",
    summary="Remove keys",
    options=UNLINK_OPTIONS,
)
LINK = Command(
    "flux-kvs link",
    link,
    nargs=(1, None),
    usage="[OPTIONS] target linkname",
    summary="Create a symbolic link to a key",
    options=LINK_OPTIONS,
)
MKDIR = Command(
    "flux-kvs mkdir",
    mkdir,
    nargs=(1, None),
    usage="[OPTIONS] key [key...]",
    summary="Make empty directories",
    options=(NAMESPACE, *RESULT),
)
COPY = Command(
    "flux-kvs copy",
    copy,
    usage="[OPTIONS] source destination",
    summary="Copy a key recursively",
    options=COPY_OPTIONS,
)
MOVE = Command(
    "flux-kvs move",
    move,
    usage="[OPTIONS] source destination",
    summary="Move a key recursively",
    options=COPY_OPTIONS,
)

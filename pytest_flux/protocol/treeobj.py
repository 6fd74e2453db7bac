"""Tree objects (RFC 11, "Implementation"), of which the key-value store is made.

A blobref is the hash of an object's canonical encoding. flux-core gets this encoding from jansson: compact JSON with
sorted keys. Control characters are escaped with capital hexadecimal digits, and non-ASCII characters are not escaped.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Sequence
from functools import lru_cache
from json import JSONEncoder

from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import loads
from pytest_flux.protocol.limits import MAX_TREE_DEPTH

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    Json = Any


# Keys of the key-value store. No RFC defines their form; flux-core's kvs_util.c does.

SEPARATOR = "."
ROOT = "."
"""The key of the root directory."""


def normalize_key(key: str) -> str:
    """Normalize a key: remove repeated separators, and separators at both ends. The root, ``.``, is not changed."""
    while ".." in key:
        key = key.replace("..", SEPARATOR)
    if len(key) > 1 and key[0] == SEPARATOR:
        key = key[1:]
    if len(key) > 1 and key[-1] == SEPARATOR:
        key = key[:-1]
    return key


def join_key(directory: str, name: str) -> str:
    """The key of an entry of a directory."""
    directory = normalize_key(directory)
    return name if directory in (ROOT, "") else f"{directory}{SEPARATOR}{name}"


VERSION = 1
VAL, VALREF, DIR, DIRREF, SYMLINK = "val", "valref", "dir", "dirref", "symlink"

_MEMBERS = frozenset(("ver", "type", "data"))
_ESCAPE = r"(?<!\\)((?:\\\\)*\\u)([0-9a-f]{4})"
# The longest encoding, in bytes, that a value caches.
_KEPT = 4096


class TreeObject:
    """One tree object, never changed once made.

    ``data`` depends on ``type``: the base64 text of a val, the blobrefs of a valref or dirref, the JSON object of a
    symlink, the entries of a dir by name.

    Attributes that are not described here are internal.
    """

    __slots__ = ("_encoded", "data", "type")

    def __init__(self, type: str, data: Json, encoded: bytes | None = None) -> None:
        self.type = type
        self.data = data
        self._encoded = encoded

    def encode(self) -> bytes:
        """The canonical encoding. Raises ProtocolError for lone surrogates."""
        if self._encoded is not None:
            return self._encoded
        if self.type == DIR:
            # Do not cache the encoding: directories are many and large, and the content store has it already.
            entries = self.data
            return b'{"data":{%b},"type":"dir","ver":1}' % b",".join(
                [encode_name(name) + entries[name].encode() for name in sorted(entries)]
            )
        if self.type in (VALREF, DIRREF):
            # Blobrefs contain no characters that JSON would escape.
            data = ('["' + '","'.join(self.data) + '"]').encode()
        else:
            data = _encode_value(self.data)
        self._encoded = b'{"data":%b,"type":"%b","ver":1}' % (data, self.type.encode())
        return self._encoded

    def json(self) -> dict[str, Any]:
        """The object as JSON."""
        data = self.data
        if self.type == DIR:
            data = {name: entry.json() for name, entry in data.items()}
        return {"ver": VERSION, "type": self.type, "data": data}

    @property
    def size(self) -> int:
        """The length of a val's base64 text."""
        return len(self.data)

    def value(self) -> bytes:
        """The bytes of a val. Raises ProtocolError if its data is not base64."""
        return decode_base64(self.data)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, TreeObject):
            return NotImplemented
        return self.type == other.type and bool(self.data == other.data)

    def __hash__(self) -> int:
        return hash(self.encode())

    def __repr__(self) -> str:
        return f"<{self.type} {self.data!r}>"


class _Value(TreeObject):
    """A val made from bytes. Encodes base64 only on request: most such values become blobs, which need no base64."""

    __slots__ = ("_value",)

    def __init__(self, value: bytes) -> None:
        self.type = VAL
        self._value = value
        self._encoded = None

    @property
    def data(self) -> str:
        return binascii.b2a_base64(self._value, newline=False).decode()

    def encode(self) -> bytes:
        # Write the JSON by hand: base64 contains no characters that must be escaped. Cache only short encodings.
        if self._encoded is not None:
            return self._encoded
        encoded = b'{"data":"%b","type":"val","ver":1}' % binascii.b2a_base64(self._value, newline=False)
        if len(encoded) <= _KEPT:
            self._encoded = encoded
        return encoded

    @property
    def size(self) -> int:
        return -(-len(self._value) // 3) * 4

    def value(self) -> bytes:
        return self._value


def val(data: bytes) -> TreeObject:
    """A value that is kept in its directory."""
    return _Value(data)


def valref(refs: Sequence[str]) -> TreeObject:
    """A value that is the concatenation of blobs."""
    return TreeObject(VALREF, list(refs))


def dirref(ref: str) -> TreeObject:
    """A directory that is kept as a blob."""
    return TreeObject(DIRREF, [ref])


def directory(entries: dict[str, TreeObject] | None = None) -> TreeObject:
    """A directory."""
    return TreeObject(DIR, {} if entries is None else entries)


def symlink(target: str, namespace: str | None = None) -> TreeObject:
    """A link to another key, optionally in another namespace."""
    return TreeObject(
        SYMLINK, {"target": target} if namespace is None else {"namespace": namespace, "target": target}
    )


def decode_treeobj(value: object) -> TreeObject:
    """Decode a tree object from JSON, as flux-core's treeobj_validate does. Raises ProtocolError."""
    return _decode(value, 0)


def _decode(value: object, depth: int) -> TreeObject:
    if not isinstance(value, dict) or value.keys() != _MEMBERS:
        raise ProtocolError("tree object must have the members ver, type and data")
    if type(value["ver"]) is not int or value["ver"] != VERSION:
        raise ProtocolError("unknown tree object version", repr(value["ver"])[:80])
    kind, data = value["type"], value["data"]
    if kind == DIR:
        return TreeObject(DIR, _decode_entries(data, depth))
    check = _CHECKS.get(kind) if isinstance(kind, str) else None
    if check is None:
        raise ProtocolError("unknown tree object type", repr(kind)[:80])
    return TreeObject(kind, check(data))


def _decode_entries(data: object, depth: int) -> dict[str, TreeObject]:
    if not isinstance(data, dict):
        raise ProtocolError("dir data must be an object")
    if depth >= MAX_TREE_DEPTH:
        raise ProtocolError(f"a tree object is nested too deeply, more than {MAX_TREE_DEPTH} levels")
    return {name: _decode(entry, depth + 1) for name, entry in data.items()}


def load_treeobj(data: bytes) -> TreeObject:
    """The tree object that is stored in a blob. Raises ProtocolError."""
    try:
        value = loads(data)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"a stored tree object is not JSON ({error})") from None
    return decode_treeobj(value)


def decode_base64(text: str) -> bytes:
    """Decode base64, which must have its padding, as in flux-core. Raises ProtocolError for other text."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise ProtocolError("not base64", text[:80]) from None


def _check_text(data: object) -> object:
    if not isinstance(data, str):
        raise ProtocolError("val data must be a string")
    return data


def _check_refs(data: object) -> object:
    if not isinstance(data, list) or not data:
        raise ProtocolError("reference data must be a list of blobrefs")
    for ref in data:
        decode_blobref(ref)
    return data


def _check_link(data: object) -> object:
    if not isinstance(data, dict) or not isinstance(data.get("target"), str):
        raise ProtocolError("symlink must have a target")
    if not isinstance(data.get("namespace", ""), str):
        raise ProtocolError("symlink namespace must be a string")
    return data


_CHECKS = {VAL: _check_text, VALREF: _check_refs, DIRREF: _check_refs, SYMLINK: _check_link}


def _canonical(text: str) -> bytes:
    if "\\u" in text:
        text = re.sub(_ESCAPE, lambda match: match[1] + match[2].upper(), text)
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise ProtocolError("text is not Unicode", ascii(text)[:80]) from None


_encode_sorted = JSONEncoder(separators=(",", ":"), sort_keys=True, ensure_ascii=False).encode


def _encode_value(value: object) -> bytes:
    return _canonical(_encode_sorted(value))


@lru_cache(1 << 14)
def encode_name(name: str) -> bytes:
    """The JSON of an entry's name, with the colon after it."""
    return _encode_value(name) + b":"

"""JSON as Flux reads and writes it, with the jansson library.

Python's parser accepts NaN, integers and reals of any size, and halves of surrogate pairs. jansson refuses them, and
so does :func:`decode_json`: if we passed them on, other programs could not read our JSON.

Tests replace ``json.dumps`` and ``json.loads`` while our code runs in their process. The encoders and decoders here
are created once, so such patches do not reach them.
"""

from __future__ import annotations

from json import JSONDecoder, JSONEncoder

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_JSON, Budget

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

_SAFE_DIGITS = 18


def json_integer(text: str) -> int:
    """Convert an integer token. Raises ValueError if it does not fit into 64 bits."""
    if len(text) <= _SAFE_DIGITS:
        return int(text)
    if len(text) > 2 * _SAFE_DIGITS or not -(1 << 63) <= (value := int(text)) < 1 << 63:
        raise ValueError("too big integer")
    return value


def json_real(text: str) -> float:
    """Convert a real token. Raises ValueError if it is not finite."""
    value = float(text)
    if value - value != 0.0:
        raise ValueError("real number overflow")
    return value


def _constant(name: str) -> NoReturn:
    raise ValueError(f"invalid token near '{name}'")


# Texts of up to this length need no check: they cannot need more than MAX_JSON bytes of memory.
_HARMLESS = MAX_JSON // 64
# "{" begins an object with one member, "[" a list, and "," a further member. The numbers are the bytes of memory that
# Python needs for each of these.
_COSTS = (("{", 232), ("[", 88), (",", 64))
# Quotes count too, and the text is split in chunks, so that a text full of quotes takes little time and memory.
_QUOTE_COST = 24
_CHUNK = 1 << 16


def check_expansion(text: str) -> None:
    """Raise ProtocolError if the objects and lists of a JSON text would need more than MAX_JSON bytes of memory.

    The estimate counts the characters ``{``, ``[`` and ``,`` outside of strings. Those in a string cost nothing, and
    there may be millions: a jobspec contains the text of its attached files.
    """
    # Finding the strings is slower than counting, and rarely necessary.
    if len(text) <= _HARMLESS or _cost(text) <= MAX_JSON:
        return
    budget = Budget("bytes of a JSON text once expanded", MAX_JSON)
    # Without these escapes, each quote opens or closes a string.
    text = text.replace("\\\\", "").replace('\\"', "")
    quotes = 0
    for start in range(0, len(text), _CHUNK):
        pieces = text[start : start + _CHUNK].split('"')
        outside = pieces[quotes % 2 :: 2]
        budget.spend(_cost("".join(outside)) + _QUOTE_COST * (len(pieces) - 1))
        quotes += len(pieces) - 1


def _cost(text: str) -> int:
    return sum(text.count(mark) * cost for mark, cost in _COSTS)


_decode = JSONDecoder(parse_int=json_integer, parse_float=json_real, parse_constant=_constant).decode
_decode_leniently = JSONDecoder().decode


def loads(data: str | bytes) -> Any:  # noqa: ANN401 - JSON
    """Like ``json.loads``: without the limits of jansson."""
    return _decode_leniently(data if isinstance(data, str) else data.decode("utf-8", "surrogatepass"))


compact = JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
"""The JSON text of a value without blanks, as Flux sends and stores it."""

compact_ascii = JSONEncoder(separators=(",", ":")).encode
"""As :data:`compact`, but ASCII only, for places that refuse lone surrogates: arguments of programs, SQLite."""

dumps = JSONEncoder().encode
"""The text that ``json.dumps`` gives by default, as Flux's Python commands print it."""


def decode_json(data: bytes | memoryview | str, *, strict: bool = False, bounded: bool = False) -> Any:  # noqa: ANN401 - JSON
    """The value of JSON text. Raises ValueError or RecursionError if the text cannot be decoded.

    If ``bounded``, text that would need too much memory is refused: see :func:`check_expansion`.

    Unless ``strict``, bytes that are not UTF-8 may become surrogates, as in Python's ``os.environ``.
    """
    if not isinstance(data, str):
        data = str(data, "utf-8", "strict" if strict else "surrogatepass")
    if bounded:
        check_expansion(data)
    value = _decode(data)
    if strict and "\\u" in data:
        compact(value).encode()
    return value


# Check the members of a JSON object as jansson's json_unpack_ex() does, with the same messages: Flux's users see
# them.

_EXPECTED: dict[type, str] = {
    dict: "object",
    str: "string",
    int: "integer",
    bool: "true or false",
    float: "real or integer",
}


def kind_of(value: object) -> str:
    """The name that jansson has for the type of a value."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if value is None:
        return "null"
    names: dict[type, str] = {dict: "object", list: "array", str: "string", int: "integer", float: "real"}
    return names[type(value)]


def unpack(table: object, kinds: dict[str, type], *, required: tuple[str, ...] = (), strict: bool = True) -> None:
    """Check the members of a table, in the order of ``kinds``; ``object`` stands for any type.

    With ``strict``, members that are not in ``kinds`` are refused. Raises ProtocolError in jansson's words.
    """
    if not isinstance(table, dict):
        raise ProtocolError(f"Expected object, got {kind_of(table)}")
    for name, kind in kinds.items():
        if name not in table:
            if name in required:
                raise ProtocolError(f"Object item not found: {name}")
            continue
        value = table[name]
        fits = kind is object or isinstance(value, (int, float) if kind is float else kind)
        if not fits or (isinstance(value, bool) and kind in (int, float)):
            raise ProtocolError(f"Expected {_EXPECTED[kind]}, got {kind_of(value)}")
    unknown = [name for name in table if name not in kinds]
    if strict and unknown:
        raise ProtocolError(f"{len(unknown)} object item(s) left unpacked: {', '.join(unknown)}")


def value_at(value: object, *path: str) -> Any:  # noqa: ANN401 - JSON
    """The value at the end of a path through nested objects; None if it is missing."""
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def merge_tables(config: dict[str, Any], added: dict[str, Any]) -> None:
    """Merge ``added`` into ``config``: tables are merged recursively, other values are replaced."""
    for key, value in added.items():
        present = config.get(key)
        if isinstance(present, dict) and isinstance(value, dict):
            merge_tables(present, value)
        else:
            config[key] = value

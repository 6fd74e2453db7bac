"""The C functions behind `json`, `string` and `collections`, with fallbacks.

The public modules import `re`, `enum` or `collections`, which would add half to the run time of a short `flux`
command. The C modules are private to CPython and may change in any release, so each import here falls back on the
public equivalent. No other module may import them.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, NoReturn

__all__ = [
    "encode_basestring",
    "encode_basestring_ascii",
    "json_encoder",
    "json_scanner",
    "parse_format",
    "tuple_field",
]

try:
    from _json import encode_basestring, encode_basestring_ascii
except ImportError:
    from json.encoder import encode_basestring, encode_basestring_ascii


def json_scanner(settings: Any) -> Callable[[str, int], tuple[Any, int]]:  # noqa: ANN401 - as json.JSONDecoder
    """Return a function that parses the value at an index, and returns it with the index of its end."""
    try:
        from _json import make_scanner

        return make_scanner(settings)
    except (ImportError, AttributeError, TypeError):
        from json import JSONDecoder

        return JSONDecoder(
            parse_int=settings.parse_int, parse_float=settings.parse_float, parse_constant=settings.parse_constant
        ).raw_decode


def json_encoder(quote: Callable[[str], str], comma: str = ",", colon: str = ":") -> Callable[[Any], str]:
    """Return a ``json.dumps`` that quotes strings with ``quote``, and creates its C encoder only once."""
    try:
        from _json import make_encoder

        encode = make_encoder(None, _reject_type, quote, None, colon, comma, False, False, True)
    except (ImportError, TypeError):
        from json import JSONEncoder

        return JSONEncoder(separators=(comma, colon), ensure_ascii=quote is encode_basestring_ascii).encode
    return lambda value: "".join(encode(value, 0))


def _reject_type(value: object) -> NoReturn:
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def parse_format(text: str) -> Iterable[tuple[str, Any, Any, Any]]:
    """Split a format string, as ``string.Formatter.parse`` does."""
    try:
        from _string import formatter_parser as parse  # type: ignore[import-not-found]
    except ImportError:
        from string import Formatter

        parse = Formatter().parse
    return parse(text)  # type: ignore[no-any-return]


try:
    from _collections import _tuplegetter as tuple_field  # type: ignore[import-not-found]
except ImportError:

    def tuple_field(index: int, doc: str | None) -> property:
        """Return a descriptor that reads one item of a tuple."""
        return property(lambda record: record[index], doc=doc)

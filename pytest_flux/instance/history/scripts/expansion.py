"""Expand the words of a command with the values that bash has recorded (``embedded/libexec/variables.bash``).

A part whose value we do not know stays as it is, so it keeps its ``$``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import count, takewhile

from pytest_flux.instance.history.scripts.tokens import without_redirections

type Values = Mapping[str, str | None]
"""By names such as ``1``, ``SOLVER`` and ``command[2]``. None stands for a variable that is not set."""

_PIECE = re.compile(
    r"""
    (?P<quote>")
    | \\(?P<escaped>.)
    | (?:\$\(|`)(?:which|command\ -v|type\ -[pP])\ (?P<program>[\w.+-]+)[)`]
    | \$(?P<name>[a-zA-Z_]\w*|[1-9@*])
    | \$\{(?P<braced>\w+(?:\[[@*]\])?|[@*])(?:(?P<operator>:?[-=+?]|:(?=\d+\}))(?P<operand>(?:[^{}]|\{[^{}]*\})*))?\}
    | .
    """,
    re.VERBOSE | re.DOTALL,
)
_UNKNOWN = re.compile(r"[$`*?\[{~]")
_SPLIT = "\0"
"""Separates the words that result from one."""


def expand(words: Sequence[str], values: Values) -> list[str]:
    """The arguments that a command gets from these words, which may include redirections."""
    return [each for word in without_redirections(words) for each in _expand_word(word, values).split(_SPLIT) if each]


def is_known(argument: str) -> bool:
    """Whether a result of :func:`expand` is certainly what the command has got."""
    return not _UNKNOWN.search(argument)


def _expand_word(word: str, values: Values, *, is_quoted: bool = False) -> str:
    result, position = "", 0
    while match := _PIECE.match(word, position):
        position = match.end()
        if match["quote"]:
            is_quoted = not is_quoted
        elif match[0] == "'" and not is_quoted:
            text = word[position:].partition("'")[0]
            result += text
            position += len(text) + 1
        elif match[0] in ("<", ">") and not is_quoted:
            break
        elif match["name"] or match["braced"]:
            result += _expand_variable(match, values, is_quoted=is_quoted)
        else:
            result += match["escaped"] or match["program"] or match[0]
    return result


def _expand_variable(match: re.Match[str], values: Values, *, is_quoted: bool) -> str:
    items = _items_of(match["name"] or match["braced"], values)
    if items is None:
        return match[0]
    operator = match["operator"] or ""
    is_set = any(items) if operator.startswith(":") else bool(items)
    if operator == ":":
        if match["braced"] not in ("@", "*"):
            return match[0]
        items = items[int(match["operand"]) - 1 :]
    elif (operator.endswith("+") and is_set) or (operator.endswith(("-", "=")) and not is_set):
        text = _expand_word(match["operand"], values, is_quoted=is_quoted and '"' not in match["operand"])
        items = text.split(_SPLIT)
    if not is_quoted:
        items = [each for item in items for each in item.split()]
    return _SPLIT.join(items)


def _items_of(name: str, values: Values) -> list[str] | None:
    """The value of a variable, the elements of an array, or the arguments; None if they were not recorded."""
    array = name.partition("[")[0]
    if name in ("@", "*"):
        first, others = "1", map(str, count(2))
    elif array != name:
        first, others = array, map(f"{array}[{{}}]".format, count(1))
    else:
        first, others = name, map(str, ())
    if first not in values:
        return None
    found = (values[each] for each in (first, *takewhile(values.__contains__, others)))
    return [each for each in found if each is not None]

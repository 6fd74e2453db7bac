"""Split a Bourne shell script into words and operators. Invalid syntax gives some result, not an error."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*(?:#.*)?")
_OPERATOR = re.compile(r"&&|\|[|&]?|;;&?|;&?|&(?!>)|\([ \t]*\)|\((?!\()|[)\n]")
_HERE_DOCUMENT = re.compile(r"""<<-?[ \t]*(['"\\]?)([^\s'"<>;&|()]+)""")
_PIECE = re.compile(r"\\.|\$[({']|[<>]&|&>|>\||<<<|[=<>@?*+]\(|\w+|.", re.DOTALL)
_REDIRECTION = re.compile(r"(?:\d*|&)(?:[<>][<>&|-]*)(?!\()(.*)", re.DOTALL)
_CLOSERS = {"(": ")", "{": "}", "'": "'", '"': '"', "`": "`"}


class Token(NamedTuple):
    """A word or an operator, with the numbers of its first and last line."""

    text: str
    is_operator: bool
    first: int
    last: int


def tokenize(text: str) -> Iterator[Token]:
    """Yield the tokens, without comments and here-documents. A substitution is part of its word."""
    position, line = 0, 1
    delimiters: list[str] = []
    while (blanks := _BLANKS.match(text, position)) and (start := blanks.end()) < len(text):
        operator = _OPERATOR.match(text, start)
        end = operator.end() if operator else _end_of_word(text, start, delimiters)
        first = line + blanks[0].count("\n")
        yield Token(text[start:end], bool(operator), first, first + text.count("\n", start, end - 1))
        if text[start] == "\n":
            end = _skip_documents(text, end, delimiters)
        position, line = end, first + text.count("\n", start, end)


def without_redirections(words: Iterable[str]) -> Iterator[str]:
    """Yield the words of a command that are neither a redirection nor its target."""
    remaining = iter(words)
    for word in remaining:
        if (match := _REDIRECTION.fullmatch(word)) is None:
            yield word
        elif not match[1] and not word.endswith("&-"):
            next(remaining, None)


def _skip_documents(text: str, position: int, delimiters: list[str]) -> int:
    while delimiters:
        if end := re.compile(rf"^\t*{re.escape(delimiters.pop(0))}$", re.MULTILINE).search(text, position):
            position = end.end()
    return position


def _end_of_word(text: str, start: int, delimiters: list[str]) -> int:
    """Find the end of the word at ``start``, and append the delimiters of its here-documents."""
    closers: list[str] = []
    position = start
    while match := _PIECE.match(text, position):
        piece, closer = match[0], closers[-1] if closers else ""
        if not closer and position > start and piece in (" ", "\t", "\n", ";", "&", "|", "(", ")"):
            break
        position = match.end()
        if piece == closer or (closer, piece) == ("'", "$'"):
            closers.pop()
        elif piece.startswith("\\") or closer == "'" or (closer == '"' and piece not in ("$(", "${", "`")):
            continue
        elif piece == "'":
            position = text.find("'", position) + 1 or len(text)
        elif piece[-1] in _CLOSERS and piece != "{" and (closer, piece) != ("}", "("):
            closers.append(_CLOSERS[piece[-1]])
        elif document := _HERE_DOCUMENT.match(text, match.start()):
            delimiters.append(document[2])
        elif piece == "\n":
            position = _skip_documents(text, position, delimiters)
        elif piece == "#" and closer == ")" and text[position - 2].isspace():
            position = text.find("\n", position) + 1 or len(text)
    return position

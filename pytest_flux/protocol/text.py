"""Text files as editors, Windows and spreadsheets save them: in several encodings, with different line ends.

flux-core expects UTF-8 without a byte order mark. It reads such a mark as part of the first word, for example of a
host name. This module uses the mark to select the encoding, and removes it. Binary data is refused, with file and
line.

Word processors replace quotes, spaces and dashes by similar characters, which programs do not understand.
:func:`find_look_alike` finds them in texts where they are surely a mistake.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

from pytest_flux.protocol.errors import ProtocolError

_MARKS = ((b"\xef\xbb\xbf", "utf-8-sig"), (b"\xff\xfe", "utf-16"), (b"\xfe\xff", "utf-16"))

_LOOK_ALIKES = {
    **dict.fromkeys("\u201c\u201d\u201e\u201f\u00ab\u00bb", 'a typographic quote: write " instead'),
    **dict.fromkeys("\u2018\u2019\u201a\u201b", "a typographic quote: write ' instead"),
    **dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212", "a typographic dash: write - instead"),
    **dict.fromkeys("\u00a0\u2007\u202f", "a non-breaking space: write a normal one"),
    **dict.fromkeys("\u00ad\u200b\u200c\u200d\u2060\ufeff", "an invisible character: remove it"),
}


def encoding_of(start: bytes) -> str:
    """The encoding that the byte order mark at the start of a text stands for; UTF-8 if there is no mark."""
    return next((encoding for mark, encoding in _MARKS if start.startswith(mark)), "utf-8")


def decode_text(data: bytes, name: str) -> str:
    """Decode the text of a file, and end all lines with a newline. Raises ProtocolError, with ``name`` and line."""
    return with_newlines(_decode(data, name))


def with_newlines(text: str) -> str:
    """End all lines with a newline, as Python does when it opens a text file."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _decode(data: bytes, name: str) -> str:
    encoding = encoding_of(data)
    if encoding != "utf-16" and b"\0" in data:
        raise _not_text(name, data.count(b"\n", 0, data.index(b"\0")) + 1, "binary data, or not utf-8 (byte 0x00)")
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line, byte = error.object.count(b"\n", 0, error.start) + 1, error.object[error.start]
        raise _not_text(name, line, f"not {error.encoding} (byte {byte:#04x})") from None


def decode_plain_text(data: bytes, name: str) -> str:
    """As :func:`decode_text`, for files that Flux's brokers and commands read. A byte order mark is refused."""
    return with_newlines(decode_verbatim(data, name))


def decode_verbatim(data: bytes, name: str) -> str:
    """As :func:`decode_plain_text`, for the inputs in which flux-core keeps carriage returns."""
    if encoding_of(data) != "utf-8":
        raise ProtocolError(f"{name}: it begins with a byte order mark: save it as UTF-8 without one")
    return _decode(data, name)


def _not_text(name: str, line: int, what: str) -> ProtocolError:
    return ProtocolError(f"{name}: line {line}: {what}: save the file as UTF-8")


def find_look_alike(text: str) -> str | None:
    """Explain the first character that only looks like a quote, a dash or a space; None if there is none."""
    return next((f"{char!r} is {_LOOK_ALIKES[char]}" for char in text if char in _LOOK_ALIKES), None)


def numbered_lines(text: str) -> Iterator[tuple[int, str]]:
    """The lines that are not empty, without spaces around them, each with its number."""
    for number, line in enumerate(text.split("\n"), 1):
        if line := line.strip():
            yield number, line


def split_words(line: str) -> list[str]:
    """Split a line into words as flux-core's programs do, nearly as a shell does. Raises ValueError.

    flux-core lets ``#`` begin a comment even within a word, and reads a typographic quote as a letter. No author
    wants that, so both are refused outside of quotes.
    """
    unquoted = re.sub(r"""\\.|"(\\.|[^"])*"|'[^']*'""", "x", line)
    text, mark, _ = unquoted.partition("#")
    if mark and text[-1:].strip():
        raise ValueError(f"{text.split()[-1]}#: the # starts a comment: quote the word")
    if problem := find_look_alike(text):
        raise ValueError(problem)
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    lexer.escapedquotes = "\"'"
    return list(lexer)

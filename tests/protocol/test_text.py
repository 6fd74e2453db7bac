"""Text as people save it: encodings, ends of lines, and characters that only look like others."""

from __future__ import annotations

import pytest

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.text import decode_text, find_look_alike, numbered_lines, split_words


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_ends_of_lines(encoding: str, end: str) -> None:
    assert decode_text(f"café{end}{end}€".encode(encoding), "f") == "café\n\n€"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("a\nb\ncafé".encode("latin-1"), "f: line 3: not utf-8 (byte 0xe9): save the file as UTF-8"),
        (b"\xef\xbb\xbfa\n\xe9", "f: line 2: not utf-8 (byte 0xe9): save the file as UTF-8"),
        ("a\nb".encode("utf-16-le"), "f: line 1: binary data, or not utf-8 (byte 0x00): save the file as UTF-8"),
        (b"\xff\xfea\0\n\0b", "f: line 2: not utf-16-le (byte 0x62): save the file as UTF-8"),
    ],
)
def test_what_is_no_text(data: bytes, message: str) -> None:
    with pytest.raises(ProtocolError) as raised:
        decode_text(data, "f")
    assert str(raised.value) == message


def test_lines_have_their_numbers() -> None:
    assert list(numbered_lines("a\n\n  b \n\t\nc\x0cd")) == [(1, "a"), (3, "b"), (5, "c\x0cd")]


def test_look_alikes() -> None:
    assert find_look_alike('it\'s "plain" - café, 10 %') is None
    assert [(find_look_alike(f"a{char}b") or "").partition(": ")[2] for char in "\u201c\u2019\u2013\u00a0\u200b"] == [
        'write " instead',
        "write ' instead",
        "write - instead",
        "write a normal one",
        "remove it",
    ]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("-n1 --name='a “b” #1' # “why”", ["-n1", "--name=a “b” #1"]),
        (r"a\#b it\'s", ["a#b", "it's"]),
        ("# don't", []),
    ],
)
def test_words(line: str, words: list[str]) -> None:
    assert split_words(line) == words


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--name=“a b”", "typographic quote"),
        ("-n1\u00a0-N1", "non-breaking space"),
        ("--name=run#5 -n1", "--name=run#: the # starts a comment"),
        ("'a", None),
    ],
)
def test_words_that_mean_something_else(line: str, message: str | None) -> None:
    with pytest.raises(ValueError, match=message):
        split_words(line)

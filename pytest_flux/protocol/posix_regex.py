"""Compile POSIX extended regular expressions, as glibc's regcomp(3) reads them in the C locale."""

from __future__ import annotations

import re

_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": r" \t",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r" \t-\r",
    "upper": "A-Z",
    "xdigit": "0-9A-Fa-f",
}
_GNU_ESCAPES = {"<": r"\b(?=\w)", ">": r"\b(?<=\w)", "`": r"\A", "'": r"\Z"}
_SHARED_ESCAPES = frozenset("wWsSbB123456789")

_NAMED = r"\[(?::[a-z]*:|\..\.|=.=)\]"
_REPEAT = r"[*+?]|\{[0-9]*(?:,[0-9]*)?\}"
_TOKEN = re.compile(rf"\[\^?\]?(?:{_NAMED}|(?!{_NAMED})[^\]])*\]|\\.|{_REPEAT}|.", re.DOTALL)
_MEMBER = re.compile(rf"{_NAMED}|.", re.DOTALL)


def compile_extended(pattern: str) -> re.Pattern[str]:
    """Return the equivalent Python pattern. Raises ValueError if ``pattern`` is invalid."""
    # The translated pieces of each open group. A repetition applies to the last piece.
    groups: list[list[str]] = [[]]
    for token in _TOKEN.findall(pattern):
        pieces = groups[-1]
        if token == "(":
            groups.append([])
        elif token == ")" and len(groups) > 1:
            groups.pop()
            groups[-1].append(f"({''.join(pieces)})")
        elif re.fullmatch(_REPEAT, token):
            if not pieces or pieces[-1] in ("|", "^"):
                raise ValueError(f"nothing to repeat before {token}")
            # The group keeps Python from reading `*?` as lazy, and from rejecting `**`.
            pieces[-1] = f"(?:{pieces[-1]}){token}"
        else:
            pieces.append(_translate_atom(token))
    if len(groups) > 1:
        raise ValueError("unmatched (")
    try:
        return re.compile("".join(groups[0]), re.ASCII)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(str(error)) from None


def _translate_atom(token: str) -> str:
    if token in ("[", "{", "\\"):
        raise ValueError(f"unmatched {token}")
    if token[0] == "\\":
        return token if token[1] in _SHARED_ESCAPES else _GNU_ESCAPES.get(token[1], re.escape(token[1]))
    if token[0] == "[":
        return _translate_brackets(token[1:-1])
    return token if token in ".^$|" else re.escape(token)


def _translate_brackets(members: str) -> str:
    negation = "^" if members.startswith("^") else ""
    translated = []
    for member in _MEMBER.findall(members[len(negation) :]):
        if member.startswith("[:"):
            if member[2:-2] not in _CLASSES:
                raise ValueError(f"unknown character class {member}")
            translated.append(_CLASSES[member[2:-2]])
        else:
            # A backslash is an ordinary character here.
            translated.append(member if member == "-" else re.escape(member[len(member) // 2]))
    return f"[{negation}{''.join(translated)}]"

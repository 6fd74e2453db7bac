"""POSIX extended regular expressions, compared with the C library's."""

from __future__ import annotations

import ctypes
import platform

import pytest

from pytest_flux.protocol.posix_regex import compile_extended

CLASSES = "alnum alpha blank cntrl digit graph lower print punct space upper xdigit".split()
VALID = [
    *(f"^[[:{name}:]]$" for name in CLASSES),
    *r"^[[:upper:]]+: [^[:digit:]x] []a] [^]a] [\d] [a-] [[] [[.-.]a] [[=a=]] [a&&b] \d \<b a\> a** ^a+?$".split(),
    *r"^(a|b){2}$ (a)\1 a) ^a{,1}$ \. \w [:alpha:]".split(),
]
INVALID = r"[[:nope:]] [a (a *a a|* (?i)a a{ [z-a] [[:alpha:] a{2,1}".split() + ["a\\"]  # noqa: RUF005
LINES = [*map(chr, range(1, 128)), "", "aa", "ab", "a b", "a)", "WARN: x"]


def _glibc_matches(pattern):
    libc, compiled, extended = ctypes.CDLL(None), ctypes.create_string_buffer(256), 1
    if libc.regcomp(compiled, pattern.encode(), extended):
        return None
    found = [line for line in LINES if not libc.regexec(compiled, line.encode(), 0, None, 0)]
    libc.regfree(compiled)
    return found


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.parametrize("pattern", VALID)
def test_the_same_lines_match_as_in_glibc(pattern):
    expected = [line for line in _glibc_matches(pattern) if line != "\n"]
    assert [line for line in LINES if line != "\n" and compile_extended(pattern).search(line)] == expected


@pytest.mark.parametrize("pattern", INVALID)
def test_invalid_patterns_are_rejected(pattern):
    assert platform.libc_ver()[0] != "glibc" or _glibc_matches(pattern) is None
    with pytest.raises(ValueError, match=r"unmatched|unknown|repeat|range"):
        compile_extended(pattern)

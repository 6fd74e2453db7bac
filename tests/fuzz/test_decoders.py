"""Every decoder with damaged input. ``tests/fuzz/guided.py`` does more, but needs atheris."""

from __future__ import annotations

import random
import re
import resource
from collections.abc import Callable

import pytest

from tests.fuzz.decoders import DECODERS

COUNTS = [500, pytest.param(400_000, marks=[pytest.mark.slow, pytest.mark.soak])]
GROWTH = 100 << 20
"""How many bytes of memory the inputs of one decoder may need at most."""
POOL = 100

_DIGITS = re.compile(rb"[0-9]+")
_NUMBERS = [str(number).encode() for number in (0, 7, 63, 1023, 2**16, 2**20, 2**31 - 1, 2**31, 2**32, 2**63, 10**30)]
_PIECES = (
    b"",
    b",",
    b"-",
    b"[",
    b"]",
    b"{",
    b"}",
    b'"',
    b":",
    b"null",
    b"-1",
    b"1e9",
    b"=",
    b"\n",
    b"\0",
    b"\xff",
    b"\\u0000",
)


def change(data: bytes, chance: random.Random) -> bytes:
    """Change one thing: a number, a byte, a piece."""
    place = chance.randrange(len(data) + 1)
    lot = chance.randrange(5)
    if lot == 0:
        numbers = list(_DIGITS.finditer(data))
        if numbers:
            found = chance.choice(numbers)
            return data[: found.start()] + chance.choice(_NUMBERS) + data[found.end() :]
    if lot == 1:
        return data[:place] + bytes((chance.randrange(256),)) + data[place + 1 :]
    if lot == 2:
        return data[:place] + data[place + chance.randrange(9) :]
    if lot == 3:
        begin = chance.randrange(len(data) + 1)
        return data[:place] + data[begin : begin + 40] + data[place:]
    return data[:place] + chance.choice(_PIECES) + data[place:]


@pytest.mark.parametrize("count", COUNTS)
@pytest.mark.parametrize(("decode", "seeds"), DECODERS.values(), ids=DECODERS)
def test_decoder_raises_only_value_error_and_uses_bounded_memory(
    decode: Callable[[bytes], object], seeds: list[bytes], count: int
) -> None:
    """The inputs are random mutations of valid messages. Accepted inputs are mutated further."""
    peak = _peak()
    chance = random.Random(count)
    pool = list(seeds)
    for _ in range(count):
        data = change(chance.choice(pool), chance)
        if chance.random() < 0.5:
            data = change(data, chance)
        try:
            decode(data)
        except ValueError:
            continue
        if len(data) < 2000:
            if len(pool) < POOL:
                pool.append(data)
            else:
                pool[chance.randrange(len(seeds), POOL)] = data
    assert _peak() - peak < GROWTH


def _peak() -> int:
    """The most memory that this process has had, in bytes. The tests before this one count too."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10

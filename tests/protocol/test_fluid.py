"""FLUIDs in all their forms. The examples come from RFC 19 and from `flux job id` of flux-core 0.88."""

from __future__ import annotations

import sys
from importlib.util import find_spec

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import (
    FORMS,
    FluidGenerator,
    encode_fluid,
    f58,
    f58_for,
    fluid_timestamp,
    kvs_key,
    parse_fluid,
)

FLUIDS = st.integers(0, 2**64 - 1)
HAS_WORDS = find_spec("mnemonicode") is not None
needs_words = pytest.mark.skipif(not HAS_WORDS, reason="mnemonicode is not installed")


@pytest.mark.parametrize(
    ("fluid", "text"),
    [
        (0, "ƒ1"),
        (75279368192, "ƒ2yhBSUF"),
        (6731191091817518, "ƒuZZybuNNy"),
        (16995319808, "ƒStpTUK"),
        (52764344320, "ƒ2PPc4HV"),
    ],
)
def test_f58_is_encoded_and_parsed_with_unicode_or_ascii_prefix(fluid: int, text: str) -> None:
    assert f58(fluid) == text
    assert parse_fluid(text) == fluid
    assert parse_fluid(text.replace("ƒ", "f")) == fluid


@pytest.mark.parametrize(
    ("form", "text"),
    [
        ("dec", "75279368192"),
        ("hex", "0x1187000000"),
        ("dothex", "0000.0011.8700.0000"),
        ("kvs", "job.0000.0011.8700.0000"),
        ("f58", "ƒ2yhBSUF"),
        ("f58plain", "f2yhBSUF"),
    ],
)
def test_each_form_is_encoded_and_parsed_as_by_flux_job_id(form: str, text: str) -> None:
    assert encode_fluid(75279368192, form) == text
    assert parse_fluid(f"  {text}") == 75279368192


@pytest.mark.parametrize(
    ("fluid", "emoji"),
    [(0, "😃"), (1023, "😄📚"), (1234567890123, "😋🎅🏃🎃🏢"), (2**64 - 1, "🚹💗💧👗😷📷📚")],
)
def test_emoji_form_is_encoded_and_parsed_as_in_flux_core(fluid: int, emoji: str) -> None:
    assert encode_fluid(fluid, "emoji") == emoji
    assert parse_fluid(f" {emoji} ") == fluid


@needs_words
@pytest.mark.parametrize(
    ("fluid", "words"),
    [
        (6731191091817518, "reform-remote-galileo--heart-package-academy"),
        (1, "acrobat-academy-academy--academy-academy-academy"),
        (2**64 - 1, "natural-analyze-verbal--natural-analyze-verbal"),
    ],
)
def test_words_form_is_encoded_and_parsed_as_in_flux_core(fluid: int, words: str) -> None:
    """The parser also accepts upper case, and a space instead of the double dash."""
    assert encode_fluid(fluid, "words") == words
    assert parse_fluid(words.upper().replace("--", " ")) == fluid


def test_words_without_their_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "mnemonicode", None)
    for use in (lambda: encode_fluid(1, "words"), lambda: parse_fluid("a-b-c--d-e-f")):
        with pytest.raises(ProtocolError, match=r"pip install 'pytest-flux\[words\]'"):
            use()


@given(FLUIDS, st.sampled_from([form for form in FORMS if HAS_WORDS or form != "words"]))
def test_every_form_round_trips(fluid: int, form: str) -> None:
    assert parse_fluid(encode_fluid(fluid, form)) == fluid


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "", " ", "ƒ", "f", "foo!", "f0", "fIl", "f" + "z" * 13, "fzzzzzzzzzzzz", "1.2.3", "1.2.3.4.5", "1.2.3.g",
        "12345.0.0.0", "1..2.3", "a-b", "academy-academy-academy--academy-academy-nonsense", "0x", "0xg",
        "0x_1", "1_0", "-1", "+-1", "+", "18446744073709551616", "1" * 5000, "\u0661", "👠🦖", "😃" * 8, "1 2",
        "job.1.2.3",
    ],
)  # fmt: skip
def test_invalid_job_id_raises_protocol_error(text: str) -> None:
    with pytest.raises(ProtocolError):
        parse_fluid(text)


@given(st.text(max_size=40))
def test_arbitrary_text_parses_to_64_bits_or_raises_protocol_error(text: str) -> None:
    try:
        fluid = parse_fluid(text)
    except ProtocolError:
        return
    assert 0 <= fluid < 2**64


@pytest.mark.parametrize("number", [-1, 2**64])
def test_numbers_that_are_no_job_ids(number: int) -> None:
    for use in (parse_fluid, encode_fluid, lambda number: encode_fluid(number, "emoji")):
        with pytest.raises(ProtocolError, match=f"not a job id.*{number}"):
            use(number)
    assert parse_fluid(2**64 - 1) == 2**64 - 1


def test_encoding_to_an_unknown_form_is_rejected() -> None:
    with pytest.raises(ProtocolError):
        encode_fluid(1, "roman")


def test_kvs_key_of_a_job_contains_its_dothex_id() -> None:
    assert kvs_key(16995319808, "eventlog") == "job.0000.0003.f500.0000.eventlog"


@given(st.lists(st.integers(0, 3), min_size=1, max_size=300), st.integers(0, 2**14 - 1))
def test_generated_ids_increase_and_contain_the_generator_id(steps: list[int], generator: int) -> None:
    fluids = FluidGenerator(generator, 5, 1000)
    now, seen = 1000, []
    for step in steps:
        now += step
        seen.append(fluids.generate(now))
    assert seen == sorted(set(seen))
    assert all(fluid >> 10 & 0x3FFF == generator for fluid in seen)
    assert fluid_timestamp(seen[0]) == 5 + steps[0]


def test_generator_borrows_from_later_milliseconds_when_one_is_exhausted() -> None:
    fluids = FluidGenerator(0, 1, 0)
    seen = [fluids.generate(0) for _ in range(3000)]
    assert seen == sorted(set(seen))
    assert fluid_timestamp(seen[-1]) == 3
    assert fluid_timestamp(fluids.generate(100)) == 101


def test_generator_id_wider_than_14_bits_is_rejected() -> None:
    with pytest.raises(ProtocolError):
        FluidGenerator(2**14, 0, 0)


@pytest.mark.parametrize(
    ("environ", "prefix"),
    [
        ({}, "f"),
        ({"LANG": "C.UTF-8"}, "ƒ"),
        ({"LANG": "en_US.utf8@euro"}, "ƒ"),
        ({"LANG": "en_US"}, "f"),
        ({"LANG": "en_US.ISO-8859-1"}, "f"),
        ({"LANG": "C.UTF-8", "LC_CTYPE": "C"}, "f"),
        ({"LANG": "C.UTF-8", "LC_ALL": "POSIX"}, "f"),
        ({"LANG": "C", "LC_CTYPE": "C.UTF-8", "LC_ALL": ""}, "ƒ"),
        ({"LANG": "C.UTF-8", "FLUX_F58_FORCE_ASCII": ""}, "f"),
    ],
)
def test_f58_follows_the_locale(environ: dict[str, str], prefix: str) -> None:
    assert f58_for(58, environ) == f"{prefix}21"


def test_the_name_of_a_form_may_have_any_letter_case() -> None:
    assert encode_fluid(1234, "HEX") == "0x4d2"


@pytest.mark.parametrize("text", ["job.0000.0000.0000.0001", "job.f2", " job.1"])
def test_any_form_may_have_the_prefix_of_a_key(text: str) -> None:
    assert parse_fluid(text) == 1

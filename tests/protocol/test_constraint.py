"""Constraints on nodes."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.constraint import Node, compile_constraint, parse_constraint, validate_constraint
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_CONSTRAINT_VALUES

NODES = [
    Node(0, "a0", frozenset(("ssd",))),
    Node(1, "a1", frozenset(("ssd", "gpu"))),
    Node(2, "b2", frozenset()),
    Node(3, "b3", frozenset(("gpu",))),
]


@pytest.mark.parametrize(
    ("constraint", "ranks"),
    [
        ({}, [0, 1, 2, 3]),
        ({"properties": ["ssd"]}, [0, 1]),
        ({"properties": ["^ssd"]}, [2, 3]),
        ({"properties": ["ssd", "^gpu"]}, [0]),
        ({"properties": ["b2"]}, [2]),
        ({"hostlist": ["a[0-1]", "b3"]}, [0, 1, 3]),
        ({"ranks": ["0,2-3"]}, [0, 2, 3]),
        ({"and": [{"properties": ["gpu"]}, {"ranks": ["0-1"]}]}, [1]),
        ({"or": [{"properties": ["gpu"]}, {"ranks": ["0"]}]}, [0, 1, 3]),
        ({"not": [{"properties": ["gpu"]}, {"ranks": ["0-1"]}]}, [0, 2, 3]),
        ({"and": []}, [0, 1, 2, 3]),
        ({"or": []}, [0, 1, 2, 3]),
        ({"not": []}, []),
        ({"properties": ["gpu"], "ranks": ["3"]}, [3]),
    ],
)
def test_constraint_operators_match_the_expected_ranks(constraint: dict[str, Any], ranks: list[int]) -> None:
    match = compile_constraint(constraint)
    assert [node.rank for node in NODES if match(node)] == ranks


@pytest.mark.parametrize(
    ("constraint", "text"),
    [
        ([], "constraints must be a mapping"),
        ({"foo": []}, "unknown constraint operator 'foo'"),
        ({"and": {}}, "argument to constraint and must be a sequence"),
        ({"and": [1]}, "constraints must be a mapping"),
        ({"properties": ["a&b"]}, "invalid character in property 'a&b'"),
        ({"properties": [1]}, "list of strings"),
        ({"ranks": ["x"]}, "error parsing range"),
        ({"hostlist": ["a["]}, "a"),
        ({"hostlist": ["nowhere"]}, "invalid hosts: host 'nowhere' not found"),
    ],
)
def test_invalid_constraint_is_rejected_with_a_message(constraint: object, text: str) -> None:
    """The messages are those of flux-core, where it has one for the error."""
    with pytest.raises(ProtocolError, match=text.replace("(", "\\(")):
        validate_constraint(constraint, frozenset(("a0",)))


def test_constraint_nested_deeper_than_32_levels_is_rejected() -> None:
    constraint: dict[str, Any] = {"ranks": ["0"]}
    for _ in range(5000):
        constraint = {"not": [constraint]}
    with pytest.raises(ProtocolError, match="levels of a constraint: 33 exceeds the limit of 32"):
        validate_constraint(constraint)


# Constraints as users write them (RFC 35).

A, B, C = ({"properties": [name]} for name in "abc")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a", A),
        ("a,b", {"properties": ["a", "b"]}),
        ("a b&c && d and e", {"properties": ["a", "b", "c", "d", "e"]}),
        ("-a", {"not": [A]}),
        ("not (a|b) c", {"and": [{"not": [{"or": [A, B]}]}, C]}),
        ("a|b or c", {"or": [A, B, C]}),
        ("a b|c", {"or": [{"properties": ["a", "b"]}, C]}),
        ("a|b c", {"and": [{"or": [A, B]}, C]}),
        ("a|b&c", {"or": [A, {"properties": ["b", "c"]}]}),
        ("a|b -c", {"or": [A, {"and": [B, {"not": [C]}]}]}),
        ("not a -b", {"not": [{"and": [A, {"not": [B]}]}]}),
        ("host:n[0-3] rank:1", {"and": [{"hostlist": ["n[0-3]"]}, {"ranks": ["1"]}]}),
        ("'x y' host:'a b'", {"and": [{"properties": ["x y"]}, {"hostlist": ["a b"]}]}),
        ("other:x", {"other": ["x"]}),
    ],
)
def test_constraints(text: str, expected: dict[str, Any]) -> None:
    assert parse_constraint(text) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "Unexpected end of input in ''"),
        ("foo(", "Unclosed parenthesis in position 3"),
        ("a:", "Missing argument to token 'a:'"),
        ("-(a)", r"Invalid token '\(' at position 1|Invalid token '-' at position 0"),
        ("a)", r"Invalid token '\)' at position 1"),
        ("'a", "Unclosed quote"),
        ("a|", "Unexpected end of input"),
        ("(" * 200, "more than 100 parentheses"),
        ("a!b:c", "invalid character '!'"),
    ],
)
def test_mistakes(text: str, message: str) -> None:
    with pytest.raises(ProtocolError, match=message):
        parse_constraint(text)


@given(st.text(alphabet="ab:,-|&()' \"not", max_size=40))
def test_hostile_text(text: str) -> None:
    try:
        constraint = parse_constraint(text)
    except ProtocolError:
        return
    # Operators may be anything; otherwise it is a constraint.
    with suppress(ProtocolError):
        validate_constraint(constraint)


def test_each_hostlist_counts_once_against_the_limit() -> None:
    matches = compile_constraint({"hostlist": [f"a{number}" for number in range(1000)]})
    assert [node.rank for node in NODES if matches(node)] == [0, 1]
    with pytest.raises(ProtocolError, match="values in a constraint"):
        compile_constraint({"hostlist": ["a," * 5000, "b," * 5000]})


@pytest.mark.parametrize(("operator", "template"), [("hostlist", "a{}"), ("ranks", "{}")])
def test_a_list_can_have_as_many_values_as_the_limit_says(operator: str, template: str) -> None:
    values = [template.format(2 * number) for number in range(MAX_CONSTRAINT_VALUES)]
    assert compile_constraint({operator: values})(NODES[0])
    with pytest.raises(ProtocolError, match="values in a constraint"):
        compile_constraint({operator: [*values, ""]})

"""Resources in short form: the examples of RFC 46, and what makes no sense."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.protocol.shape import parse_shape

CORE: dict[str, Any] = {"type": "core", "count": 1}


def slot(count: int | str, *below: dict[str, Any], label: str = "task", **items: object) -> dict[str, Any]:
    return {"type": "slot", "count": count, "label": label, **items, "with": list(below)}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("core", [CORE]),
        ("slot=4/node", [slot(4, {"type": "node", "count": 1})]),
        ("slot=3-30/core", [slot("3-30", CORE)]),
        ("slot=2-8:2/core", [slot("2-8:2", CORE)]),
        ("slot=[2+:2:*]/core", [slot("2+:2:*", CORE)]),
        ("core{x:False,a:TRUE,b:Null,c:'False'}", [{**CORE, "exclusive": False, "a": True, "b": None, "c": "False"}]),
        ("core{a:NaN,b:Infinity}", [{**CORE, "a": "NaN", "b": "Infinity"}]),
        ("slot=[4,9,16+]/core", [slot("4,9,16+", CORE)]),
        (" node = 2 {x} / SLOT / core ", [{"type": "node", "count": 2, "exclusive": True, "with": [slot(1, CORE)]}]),
        ("slot=10/[memory=2+{unit:GB};core]", [slot(10, {"type": "memory", "count": "2+", "unit": "GB"}, CORE)]),
        ("[slot{a}/core;slot=2{b,-x}/core]", [slot(1, CORE, label="a"), slot(2, CORE, label="b", exclusive=False)]),
        (
            """core{a:1.5,+b,c:"x, y",d:[1,{"e":2}],f:{g,h:null}}""",
            [{**CORE, "a": 1.5, "b": True, "c": "x, y", "d": [1, {"e": 2}], "f": {"g": True, "h": None}}],
        ),
    ],
)
def test_shapes(text: str, expected: list[dict[str, Any]]) -> None:
    assert parse_shape(text) == expected


@pytest.mark.parametrize(
    ("text", "error_message"),
    [
        ("", "expected a resource at position 0"),
        ("slot", "expected '/' at position 4"),
        ("slot/core/", "expected a resource at position 10"),
        ("slot=0/core", "expected a positive number or a range at position 5"),
        ("slot/core;gpu", "expected the end at position 9"),
        ("[slot/core", "expected ']' at position 10"),
        ("slot{x:1}/core", "expected '}' at position 6"),
        ("core{a:", "expected a value at position 7"),
        ("core{a:[1,}", "expected a JSON array at position 7"),
        ("[slot/core;slot{a}/gpu]", "several slots need labels"),
    ],
)
def test_mistakes_have_a_place(text: str, error_message: str) -> None:
    with pytest.raises(ValueError, match=r"^'") as error:
        parse_shape(text)
    assert error_message in str(error.value)


@pytest.mark.slow
@pytest.mark.parametrize(("start", "repeated"), [("", "node/"), ("core{a:", "{a:"), ("core{a:", "[")])
def test_levels_are_limited(start: str, repeated: str) -> None:
    with pytest.raises(ValueError, match="too many levels"):
        parse_shape(start + repeated * 200_000)  # Python 3.15 reads 100,000 levels of JSON

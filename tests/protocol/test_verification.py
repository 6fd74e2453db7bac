"""`[resource.verify]`: what is said of a node whose resources are not those that it should have."""

from __future__ import annotations

import pytest

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.resource_set import Node
from pytest_flux.protocol.verification import DEFAULT, STRICT, Verification

EXPECTED = Node("a", 0b1111, 0b1)
LESS = Node("a", 0b11, 0)
MORE = Node("a", 0b11111, 0b111)

LACKS = "rank 3 (a) missing resources: "
HAS = "rank 3 (a) has extra resources: "


@pytest.mark.parametrize(
    ("verify", "less", "more"),
    [
        (True, LACKS + "core[2-3],gpu0", HAS + "core4,gpu[1-2]"),
        (False, "", ""),
        ({}, LACKS + "core[2-3],gpu0", HAS + "core4,gpu[1-2]"),
        ({"default": "ignore", "core": "strict"}, LACKS + "core[2-3]", HAS + "core4"),
        ({"core": "allow-extra"}, LACKS + "core[2-3],gpu0", HAS + "gpu[1-2]"),
        ({"core": "allow-missing"}, LACKS + "gpu0", HAS + "core4,gpu[1-2]"),
        ({"default": "allow-missing", "core": "ignore"}, "", HAS + "gpu[1-2]"),
        ({"default": "allow-extra", "gpu": "ignore"}, LACKS + "core[2-3]", ""),
    ],
)
def test_resources(verify: object, less: str, more: str) -> None:
    modes = Verification.decode(verify)
    assert modes.missing(3, EXPECTED, LESS) == less
    assert modes.extra(3, EXPECTED, MORE) == more
    for node in (EXPECTED, MORE):
        assert modes.missing(3, EXPECTED, node) == ""
    for node in (EXPECTED, LESS):
        assert modes.extra(3, EXPECTED, node) == ""


def test_hostname_mismatch_is_reported_instead_of_missing_resources() -> None:
    """The hostname is not compared if the expected resource set has none, or if verification is set to "ignore"."""
    other = LESS._replace(hostname="b")
    error_message = "rank 3 got hostname 'b', expected 'a'"
    assert STRICT.missing(3, EXPECTED, other) == DEFAULT.missing(3, EXPECTED, other) == error_message
    assert STRICT.missing(3, EXPECTED._replace(hostname=""), other) == "rank 3 (b) missing resources: core[2-3],gpu0"
    assert Verification.decode({"default": "ignore"}).missing(3, EXPECTED, other) == ""


def test_default() -> None:
    assert DEFAULT.missing(3, EXPECTED, LESS) == LACKS + "core[2-3]"
    assert DEFAULT.extra(3, EXPECTED, MORE) == ""


@pytest.mark.parametrize(
    ("verify", "error_message"),
    [
        ("strict", "verify must be a table or boolean"),
        ({"core": True}, "verify.core mode must be a string"),
        ({"core": "lax"}, "verify.core: unknown verify mode 'lax'"),
        ({"memory": "strict"}, "verify: unsupported resource type: memory"),
    ],
)
def test_errors(verify: object, error_message: str) -> None:
    with pytest.raises(ProtocolError) as caught:
        Verification.decode(verify)
    assert str(caught.value) == error_message

"""Data for reports can be encoded, wherever it has a surrogate."""

from pytest_flux.protocol.escaping import escape_within


def test_keys_and_values_are_escaped():
    assert escape_within([("é", {"caf\udce9": ["\udcff", 1]})]) == [("é", {r"caf\udce9": [r"\udcff", 1]})]

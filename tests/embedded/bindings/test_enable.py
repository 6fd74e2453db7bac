"""``bindings.enable()`` changes ``sys.path`` for good."""

import sys

from pytest_flux import bindings


def test_enable_outlasts_a_block_that_has_added_the_directory(monkeypatch):
    monkeypatch.setattr(sys, "path", [place for place in sys.path if place != bindings.directory()])
    monkeypatch.setattr(bindings, "_held_places", [])
    with bindings.importable({"PYTHONPATH": bindings.directory()}):
        assert bindings.directory() in sys.path
        bindings.enable()
    assert bindings.directory() in sys.path

"""Lend the libraries that Flux's Python files import to a Python that lacks them, such as a tool's own environment.

They come from pytest's installation, whose other packages stay hidden: those may be built for another Python.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder

from pytest_flux.environment import child_environment, python_path
from pytest_flux.system.unpatched import os

_LENT = (*python_path.DEPENDENCIES, "mnemonicode")
"""All of them work without compiled parts."""


class _Lender:
    def __init__(self, places: list[str]) -> None:
        self._places = places

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, self._places) if name in _LENT else None


def lend() -> None:
    """Let this Python look in pytest's installation after all other places."""
    places = [
        place for place in child_environment.entries(os.environ, python_path.LIBRARIES) if place not in sys.path
    ]
    if places and not any(isinstance(finder, _Lender) for finder in sys.meta_path):
        sys.meta_path.append(_Lender(places))

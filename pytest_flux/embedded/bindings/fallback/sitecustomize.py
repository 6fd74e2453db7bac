"""Lend `flux` from pytest's installation to a Python that has none, such as a tool's own environment (pytest-flux).

PYTHONPATH comes before site-packages, so it cannot name a package that is only to be used if there is no other.
Also, the other packages in the directories of PYTEST_FLUX_LIBRARIES may be built for another Python, and must stay
hidden. Any Python may run this file, so it uses old syntax.
"""

# ruff: noqa: ANN001, ANN202, ANN204
# mypy: ignore-errors

import os
import sys

_DEPENDENCIES = ("mnemonicode", "ply", "yaml")
"""All of them work without compiled parts. A program that does not use `flux` must bring its own."""


class _Lender:
    def __init__(self, places):
        self._places = places

    def find_spec(self, name, path=None, target=None):
        if name != "flux" and (name not in _DEPENDENCIES or "flux" not in sys.modules):
            return None
        from importlib.machinery import PathFinder

        # This finder is not the last one, because a directory of that name would be taken for a namespace package.
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None and spec.origin is not None:
                return spec
        return PathFinder.find_spec(name, self._places)


def _lend():
    libraries = os.environ.get("PYTEST_FLUX_LIBRARIES", "").split(os.pathsep)
    places = [place for place in libraries if place and place not in sys.path]
    if places and sys.version_info >= (3, 10):
        sys.meta_path.insert(0, _Lender(places))


_HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:] = [place for place in sys.path if os.path.abspath(place) != _HERE]
_lend()
# Give way to the module that this one hides. If there is none, `site` expects this ImportError.
del sys.modules[__name__]
__import__("sitecustomize")

"""Replace the functions of `os` in modules that have run ``from os import stat`` before a block.

Such a module would otherwise compare the real times of files with a virtual clock. A function that was saved under
another name stays real, so that a test can keep it on purpose. A member is patched before its program starts.
"""

from __future__ import annotations

import os  # noqa: TID251 - the module that we patch
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import BuiltinFunctionType

from pytest_flux.clock.following.packages import TOOLS
from pytest_flux.clock.patching.replacements import Replacements

_LEFT_ALONE = frozenset((*sys.stdlib_module_names, *TOOLS, "pytest_flux"))


@contextmanager
def replacing_imported(replacements: Replacements) -> Iterator[None]:
    """During a with statement, extend the ``replacements`` of functions of `os`, which must have been applied."""
    # This includes the wrappers that a sandbox leaves in `os`.
    changes = [each for each in replacements.changes_of(os) if isinstance(each[1], BuiltinFunctionType)]
    try:
        _swap(changes)
        yield
    finally:
        _swap([(name, ours, original) for name, original, ours in changes])


def _swap(changes: list[tuple[str, object, object]]) -> None:
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] in _LEFT_ALONE:
            continue
        # sys.modules may hold any object.
        with suppress(AttributeError):
            names = object.__getattribute__(module, "__dict__")
            for name, old, new in changes:
                if names.get(name) is old:
                    setattr(module, name, new)

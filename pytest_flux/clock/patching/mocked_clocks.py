"""Hide a test's mocks of `time` and `datetime` while time-machine is imported.

On import, time-machine takes the functions that it finds in these modules for C structures, to which it later writes.
If one of them is a mock, Python crashes. pytest usually imports it as a plugin, before any test runs.
"""

from __future__ import annotations

import datetime
import sys
import time  # noqa: TID251 - the module that tests patch
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.machinery import BuiltinImporter
from importlib.util import module_from_spec, spec_from_loader
from types import BuiltinFunctionType


@contextmanager
def without_mocks() -> Iterator[None]:
    """Put the original functions and classes in their places during a with statement."""
    with ExitStack() as stack:
        for owner, name, original in _find_originals():
            stack.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, original)
        yield


def _find_originals() -> Iterator[tuple[object, str, object]]:
    # The mocks may be older than any of our modules. A second instance of a C module shares the first one's code.
    spec = spec_from_loader("time", BuiltinImporter)
    assert spec is not None
    BuiltinImporter.exec_module(fresh := module_from_spec(spec))
    for name, function in vars(fresh).items():
        # A mock with a `spec` passes isinstance().
        if type(function) is BuiltinFunctionType and type(getattr(time, name, function)) is not BuiltinFunctionType:
            yield time, name, function
    if (classes := sys.modules.get("_datetime")) is not None:
        yield datetime, "date", classes.date
        yield datetime, "datetime", classes.datetime

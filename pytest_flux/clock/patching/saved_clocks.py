"""Replace the monotonic clocks that tested code has saved before a block, as in ``def wait(clock=time.monotonic)``.

Left in real time, such a clock shows that a job of two hours took a millisecond, and no deadline passes. We replace
default arguments, the default factories of dataclasses, and the attributes of classes and objects. Local variables
stay real, so that a test can keep a real clock on purpose. A member needs none of this: it is patched at its start.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import compress, repeat
from operator import is_not
from types import FunctionType, ModuleType
from typing import Any

from pytest_flux.clock.following.packages import is_real


def find_holders(clocks: list[object]) -> list[object]:
    """The functions, classes and other objects of the tested code that may have saved one of ``clocks``."""
    found = gc.get_referrers(*clocks)
    # Each search visits the whole heap, so leave out the namespaces of modules and of our replacements.
    containers = [each for each in found if type(each) is tuple or (type(each) is dict and "__name__" not in each)]
    if containers:
        found += _referrers(containers)
    constructors = [vars(each).get("__init__") for each in _all_classes()]
    found += [each for each in constructors if type(each) is FunctionType and _has_factories(each)]
    return [each for each in found if type(each) is staticmethod or _is_tested(each)]


def _all_classes() -> list[type]:
    classes: list[type] = [object]
    for parent in classes:
        # A class with several bases is listed below one of them only.
        children: list[type] = type.__subclasses__(parent)
        classes += [each for each in children if each.__base__ is parent]
    return classes


def _has_factories(function: FunctionType) -> bool:
    """Whether this is a generated constructor. Factories are in its closure (dataclasses) or globals (attrs)."""
    return function.__name__ == "__init__" and function.__code__.co_filename.startswith(("<string>", "<attrs "))


def _referrers(objects: list[Any]) -> list[object]:
    # get_referrers() compares every reference in the process with each of its arguments.
    if len(objects) < 200:
        return gc.get_referrers(*objects)
    ids = set(map(id, objects))
    # Drop the tuples without running Python code: another thread cannot finish building one that we refer to.
    heap = gc.get_objects()
    heap = list(compress(heap, map(is_not, map(type, heap), repeat(tuple))))
    return [each for each in heap if not ids.isdisjoint(map(id, gc.get_referents(each)))]


def _is_tested(holder: Any) -> bool:  # noqa: ANN401
    kind = type(holder)
    module = str(getattr(holder if issubclass(kind, (FunctionType, type)) else kind, "__module__", ""))
    # A patch of `mock` must restore exactly what it has found.
    return not (
        issubclass(kind, ModuleType) or module in ("builtins", "unittest.mock", "mock.mock") or is_real(module)
    )


def replace_saved(holders: list[object], new: Mapping[int, Any]) -> None:
    """In ``holders``, replace the objects whose ids are the keys of ``new``."""
    for holder in holders:
        if type(holder) is FunctionType:
            _replace_defaults(holder, new)
        elif type(holder) is staticmethod:
            staticmethod.__init__(holder, new.get(id(holder.__func__), holder.__func__))
        # Bypass __setattr__, which a frozen dataclass uses to reject changes.
        assign: Any = type.__setattr__ if issubclass(type(holder), type) else object.__setattr__
        with suppress(AttributeError, TypeError):
            for name, replacement in _changes(vars(holder), new):
                assign(holder, name, replacement)


def _replace_defaults(function: FunctionType, new: Mapping[int, object]) -> None:
    if function.__defaults__:
        function.__defaults__ = tuple(new.get(id(each), each) for each in function.__defaults__)
    if keywords := function.__kwdefaults__:
        keywords.update(_changes(keywords, new))
    if _has_factories(function):
        function.__globals__.update(_changes(function.__globals__, new))
        # Reading an empty cell raises ValueError.
        for cell in function.__closure__ or ():
            with suppress(ValueError):
                cell.cell_contents = new.get(id(cell.cell_contents), cell.cell_contents)


def _changes(names: Mapping[str, object], new: Mapping[int, object]) -> Iterator[tuple[str, object]]:
    return ((name, new[id(value)]) for name, value in list(names.items()) if id(value) in new)

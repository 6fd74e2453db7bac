"""Replacements for the wall clocks of a process that has joined the clock.

The test mostly uses time-machine for this, because its modules may hold the original functions anywhere. A member is
patched before its program starts, so it needs no such help. That also keeps it fast, as time-machine imports pytest,
and lets interpreters join that have none of our dependencies.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.current import Builtin, active_follower, caller
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.patching.time_patches import rebind, replace_gettime
from pytest_flux.system import unpatched

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places


def _nanoseconds() -> int:
    follower = active_follower()
    return continued.time_ns() if follower is None else follower.now * 1000


def _seconds() -> float:
    return _nanoseconds() / 1_000_000_000


def _replace_function(
    name: str, original: Callable[..., Any], nanoseconds: Callable[[], int] = _nanoseconds
) -> Builtin:
    read_date = nanoseconds if name.endswith("_ns") else lambda: nanoseconds() / 1_000_000_000
    if name.startswith("clock_gettime"):
        return replace_gettime(original, read_date)

    def call(*arguments: Any) -> Any:  # noqa: ANN401
        if is_real(caller(2)):
            return original(*arguments)
        if name.startswith("time"):
            return original(*arguments) if arguments else read_date()
        if name in ("gmtime", "localtime", "ctime"):
            arguments = (read_date(),) if arguments in ((), (None,)) else arguments
        elif len(arguments) == (name == "strftime"):
            arguments = (*arguments, unpatched.time.localtime(read_date()))
        return original(*arguments)

    return Builtin(original, call)


_NAMES = "time time_ns clock_gettime clock_gettime_ns gmtime localtime ctime asctime strftime".split()
_functions = {
    name: _replace_function(name, function)
    for name in _NAMES
    if isinstance(function := getattr(time, name, None), BuiltinFunctionType)
}
_methods: list[tuple[type, str, object, object]] = []
"""For each replaced method of `datetime`: its class, its name, the original and the replacement."""


def replace_dates() -> None:
    """Replace the functions of `time`, and the methods of `datetime` if it has been imported."""
    rebind({id(each.__wrapped__): each for each in _functions.values()})
    for owner, name, _, replacement in _methods:
        _set_method(owner, name, replacement)


def complete_time_machine() -> Callable[[], None]:
    """In the test, replace the clocks that time-machine leaves alone. Return a function that restores them."""
    found = {name: getattr(time, name) for name in ("clock_gettime", "clock_gettime_ns", "ctime", "asctime")}
    # Leave alone the test's own mocks, and the replacements of an enclosing block.
    new = [
        _replace_function(name, function, time.time_ns)
        for name, function in found.items()
        if isinstance(function, BuiltinFunctionType)
    ]
    rebind({id(each.__wrapped__): each for each in new})
    return lambda: rebind({id(each): each.__wrapped__ for each in new})


def _restore_dates() -> None:
    rebind({id(each): each.__wrapped__ for each in _functions.values()})
    for owner, name, original, _ in _methods:
        _set_method(owner, name, original)


def _set_method(owner: type, name: str, method: object) -> None:
    # Types written in C reject setattr(). Replacing the class by a subclass, as freezegun does, would break pickles,
    # checks of exact types and C extensions.
    gc.get_referents(vars(owner))[0][name] = method
    # Python caches the lookups of attributes. This setter accepts any type, and marks it as modified.
    abstract_methods = vars(type)["__abstractmethods__"]
    abstract_methods.__set__(owner, frozenset())
    abstract_methods.__delete__(owner)


def _datetime_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    def now(cls: Any, tz: Any = None) -> Any:  # noqa: ANN401
        return cls.fromtimestamp(_seconds(), tz)

    def utcnow(cls: Any) -> Any:  # noqa: ANN401
        return cls.utcfromtimestamp(_seconds())

    def today(cls: Any) -> Any:  # noqa: ANN401
        return cls.fromtimestamp(_seconds())

    if not _methods:
        for owner, function in ((module.datetime, now), (module.datetime, utcnow), (module.date, today)):
            _methods.append((owner, function.__name__, vars(owner)[function.__name__], classmethod(function)))
        replace_dates()
    yield from ()


class TimeMachineGuard:
    """An import hook. time-machine changes the C structures behind these functions, so it must find the originals."""

    def find_spec(self, name: str, *_: object) -> None:
        """Restore the originals while time-machine is imported."""
        if name == "_time_machine":
            __import__("datetime")
            _restore_dates()


def _time_machine_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    patch, unpatch = module.patch, module.unpatch
    replace_dates()

    def patch_originals() -> None:
        _restore_dates()
        patch()

    def unpatch_originals() -> None:
        unpatch()
        replace_dates()

    yield module, "patch", patch_originals
    yield module, "unpatch", unpatch_originals


DATE_PLACES: Places = {"datetime": _datetime_places, "_time_machine": _time_machine_places}

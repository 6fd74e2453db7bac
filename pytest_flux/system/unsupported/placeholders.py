"""Replacements for the public names.

A test module may have unrelated tests, so it must be able to describe things at its top: faults, days, settings and
types. But we never invent an answer, with which a wrong test could pass. Whatever needs a real one skips.
"""

from __future__ import annotations

import functools
import sys
from abc import ABCMeta
from contextvars import ContextVar
from dataclasses import dataclass
from subprocess import CalledProcessError, TimeoutExpired  # noqa: TID251 - unpatched.py needs Unix
from types import GenericAlias, new_class
from typing import Any, NoReturn, TypedDict

from pytest_flux.protocol import errors, literals
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.system.unsupported import REASON

FAULTS = "disconnect drain expire fill_disk hold kill lose outage preempt refuse slow stop_queue time_out".split()

_ERRORS: dict[str, tuple[type, ...]] = {
    "BindingsError": (ImportError,),
    "Broken": (AssertionError,),
    "ClockError": (),
    "ImpossibleFault": (ValueError,),
    "InstanceError": (),
    "JobFailed": (RuntimeError,),
    "JobLookupError": (LookupError,),
    "JobTimeout": (TimeoutError,),
    "NothingDue": (),
    "ProgramFailed": (CalledProcessError,),
    "ProgramTimeout": (TimeoutExpired,),
    "SettingsError": (ValueError,),
}
"""The bases of each exception besides PytestFluxError. Unrelated tests may raise it from a mock, and catch a base."""

_CONNECTING = ("AsyncFlux", "Connection", "Dump", "Flux")
"""The classes whose constructors already need an instance or a dump."""

_TUPLE_MEMBERS = ("_asdict", "_fields", "_make", "_replace")
"""The public attributes of named tuples, such as TraceJob."""

IN_TEST = ContextVar("IN_TEST", default=False)
"""Whether a test or a fixture is running, so that a skip does not affect the other tests of its module."""


def skip(*_arguments: object, **_keywords: object) -> NoReturn:
    """Skip the test, or the module that is being collected. Outside pytest, raise InstanceError."""
    __tracebackhide__ = True
    if pytest := sys.modules.get("pytest"):
        pytest.skip(REASON, allow_module_level=True)
    raise find("InstanceError")(REASON)


def _find_attribute(_owner: object, name: str) -> Unknown:
    # pytest, pickle and other tools look for private attributes in any object.
    if name.startswith("_") and name not in _TUPLE_MEMBERS:
        raise AttributeError(name)
    return Unknown()


class Unknown:
    """An attribute that we do not know. It can be stored and passed on, but any use of it skips."""

    __getattr__ = _find_attribute
    __call__ = __bool__ = __len__ = __iter__ = __getitem__ = __index__ = __float__ = skip
    __eq__ = __lt__ = __le__ = __gt__ = __ge__ = skip
    __add__ = __sub__ = __mul__ = __truediv__ = __floordiv__ = __mod__ = __divmod__ = __pow__ = skip
    __radd__ = __rsub__ = __rmul__ = __rtruediv__ = __rfloordiv__ = __rmod__ = __rdivmod__ = __rpow__ = skip
    __and__ = __or__ = __rand__ = __ror__ = __neg__ = __abs__ = __round__ = skip
    __hash__ = object.__hash__

    def __repr__(self) -> str:
        return "unknown"


class _ValueType(ABCMeta):
    __getattr__ = _find_attribute


class _Value(metaclass=_ValueType):
    """An object that only knows its arguments."""

    __getattr__ = _find_attribute
    __iter__ = __getitem__ = skip

    def __init__(self, *arguments: object, **keywords: object) -> None:
        __tracebackhide__ = True
        # A test that creates a day or a job of a trace expects the real behaviour, such as errors for bad arguments.
        if IN_TEST.get() and not isinstance(self, _Frozen):
            skip()
        vars(self).update(keywords, _arguments=arguments)

    def __class_getitem__(cls, item: Any) -> GenericAlias:  # noqa: ANN401 - any annotation
        return GenericAlias(cls, item)

    def __eq__(self, other: object) -> bool:
        if "_arguments" not in vars(self):
            # This is a user's subclass with a constructor of its own, such as a fake instance.
            return self is other
        return type(self) is type(other) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash(type(self))

    def __repr__(self) -> str:
        # This may become the id of a test, which must be the same in all workers of pytest-xdist.
        return f"{type(self).__name__}(...)"


@dataclass(frozen=True, init=False, repr=False, eq=False)
class _Frozen(_Value):
    """Settings and faults are frozen dataclasses, so users call ``dataclasses.replace()`` on them."""


class _Keywords(TypedDict, total=False):
    pass


def _bad_day(*faults: object, **settings: object) -> object:
    return find("BadDay")(faults=faults, **settings)


def _bad_days(**_keywords: object) -> object:
    from hypothesis import strategies

    return strategies.builds(skip)


_KNOWN = {
    "FluxError": errors.FluxError,
    "JobState": literals.JobState,
    "JobStatus": literals.JobStatus,
    "ProtocolError": errors.ProtocolError,
    "PytestFluxError": PytestFluxError,
    "bad_day": _bad_day,
    "bad_days": _bad_days,
}


@functools.cache
def find(name: str) -> Any:  # noqa: ANN401 - a class, a function or a type
    """Return the replacement for a public name."""
    if name in _KNOWN:
        return _KNOWN[name]
    if name in FAULTS:
        return _define_class(name, find("Fault"), __module__="pytest_flux.faults")
    if name.islower():
        return skip
    if name.endswith("Keywords"):
        return _define_class(name, _Keywords)
    if name in _ERRORS:
        return _define_class(name, *_ERRORS[name], PytestFluxError)
    if name in _CONNECTING:
        return _define_class(name, _Value, __init__=skip)
    return _define_class(name, _Frozen if name in ("Fault", "Settings") else _Value)


def _define_class(name: str, *bases: type, **members: object) -> type:
    # pickle finds a class by its module and name.
    return new_class(name, bases, exec_body=lambda body: body.update({"__module__": "pytest_flux", **members}))

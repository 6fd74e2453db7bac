"""Explain the use of ``pytest_flux.flux_instance()`` as a decorator or a context manager.

Its result cannot object by itself, because pytest recognizes a fixture by its exact type. So we record each call, and
compare it with what pytest later collects or reports.
"""

from __future__ import annotations

from traceback import walk_tb
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from types import CodeType, FrameType

_ADVICE = (
    "pytest_flux.flux_instance() is not a {}, or define a fixture at the top of the module with"
    " `two = pytest_flux.flux_instance(size=2)`"
)
_DECORATOR = _ADVICE.format("decorator: use @pytest.mark.flux(size=2) above `def test_it(flux_instance):`")
_CONTEXT_MANAGER = _ADVICE.format("context manager: use `with pytest_flux.start(size=2) as flux:`")

_calls: set[tuple[CodeType, int]] = set()
"""The code and line of each call."""
_by_argument: dict[str, list[object]] = {}
"""The fixtures whose first argument was a function or class, by its name."""


def note_definition(caller: FrameType, argument: object, fixture: object) -> None:
    """Record a call that has returned ``fixture``."""
    _calls.add((caller.f_code, caller.f_lineno))
    if hasattr(argument, "__name__"):
        _by_argument.setdefault(argument.__name__, []).append(fixture)


def check_collected(collector: pytest.Module | pytest.Class, name: str, value: object) -> None:
    """Fail the collection if a bare decorator has turned a test into a fixture, so that it would never run."""
    has_replaced_argument = any(value is fixture for fixture in _by_argument.get(name, ()))
    if has_replaced_argument and (collector.funcnamefilter(name) or collector.classnamefilter(name)):
        pytest.fail(f"flux: {collector.nodeid}::{name}: {_DECORATOR}", pytrace=False)


def explain(report: pytest.TestReport | pytest.CollectReport, call: pytest.CallInfo[None] | None) -> None:
    """Add the right form to a report, if pytest or Python has rejected a new fixture where it was created."""
    if call is None or call.excinfo is None:
        return
    error = call.excinfo.value
    places = [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__)]
    # Python 3.10 raises AttributeError for `with`. pytest names the function in declarations.py.
    if isinstance(error, (TypeError, AttributeError)) and places[-1] in _calls:
        report.sections.append(("flux: likely remedy", _CONTEXT_MANAGER))
    elif isinstance(error, pytest.fail.Exception) and str(error).startswith('Fixture "provide" called directly'):
        report.sections.append(("flux: likely remedy", _DECORATOR))

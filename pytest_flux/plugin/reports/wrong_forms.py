"""Explain the errors of pytest and Python that come from a wrong use of our fixtures.

The result of ``pytest_flux.flux_instance()`` cannot object to its use as a decorator or context manager, because
pytest recognizes a fixture by its exact type. So we record each call, and compare it with what pytest later collects
or reports.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from traceback import format_exception_only, walk_tb
from types import CodeType, FrameType

import pytest

from pytest_flux.environment import environ_changes
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.tracebacks import lacks_bindings
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.system.unpatched import os, subprocess

_ADVICE = (
    "pytest_flux.flux_instance() is not a {}, or define a fixture at the top of the module with"
    " `two = pytest_flux.flux_instance(size=2)`"
)
_DECORATOR = _ADVICE.format("decorator: use @pytest.mark.flux(size=2) above `def test_it(flux_instance):`")
_CONTEXT_MANAGER = _ADVICE.format("context manager: use `with pytest_flux.start(size=2) as flux:`")

# pytest has no exception class or hook for this error.
_MISMATCH = re.compile(
    r"ScopeMismatch: .* fixture (?:flux_instance|flux_instance_async|flux_executor) with a (\w+) scoped request"
)
_WIDE_FIXTURE = """flux: a {scope}-scoped fixture can start an instance of its own:

    @pytest.fixture(scope="{scope}")
    def cluster(flux_instance_factory):
        return flux_instance_factory(size=2)

Or give flux_instance that scope with --flux-scope={scope}."""

_NO_INSTANCE = re.compile(
    r"Unable to connect to Flux|^KeyError: 'FLUX_URI'$"
    r"|No such file or directory: 'flux'$|: flux: (command )?not found$",
    re.MULTILINE,
)
_AT_IMPORT = (
    "no instance runs while modules are imported: set flux_environ = session (--flux-environ=session) to start one "
    "first, or use Flux only in tests that request flux_instance"
)

_calls: set[tuple[CodeType, int]] = set()
"""The code and line of each call."""
_by_argument: dict[str, list[object]] = {}
"""The fixtures whose first argument was a function or class, by its name."""


def note_definition(caller: FrameType, argument: object, fixture: object) -> None:
    """Record a call that has returned ``fixture``."""
    _calls.add((caller.f_code, caller.f_lineno))
    if hasattr(argument, "__name__"):
        _by_argument.setdefault(argument.__name__, []).append(fixture)


def pytest_flux_collect_name(collector: pytest.Module | pytest.Class, name: str, value: object) -> None:
    """Fail the collection if a bare decorator has turned a test into a fixture, so that it would never run."""
    has_replaced_argument = any(value is fixture for fixture in _by_argument.get(name, ()))
    if has_replaced_argument and pytest_private.is_test_name(collector, name):
        pytest.fail(f"flux: {collector.nodeid}::{name}: {_DECORATOR}", pytrace=False)


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """Add the right form to the report of a test."""
    if phase.failed and phase.error is not None:
        for text in _right_forms(phase.error):
            evidence.add_section(Position.FINDINGS, "flux: likely remedy", text)


def explain_collection(report: pytest.CollectReport) -> None:
    """Add the right form to the failed report of a test module, or the way to use Flux there."""
    info = pytest_private.collection_error(report)
    if info is None:
        return
    if any(map(lacks_bindings, chain_of(info.value))):
        report.sections.append(("flux: import flux", _way_to_import_flux()))
    # An open block means that the module has had an instance.
    if not environ_changes.open_blocks() and _lacks_instance(info.value, report.capstderr):
        report.sections.append(("flux: likely remedy", _AT_IMPORT))
    report.sections += [("flux: likely remedy", text) for text in _right_forms(info.value)]


def _way_to_import_flux() -> str:
    from pytest_flux.environment import bindings_remedy, python_path

    way = "to import it at the top of a module, set flux_bindings = true, or pass --flux-bindings"
    if python_path.find_library(os.environ) is None or bindings_remedy.lacking_dependencies():
        return f"install the bindings with: {bindings_remedy.install_command()}\n{way}"
    return way


def _lacks_instance(error: BaseException, stderr: str) -> bool:
    """Whether an error comes from the lack of an instance. ``stderr`` is what pytest has captured."""
    texts: list[str] = []
    for each in chain_of(error):
        texts += format_exception_only(each)
        if isinstance(each, subprocess.CalledProcessError):
            output = each.stderr or each.stdout or stderr
            texts.append(output.decode(errors="replace") if isinstance(output, bytes) else str(output))
    return any(map(_NO_INSTANCE.search, texts))


def _right_forms(error: BaseException) -> Iterator[str]:
    places = [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__)]
    if isinstance(error, TypeError) and _calls.intersection(places[-1:]):
        yield _CONTEXT_MANAGER
    elif isinstance(error, pytest.fail.Exception):
        # pytest names the function in declarations.py.
        if str(error).startswith('Fixture "provide" called directly'):
            yield _DECORATOR
        if match := _MISMATCH.match(str(error)):
            yield _WIDE_FIXTURE.format(scope=match[1])

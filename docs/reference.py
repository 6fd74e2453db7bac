"""Writes reference.rst, api.rst and embedded.rst: run ``python docs/reference.py`` when a test says that one is old.

Signatures and docstrings are written into the page, so that it can be read in a clone, without a tool.
"""

from __future__ import annotations

import inspect
import re
import runpy
import signal
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest_flux
from pytest_flux import plugin
from pytest_flux.client.connection import Connection, Rpc
from pytest_flux.client.jobs import Jobs
from pytest_flux.faults import BadDay, Broken, Faults, NothingDue
from pytest_flux.injection import kinds
from pytest_flux.instance.brokers import BrokerHandle
from pytest_flux.instance.settings import SettingsKeywords
from pytest_flux.instance.submission import SubmitKeywords
from pytest_flux.plugin import hooks, options
from pytest_flux.postmortem.dump import Dump
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.simtime.clock import InstanceClock
from pytest_flux.traces.on_instance import Replay

DOCS = Path(__file__).parent
DIFFERENCES = DOCS.parent / "tests/parity/differences.py"
REFERENCE = """\
Reference
=========

Written by ``docs/reference.py`` from tables and docstrings. Classes and functions are in the `Python interface
<api.rst>`_.
"""
API = """\
Python interface
================

Written by ``docs/reference.py`` from signatures and docstrings. Names without a module are imported from
``pytest_flux``. Keywords of ``start``, ``mark`` and ``flux_instance`` are those of ``Settings``, which the `reference
<reference.rst>`_ explains. All of it is typed: mypy and pyright find a misspelt keyword.
"""
FUNCTIONS = (
    pytest_flux.start,
    pytest_flux.flux_instance,
    pytest_flux.mark,
    pytest_flux.open_dump,
    pytest_flux.replay,
    pytest_flux.bad_day,
    pytest_flux.bad_days,
)
CLASSES = (
    pytest_flux.FluxInstance,
    pytest_flux.FluxInstanceFactory,
    pytest_flux.Job,
    pytest_flux.JobResult,
    pytest_flux.JobOutput,
    pytest_flux.Events,
    pytest_flux.Kvs,
    BrokerHandle,
    InstanceClock,
    Faults,
    BadDay,
    pytest_flux.Flux,
    Connection,
    Rpc,
    Jobs,
    pytest_flux.AsyncFluxInstance,
    pytest_flux.AsyncJob,
    pytest_flux.AsyncFlux,
    Dump,
    Replay,
)
ERRORS = (
    pytest_flux.InstanceError,
    pytest_flux.SettingsError,
    pytest_flux.JobFailed,
    pytest_flux.JobTimeout,
    pytest_flux.JobLookupError,
    pytest_flux.ProgramFailed,
    pytest_flux.ProgramTimeout,
    pytest_flux.FluxError,
    ProtocolError,
    Broken,
    NothingDue,
)
EMBEDDED = """\
The embedded broker
===================

When Flux is not installed, tests run on this Python broker. It runs on one host and speaks flux-core's protocols, so
flux-core's tools, its Python bindings and MPI programs work with it. With flux-core 0.88's commands, it passes all
but {lost} of the {tests:,} tests in {files} files of flux-core's own suite.

This page lists the known differences by their effect on a test (the classification is model-labelled). Differences
in wording and statistics are only listed in ``tests/parity/differences.py``.

Lenient and undetected
----------------------

A test that relies on one of these can pass here and fail on a cluster, **without a report, even in pedantic mode**.

{undetected}
Lenient and reported
--------------------

The terminal summary names the tests that rely on these. Pedantic mode removes the differences,
and also exposes the races that embedded brokers hide by answering sooner.

{lenient}
Strict
------

A test that needs one of these fails here although it can pass on a cluster.

{strict}"""
_ALIAS = re.compile(r"As :attr:`\w+`\.")
"""The docstring of an earlier name, which pages leave out."""


def render() -> dict[str, str]:
    """The pages, by file."""
    return {"reference.rst": _reference(), "api.rst": _api(), "embedded.rst": _embedded()}


def _embedded() -> str:
    known = runpy.run_path(str(DIFFERENCES))
    differences = known["DIFFERENCES"].values()

    def table(kind: str) -> str:
        rows = [(each.here, each.there + _releases(each.since)) for each in differences if each.kind == kind]
        cells = (
            _item("   * - ", here) + _item("     - ", there) for here, there in [("Embedded", "flux-core"), *rows]
        )
        return ".. list-table::\n   :header-rows: 1\n\n" + "".join(cells)

    return EMBEDDED.format(
        files=known["FILES"],
        tests=known["TESTS"],
        lost=sum(len(each.lost_tests()) for each in differences),
        undetected=table("undetected"),
        lenient=table("lenient"),
        strict="".join(_item("* ", each.here) for each in differences if each.kind == "strict"),
    )


def _releases(since: str) -> str:
    return f" (Since {since}.)" if since else ""


def _item(bullet: str, text: str) -> str:
    """A list item. ``text`` marks code with single backticks."""
    marked = re.sub("`([^`]+)`", r"``\1``", text)
    indent = " " * len(bullet)
    return textwrap.fill(marked, 118, initial_indent=bullet, subsequent_indent=indent, break_on_hyphens=False) + "\n"


def _reference() -> str:
    return "\n".join([REFERENCE, *_fixtures(), *_settings(), *_hooks()])


def _api() -> str:
    return "\n".join([API, *_functions(), *_faults(), *_classes(), *_errors(), *_keywords()])


def _functions() -> Iterator[str]:
    yield _heading("Functions", "-")
    for function in FUNCTIONS:
        yield _entry(f"{_public_name(function)}{_signature(function)}", function)


def _faults() -> Iterator[str]:
    yield _heading("Faults", "-")
    yield f"From ``pytest_flux.faults``. {_text(kinds.Fault)}\n"
    for kind in vars(kinds).values():
        if isinstance(kind, type) and issubclass(kind, kinds.Fault) and kind.__name__.islower():
            yield _entry(f"{kind.__name__}{_signature(kind, typed=False)}", kind)


def _classes() -> Iterator[str]:
    for kind in CLASSES:
        yield _heading(_public_name(kind), "-")
        yield _text(kind) + "\n"
        # Completion shows the same names.
        offered = {*dir(object.__new__(kind)), "__call__"}
        for name, member in vars(kind).items():
            if name not in offered or _ALIAS.fullmatch(member.__doc__ or ""):
                continue
            if isinstance(member, property):
                kind_of_value = inspect.signature(member.fget or repr).return_annotation
                yield _entry(f"{name}: {kind_of_value}", member)
            elif inspect.isfunction(member) and (not name.startswith("_") or name == "__call__"):
                yield _entry(f"{name.replace('__call__', '')}{_signature(member)}", member)


def _errors() -> Iterator[str]:
    yield _heading("Errors", "-")
    for error in ERRORS:
        bases = ", ".join(base.__name__ for base in error.__bases__)
        yield _entry(f"{_public_name(error)}({bases})", error)


def _keywords() -> Iterator[str]:
    """The types of keywords, which signatures leave out."""
    for title, keywords in (("settings", SettingsKeywords), ("submit()", SubmitKeywords)):
        yield _heading(f"Types of the keywords of {title}", "-")
        # Their annotations are references to text.
        types = {name: getattr(kind, "__forward_arg__", kind) for name, kind in keywords.__annotations__.items()}
        yield "".join(f"* ``{name}: {kind}``\n" for name, kind in types.items())


def _public_name(thing: type | Callable[..., object]) -> str:
    """As users import it."""
    public = [name for name in pytest_flux.__all__ if getattr(pytest_flux, name) is thing]
    return public[0] if public else f"{thing.__module__}.{thing.__qualname__}"


def _heading(text: str, line: str) -> str:
    return f"{text}\n{line * len(text)}\n"


def _entry(signature: str, thing: object) -> str:
    return "\n".join([f"``{signature}``", textwrap.indent(_text(thing), "    "), ""])


def _text(thing: object) -> str:
    """A docstring without roles, which only a tool could resolve, and with code marked as in pages."""
    plain = re.sub(r":(?:meth|class|attr|mod|func):`~?(?:[\w.]+\.)?(\w+)`", r"``\1``", inspect.getdoc(thing) or "")
    return re.sub(r"(?<!`)`([^`<>]+)`(?![`_])", r"``\1``", plain)


class _Words:
    """Text that a signature shows without quotes."""

    def __init__(self, text: object) -> None:
        self._text = text

    def __repr__(self) -> str:
        return str(self._text)


def _signature(function: Callable[..., object], *, typed: bool = True) -> str:
    """As one would write it: without ``self``, and without the names of types for keywords."""
    signature = inspect.signature(function)
    parameters = [
        parameter.replace(
            annotation=_annotation(parameter.annotation) if typed else inspect.Parameter.empty,
            default=_default(parameter.default),
        )
        for parameter in signature.parameters.values()
        # What is annotated so is there to be refused with a hint.
        if parameter.name != "self" and parameter.annotation != "NoReturn"
    ]
    result = _annotation(signature.return_annotation) if typed else inspect.Signature.empty
    return str(signature.replace(parameters=parameters, return_annotation=result))


def _default(value: object) -> object:
    if isinstance(value, signal.Signals):
        return _Words(f"signal.{value.name}")
    return _Words("NODEID_ANY") if value == NODEID_ANY else value


def _annotation(text: object) -> object:
    return inspect.Parameter.empty if str(text).startswith("Unpack[") else _Words(text)


def _fixtures() -> Iterator[str]:
    yield _heading("Fixtures", "-")
    for name in plugin.__all__:
        fixture = getattr(plugin, name)
        yield _entry(name, getattr(fixture, "__wrapped__", fixture))


def _settings() -> Iterator[str]:
    yield _heading("Settings", "-")
    yield f"{_text(pytest_flux.Settings)}\n"
    yield _heading("Markers", "-")
    yield f"{_text(pytest_flux.mark)}\n"
    marker, text = options.FAULTS_MARKER.split(": ", 1)
    yield f"``pytest.mark.{marker}``\n    {text}\n"
    yield _heading("Options", "-")
    yield "On the command line as ``--flux-NAME``, in the ini file as ``flux_NAME``.\n"
    for setting in (*options.SHAPE, *options.RUN):
        option = f"--flux-{setting.name.replace('_', '-')}"
        default = f" (default: {setting.default})" if setting.default else ""
        yield f"``{option}={setting.metavar}``" if setting.metavar else f"``{option}``"
        yield f"    {setting.text}{default}\n"
    for name, (metavar, text) in options.PAIRS.items():
        yield f"``--flux-{name}={metavar}``\n    {text}; may be given again, in the ini file one a line\n"
    for name, text in options.COMMANDS.items():
        yield f"``--flux-{name.replace('_', '-')}``\n    {text}\n"
    yield f"``--flux-sweep[=all]``\n    {options.SWEEP}\n"


def _hooks() -> Iterator[str]:
    yield _heading("Hooks", "-")
    for name, hook in vars(hooks).items():
        if name.startswith("pytest_flux_"):
            yield _entry(f"{name}{_signature(hook, typed=False)}", hook)


if __name__ == "__main__":
    for name, text in render().items():
        (DOCS / name).write_text(text, encoding="utf-8")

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
from pytest_flux.faults import BadDay, Broken, Faults, NothingDue, kinds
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

If Flux is not installed, this broker in Python runs. It is for tests on one host. It speaks flux-core's protocols, so
flux-core's tools, its Python bindings and MPI programs work with it. Unsupported features fail with a clear error.

These differences from flux-core can change the result of a test:

{results}
Other differences
-----------------

flux-core 0.88 has {tests:,} tests in {files} files. With its own commands and embedded brokers, all but {lost} pass.
These tests, and ours, have found the differences below. ``docs/reference.py`` writes them from
``tests/parity/differences.py``, which also has those that only change the words or numbers of a message.
"""
RESULTS = (
    "losses are noticed at once",
    "shells have their logs at once",
    "no rc1 unless it is named",
    "hosts of --test-hosts are believed",
    "no plugins of shells and brokers",
)
"""The differences that change the result of tests which users write."""
_ALIAS = re.compile(r"As :attr:`\w+`\.")
"""The docstring of an earlier name, which pages leave out."""
MINOR = (
    "JSON is read by Python",
    "descriptors are numbered as they come",
    "fewer hops",
    "help is in our words",
    "long texts are whole",
    "no LD_LIBRARY_PATH",
    "no hooks for tests",
    "no shell plugins",
    "service errors have texts",
    "the heartbeat begins later",
    "what is missed first",
    "words of a few complaints",
)
"""The differences in words and numbers, which the page leaves out."""
GROUPS = {
    "Jobs": (
        "signals reach what a task has left",
        "nothing outlives an instance",
        "tasks end with their shell",
        "jobs may have bytes that are not UTF-8",
        "mock jobs can be killed",
        "jobspecs have version 1",
        "numbers are bounded",
        "exit code of a job shell that gives up",
        "the job shell cannot be replaced",
        "no debuggers",
        "no libpmi",
        "directories in /tmp have random names",
        "system.batch is not read",
        "submission plugins",
        "jobs are validated in the broker",
        "J is read after a restart only",
        "event logs come in few pieces",
    ),
    "Commands": (
        "an interrupted wait is no success",
        "a lost answer is an error",
        "the reader of the output has left",
        "input for a job that has ended",
        "output of exec is whole",
        "no rexec in job shells",
        "dates in plain English",
        "ssh is not needed for the own host",
        "files are read as people save them",
        "units of cron",
        "crontabs are read from files",
        "no values below values",
        "fsck beside the KVS",
        "mapped files are copied",
        "pstree counts",
        "filemap",
        "job cancel",
        "certificates and plugins",
        "recovery shows all jobs",
    ),
}
"""The other differences by topic. Those that are not listed are about brokers."""


def render() -> dict[str, str]:
    """The pages, by file."""
    return {"reference.rst": _reference(), "api.rst": _api(), "embedded.rst": _embedded()}


def _embedded() -> str:
    known = runpy.run_path(str(DIFFERENCES))
    differences = known["DIFFERENCES"]
    lost = sum(len(difference.lost_tests()) for difference in differences.values())
    results = "\n".join(_definition(name, differences[name].describe()) for name in RESULTS)
    head = EMBEDDED.format(files=known["FILES"], tests=known["TESTS"], lost=lost, results=results)
    return "\n".join(
        [
            head,
            *_groups({name: each.describe() for name, each in differences.items() if name not in (*RESULTS, *MINOR)}),
        ]
    )


def _groups(reasons: dict[str, str]) -> Iterator[str]:
    groups = {title: {name: reasons.pop(name) for name in names} for title, names in GROUPS.items()}
    for title, group in {**groups, "Brokers and services": reasons}.items():
        yield _heading(title, "~")
        yield from (_definition(name, reason) for name, reason in group.items())


def _definition(term: str, text: str) -> str:
    # Names and commands have one backtick there.
    marked = re.sub("`([^`]+)`", r"``\1``", text)
    return f"{term}\n{textwrap.indent(textwrap.fill(marked, 114, break_on_hyphens=False), '    ')}\n"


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

"""The public signatures, and the kinds of values that their parameters accept, according to their annotations."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import subprocess
from typing import NamedTuple

import pytest_flux
from pytest_flux import faults
from pytest_flux.client import jobspec
from pytest_flux.instance.programs.outcome import Outcome
from pytest_flux.instance.run_keywords import RunKeywords
from tests import surface

REQUIRED = inspect.Parameter.empty

_KINDS = {
    **dict.fromkeys(("Iterable", "Nodes"), "list tuple generator"),
    **dict.fromkeys(("Sequence", "Collection", "Varying"), "list tuple"),
    **dict.fromkeys(("Command", "Arguments"), "list tuple path"),
    **dict.fromkeys(("Path", "PathLike", "_Word"), "path"),
    **dict.fromkeys(("Mapping", "MutableMapping", "dict", "Payload", "Jobspec", "Event", "object"), "mapping"),
    "list": "list",
    "tuple": "tuple",
    "Timeout": "timeout",
}
_OTHERS = """
    Any AwaitedState Callable CodeType Condition Connection Delay Duration Fault FluxInstance HasJobspec IO
    InstanceLog JobId JobSelector Lifecycle Literal Message OverlayStatus Pattern Priority Rpc Scope Settings TextIO
    TreeObject HasFaults bool bytes datetime float int str timedelta tzinfo
"""
"""Types to which only the rule about defaults applies. A type that is in neither table is an error."""


class Parameter(NamedTuple):
    name: str
    kinds: set[str]
    default: object


class Signature(NamedTuple):
    name: str
    function: object
    parameters: list[Parameter]


def signatures():
    """Each public function, constructor and method that has parameters. Inherited methods are listed once."""
    found = {}
    for module, names in surface.MODULES.items():
        for name in names:
            thing = getattr(module, name)
            if thing in faults.KINDS:
                found[thing] = f"faults.{name}"
            elif inspect.isfunction(thing):
                found[thing] = name
    for kind in surface.classes():
        if kind.__name__ in surface.CONSTRUCTED:
            found[kind] = kind.__name__
        for name, member in inspect.getmembers(kind):
            function = getattr(member, "__func__", member)
            if not name.startswith("_") and _is_for_users(function):
                found.setdefault(function, f"{kind.__name__}.{name}")
    described = (Signature(name, function, list(_parameters(name, function))) for function, name in found.items())
    return [each for each in described if each.parameters]


def _is_for_users(function):
    is_ours = inspect.isfunction(function) and str(function.__module__).startswith("pytest_flux")
    return is_ours and not str(function.__doc__).startswith("Internal:")


def _parameters(name, function):
    for each in inspect.signature(function).parameters.values():
        if each.name in ("self", "cls") or each.annotation == "NoReturn":
            continue
        if each.kind is each.VAR_KEYWORD:
            yield from _keywords(name, each.annotation)
        elif name == "Settings":
            # The fields have the types of the normal forms.
            annotation = pytest_flux.SettingsKeywords.__annotations__[each.name]
            yield Parameter(each.name, _kinds(annotation), _SETTINGS[each.name])
        else:
            annotation = "Arguments" if (name, each.name) == ("FluxInstance.run", "argv") else each.annotation
            yield Parameter(each.name, _kinds(annotation), each.default)


def _defaults(function):
    return {name: each.default for name, each in inspect.signature(function).parameters.items()}


_SETTINGS = dataclasses.asdict(pytest_flux.Settings())
_OF_TEST = {"fresh": False, "stall_timeout": None, "findings": ()}
_DEFAULTS = {
    "SettingsKeywords": _SETTINGS,
    "FixtureKeywords": _SETTINGS,
    "MarkerKeywords": {**_SETTINGS, **_OF_TEST},
    "AllocationKeywords": dict.fromkeys(pytest_flux.AllocationKeywords.__annotations__),
    "SubmitKeywords": dict.fromkeys(pytest_flux.SubmitKeywords.__annotations__),
    "ProgramKeywords": {**Outcome()._asdict(), "ranks": {}, "reads_stdin": False},
}


def _keywords(name, annotation):
    """The parameters behind ``**keywords``."""
    if name == "Jobs.run":
        for function in jobspec.from_command, jobspec.with_attributes:
            for each in inspect.signature(function).parameters.values():
                if each.kind is each.KEYWORD_ONLY:
                    yield Parameter(each.name, _kinds(each.annotation), each.default)
        return
    if name == "FluxInstance.run":
        types = {**RunKeywords.__annotations__, "text": "bool", "input": "str | bytes"}
        defaults = {**_defaults(subprocess.Popen), **_defaults(subprocess.run), "text": True, "capture_output": True}
    else:
        table = annotation.removeprefix("Unpack[").removesuffix("]")
        types, defaults = getattr(pytest_flux, table).__annotations__, _DEFAULTS[table]
    for keyword, hint in types.items():
        yield Parameter(keyword, _kinds(hint), defaults[keyword])


def _kinds(annotation):
    text = getattr(annotation, "__forward_arg__", annotation)
    return _kinds_of_node(ast.parse(text, mode="eval").body)


def _kinds_of_node(node):
    match node:
        case ast.BinOp(left=left, right=right):
            return _kinds_of_node(left) | _kinds_of_node(right)
        case ast.Constant(value=value):
            return set() if value is None else _kinds(value)
        case ast.Subscript(value=ast.Name(id="Varying"), slice=inner):
            return _kinds("Varying") | _kinds_of_node(inner)
        case ast.Subscript(value=value):
            return _kinds_of_node(value)
    word = ast.unparse(node).rpartition(".")[2]
    assert word in _KINDS or word in _OTHERS.split(), f"add the type {word} to a table in {__name__}"
    return set(_KINDS.get(word, "").split())

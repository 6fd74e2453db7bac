"""Render ``api.rst`` and ``api/`` from the docstrings of the public names. ``reference.py`` writes the result.

The pages are plain reStructuredText, so that they can be read in a clone. Each name is a heading, which gives it an
anchor there and on the site, and ``conf.py`` links the classes in signatures. Signatures come from the source, so
they show defaults as they are written, and are the same on every version of Python. A docstring, or a paragraph of
one, that starts with "Internal:" is left out.
"""

from __future__ import annotations

import ast
import functools
import importlib
import inspect
import itertools
import re
import runpy
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from types import FunctionType
from typing import NamedTuple

CONTENTS = runpy.run_path(str(Path(__file__).with_name("api_contents.py")))
Entry = CONTENTS["Entry"]
_SIGNATURE_WIDTH = 80
"""The site shows this many columns without a scroll bar."""

type Function = ast.FunctionDef | ast.AsyncFunctionDef


class Member(NamedTuple):
    """A method or attribute. An attribute has no ``function``, but may have an ``annotation``."""

    text: str
    annotation: str = ""
    function: Function | None = None


def render() -> dict[str, str]:
    """The text of each page, by file."""
    pages = {f"api/{_slug(title)}.rst": _page(title, section) for title, section in CONTENTS["SECTIONS"].items()}
    overview = "".join(itertools.starmap(_overview, CONTENTS["SECTIONS"].items()))
    toctree = ".. toctree::\n   :hidden:\n\n" + "".join(f"   {page.removesuffix('.rst')}\n" for page in pages)
    return {"api.rst": "\n".join([CONTENTS["INTRODUCTION"], overview, toctree]), **pages}


def _slug(title: str) -> str:
    return "-".join(re.findall(r"[a-z0-9]+", title.lower()))


def _page(title: str, section: list[Entry | str]) -> str:
    parts = [_heading(title, "="), ".. docs/reference.py generates this page from docstrings.\n"]
    for each in section:
        parts.extend([each + "\n"] if isinstance(each, str) else _entry(each))
    return "\n".join(parts)


def _overview(title: str, section: list[Entry | str]) -> str:
    page = f"api/{_slug(title)}.rst"
    names = [each.name for each in section if not isinstance(each, str)]
    links = ",\n".join(f"    `{name} <{page}#pytest-flux-{_slug(name)}>`__" for name in names)
    return f"`{title} <{page}>`__\n{links}\n"


def _heading(text: str, line: str) -> str:
    return f"{text}\n{line * len(text)}\n"


def _resolve(entry: Entry) -> object:
    module, _, name = f"pytest_flux.{entry.name}".rpartition(".")
    return getattr(importlib.import_module(module), name)


def _entry(entry: Entry) -> Iterator[str]:
    thing = _resolve(entry)
    yield _heading(f"pytest_flux.{entry.name}", "-")
    if inspect.isclass(thing):
        if issubclass(thing, BaseException):
            yield f"A subclass of {' and '.join(f'``{base.__name__}``' for base in thing.__bases__)}.\n"
        elif entry.is_constructed:
            yield _literal(thing.__name__, _constructor(thing), "")
    elif inspect.isfunction(thing):
        function = _definition(inspect.unwrap(thing))
        yield _literal(entry.name, _parameters(function), _result(function))
    yield plain(entry.text or inspect.cleandoc(thing.__doc__)) + "\n"
    for name, member in _members(entry).items():
        yield _member(entry, name, member)


def _member(entry: Entry, name: str, member: Member) -> str:
    title = f"{entry.name}.{name}"
    if member.function is None:
        parts = [_heading(title, "~"), _block(f"{name}: {member.annotation}") if member.annotation else ""]
    else:
        if isinstance(member.function, ast.AsyncFunctionDef):
            name = f"async {name}"
        hidden = entry.hidden_parameters.split()
        parameters = [each for each in _parameters(member.function) if each.partition(":")[0] not in hidden]
        if parameters[-1:] == ["*"]:
            parameters.pop()
        parts = [_heading(f"{title}()", "~"), _literal(name, parameters, _result(member.function))]
    if member.text:
        parts.append(plain(member.text) + "\n")
    return "\n".join(filter(None, parts))


def _literal(name: str, parameters: list[str], result: str) -> str:
    """A signature as a literal block, with one parameter on each line if it is long."""
    signature = f"{name}({', '.join(parameters)}){result}"
    if len(signature) > _SIGNATURE_WIDTH:
        signature = f"{name}(\n{''.join(f'    {each},\n' for each in parameters)}){result}"
    return _block(signature)


def _block(signature: str) -> str:
    return f".. code-block:: text\n\n{textwrap.indent(signature, '    ')}\n"


def plain(docstring: str) -> str:
    """A docstring without roles, which only Sphinx could resolve, and with code marked as in pages."""
    text = "\n\n".join(part for part in docstring.split("\n\n") if not part.startswith("Internal:"))
    text = re.sub(r":(?:meth|func):`~?(?:pytest_flux\.)?([^`]+)`", r"``\1()``", text)
    text = re.sub(r":(?:class|attr|mod|exc|data):`~?(?:pytest_flux\.)?([^`]+)`", r"``\1``", text)
    return re.sub(r"(?<![`\w])`([^`<>]+)`(?![`_\w])", r"``\1``", text)


@functools.cache
def _module(name: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[name]))


def _definition(thing: type | FunctionType) -> ast.ClassDef | Function:
    """The statement that defines a class or a function. Of overloads, the last one is the implementation."""
    module = thing.__module__
    if inspect.isclass(thing) and module in ("pytest_flux", "pytest_flux.faults"):
        # Some classes name their public module (see _names.py), but their methods name the defining one.
        module = next(each.__module__ for each in vars(thing).values() if inspect.isfunction(each))
    return [node for node in _module(module).body if getattr(node, "name", None) == thing.__name__][-1]


def _classes(kind: type) -> Iterator[type]:
    """A class and those of its bases that belong to the package. A TypedDict has them only in ``__orig_bases__``."""
    if kind.__module__.startswith("pytest_flux"):
        yield kind
        for base in vars(kind).get("__orig_bases__", getattr(kind, "__bases__", ())):
            yield from _classes(getattr(base, "__origin__", base))


def _members(entry: Entry) -> dict[str, Member]:
    """The members that the page shows."""
    shown = {name: Member(text) for name, text in entry.attributes.items()}
    kind = _resolve(entry)
    if not inspect.isclass(kind) or entry.only == "":
        return shown
    for each in _classes(kind) if entry.inherits else [kind]:
        for name, member in _defined(each):
            is_public = name == "__call__" or not name.startswith("_")
            is_selected = name not in entry.omit.split() if entry.only is None else name in entry.only.split()
            is_described = member.text or (entry.shows_all_fields and member.function is None)
            if is_public and is_selected and is_described and not member.text.startswith("Internal:"):
                shown.setdefault(name, member)
    return shown


def _defined(kind: type) -> Iterator[tuple[str, Member]]:
    """The methods, properties and annotated fields in the body of a class, without overloads and setters."""
    body = _definition(kind).body
    for node, following in itertools.zip_longest(body, body[1:]):
        if isinstance(node, ast.AnnAssign):
            has_docstring = isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant)
            text = inspect.cleandoc(following.value.value) if has_docstring else ""
            yield ast.unparse(node.target), Member(text, _source(node.annotation))
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            decorators = {ast.unparse(each).rpartition(".")[2] for each in node.decorator_list}
            text = ast.get_docstring(node) or ""
            if decorators & {"property", "cached_property"}:
                yield node.name, Member(text, _source(node.returns))
            elif not decorators & {"overload", "setter"}:
                yield node.name, Member(text, function=node)


def _constructor(kind: type) -> list[str]:
    """The parameters of ``__init__``, or else the fields of a dataclass or a named tuple."""
    for each in _classes(kind):
        for name, member in _defined(each):
            if name == "__init__":
                return _parameters(member.function)
    annotations = {name: member.annotation for each in _classes(kind) for name, member in _defined(each)}
    parameters = []
    for each in inspect.signature(kind).parameters.values():
        if each.kind is each.KEYWORD_ONLY and "*" not in parameters:
            parameters.append("*")
        default = "" if each.default is each.empty else f" = {each.default!r}".replace("'", '"')
        parameters.append(f"{each.name}: {annotations[each.name]}{default}")
    return parameters


def _parameters(function: Function) -> list[str]:
    arguments = function.args
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    parameters = list(map(_parameter, positional, defaults, strict=True))
    if any(each.arg != "self" for each in arguments.posonlyargs):
        parameters.insert(len(arguments.posonlyargs), "/")
    # Some functions accept further arguments only to reject them with a helpful message.
    if arguments.vararg and _source(arguments.vararg.annotation) != "NoReturn":
        parameters.append(f"*{_parameter(arguments.vararg)}")
    elif arguments.kwonlyargs:
        parameters.append("*")
    parameters.extend(map(_parameter, arguments.kwonlyargs, arguments.kw_defaults, strict=True))
    if arguments.kwarg:
        parameters.append(f"**{_parameter(arguments.kwarg)}")
    return [each for each in parameters if each not in ("self", "cls")]


def _parameter(argument: ast.arg, default: ast.expr | None = None) -> str:
    text = argument.arg
    if argument.annotation:
        text += f": {_source(argument.annotation)}"
    if default:
        value = _source(default)
        text += f" = {'...' if value.startswith('_') else value}"
    return text


def _result(function: Function) -> str:
    return f" -> {_source(function.returns)}"


def _source(node: ast.expr) -> str:
    return ast.unparse(node).replace("'", '"')

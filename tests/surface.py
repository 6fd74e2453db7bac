"""The public names of the package, which ``tests/test_public_names.py`` compares with the manual."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from dis import opmap
from pathlib import Path

import pytest_flux
from pytest_flux import bindings, faults, plugin
from pytest_flux.findings.codes import CODES
from pytest_flux.launcher.flux_start import OPTIONS
from pytest_flux.plugin import hooks

CONSTRUCTED = ("AsyncFlux", "AsyncFluxInstance", "Dump", "Flux", "FluxInstance", "Kvs", "Settings")
"""Classes that users make objects of. Those of the others come from methods."""

MODULES = {module: module.__all__ for module in (pytest_flux, faults, bindings)}
"""The public modules, and their public names."""

DOCS = Path(__file__).parent.parent / "docs"

DICTS_OF_SETTINGS = (pytest_flux.SettingsKeywords, pytest_flux.MarkerKeywords, pytest_flux.FixtureKeywords)
"""Their keys are generated from the same table as the list of settings in the reference."""

WITH_ALIASES = (
    pytest_flux.AllocationKeywords,
    pytest_flux.AsyncJob,
    pytest_flux.DumpJob,
    pytest_flux.Job,
    pytest_flux.JobResult,
    pytest_flux.SubmitKeywords,
)
"""The classes to which the section "Aliases" of ``docs/jobs.rst`` applies."""

OTHERS_ARE_INTERNAL = "Attributes that are not described here are internal."

_STORES = {opmap["STORE_ATTR"]}


def classes() -> Iterator[type]:
    """The classes whose attributes are public. Only the injector calls the methods of a fault."""
    public = (getattr(pytest_flux, name) for name in pytest_flux.__all__)
    yield from (each for each in public if inspect.isclass(each) and each is not pytest_flux.Fault)


def interface() -> Iterator[tuple[str, str]]:
    """Yield the kind and name of each finding code, marker keyword, fixture, hook and option of `flux-start`."""
    yield from (("finding", code) for code in CODES)
    yield from (("pytest.mark.flux", name) for name in pytest_flux.MarkerKeywords.__annotations__)
    yield from (("fixture", name) for name in plugin.__all__)
    yield from (("hook", name) for name in vars(hooks) if name.startswith("pytest_flux_"))
    for option in OPTIONS:
        if option.hidden:
            continue
        if option.name:
            yield "flux-start", f"--{option.name}"
        if option.key:
            yield "flux-start", f"-{option.key}"


def api_pages() -> str:
    """The text of the API reference."""
    return "\n".join(page.read_text(encoding="utf-8") for page in sorted((DOCS / "api").glob("*.rst")))


def names_on_api_page() -> set[str]:
    """The objects that the API reference describes, such as ``start``, ``Job`` and ``Job.wait``."""
    pages = api_pages()
    return {*re.findall(r"(?m)^pytest_flux\.([\w.]+)\n-", pages), *re.findall(r"(?m)^([\w.]+)(?:\(\))?\n~", pages)}


def documented_names(shown: set[str]) -> set[str]:
    """The attributes of public classes that the manual describes, given the names on the API page."""
    aliases = (DOCS / "jobs.rst").read_text(encoding="utf-8").partition("\nAliases\n")[2]

    def is_documented(kind: type, name: str) -> bool:
        if kind in DICTS_OF_SETTINGS or name in getattr(kind, "_fields", ()):
            return True
        if kind in WITH_ALIASES and re.search(rf"``{name}(\(\))?``", aliases):
            return True
        # A class may describe its attributes in its own docstring.
        bases = [base for base in kind.__mro__ if base.__name__ in shown]
        return any(f"{base.__name__}.{name}" in shown or f"`{name}`" in str(base.__doc__) for base in bases)

    return {f"{kind.__name__}.{name}" for kind in classes() for name in attributes(kind) if is_documented(kind, name)}


def is_marked_internal(kind: type, name: str) -> bool:
    """Whether the docstring of an attribute, or that of its class, says that it is internal."""
    if any(OTHERS_ARE_INTERNAL in str(base.__doc__) for base in kind.__mro__):
        return True
    return str(getattr(kind, name, None).__doc__).startswith("Internal:")


def of_package() -> set[str]:
    """The names in the public modules."""
    return {f"{module.__name__}.{name}" for module, names in MODULES.items() for name in names}


def attributes(kind: type) -> set[str]:
    """The attributes of a class and of its objects whose names do not start with an underscore."""
    bases = [base for base in kind.__mro__ if base.__module__.startswith("pytest_flux")]
    return {name for base in bases for name in (*_assigned(base), *vars(base)) if not name.startswith("_")}


def _assigned(kind: type) -> Iterator[str]:
    """The attributes that objects get in methods, and those that a dataclass or a named tuple declares."""
    yield from getattr(kind, "__annotations__", {})
    yield from getattr(kind, "_fields", ())
    for method in filter(inspect.isfunction, vars(kind).values()):
        if "self" in method.__code__.co_varnames and _STORES & {*method.__code__.co_code[::2]}:
            source = textwrap.dedent(inspect.getsource(method))
            for node in ast.walk(ast.parse(source)):
                match node:
                    case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                        yield name

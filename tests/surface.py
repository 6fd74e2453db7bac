"""The names that users of the package may rely on, one a line, as a program would write them.

``python -m tests.surface`` adds this release's documented names to ``tests/releases/names.txt``. The internal names
in that file are those of earlier releases, and no new ones join them. ``tests/test_earlier_names.py`` checks that all
recorded names keep working, and ``tests/test_public_names.py`` compares them with the manual.
"""

from __future__ import annotations

import ast
import inspect
import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterable, Iterator
from dis import opmap
from pathlib import Path
from types import FunctionType
from typing import Any

from packaging.version import Version

import pytest_flux
from pytest_flux import bindings, faults, plugin
from pytest_flux.findings.codes import CODES, RETIRED

CONSTRUCTED = ("AsyncFlux", "AsyncFluxInstance", "Dump", "Flux", "FluxInstance", "Kvs", "Settings")
"""Classes that users make objects of. Those of the others come from methods."""

MODULES = {
    pytest_flux: pytest_flux.__all__,
    faults: faults.__all__,
    # A list in __all__ would take the other names away from programs that use `import *`.
    bindings: ["NewerFluxPythonWarning", "check", "directory", "enable"],
}
"""The public modules, and their public names."""

RECORD = Path(__file__).parent / "releases" / "names.txt"
"""Each name and signature that was ever released, below a line ``# VERSION`` for the first release that had it."""

DOCS = Path(__file__).parent.parent / "docs"

DICTS_OF_SETTINGS = (pytest_flux.SettingsKeywords, pytest_flux.MarkerKeywords, pytest_flux.FixtureKeywords)
"""Their keys are generated from the same table as the list of settings in the reference."""

LIST_OBJECTS = """
import sys
from sphinx.application import Sphinx

settings = {"extensions": ["sphinx.ext.autodoc"], "root_doc": "api", "include_patterns": ["api.rst"]}
app = Sphinx(sys.argv[1], None, sys.argv[2], sys.argv[2], "dummy", settings, status=None)
app.build()
print(*(name.removeprefix("pytest_flux.") for name in app.env.domains["py"].objects))
"""

_STORES = {opmap["STORE_ATTR"]}


def released_names(before: str | None = None) -> list[str]:
    """The lines of the record, or only those that are older than a release."""
    lines = RECORD.read_text(encoding="utf-8").splitlines()
    end = lines.index(f"# {before}") if before else None
    return [line for line in lines[:end] if not line.startswith("#")]


def classes() -> Iterator[type]:
    """The classes whose attributes are public. Only the injector calls the methods of a fault."""
    public = (getattr(pytest_flux, name) for name in pytest_flux.__all__)
    yield from (each for each in public if inspect.isclass(each) and each is not pytest_flux.Fault)


def surface() -> Iterator[str]:
    """Functions, classes, their attributes, keywords, options, ini settings, fixtures, hooks and finding codes."""
    yield from of_package()
    yield from (f"finding {code}" for code in [*CODES, *RETIRED])
    yield from of_classes(classes())
    from pytest_flux.instance.settings import MarkerKeywords
    from pytest_flux.instance.submission import SubmitKeywords
    from pytest_flux.launcher.flux_start import OPTIONS
    from pytest_flux.plugin import hooks

    yield from (f"pytest.mark.flux {name}=" for name in MarkerKeywords.__annotations__)
    yield from (f"submit {name}=" for name in SubmitKeywords.__annotations__)
    yield from of_plugin(plugin, hooks, OPTIONS)


def documented_surface(shown: set[str]) -> list[str]:
    """The lines of :func:`surface` that a release may add to the record, given the names on the API page."""
    internal = undocumented(shown)
    return [line for line in surface() if line.partition("(")[0] not in internal]


def names_on_api_page() -> set[str]:
    """The objects that Sphinx finds in ``docs/api.rst``."""
    with tempfile.TemporaryDirectory() as directory:
        return set(subprocess.check_output([sys.executable, "-c", LIST_OBJECTS, DOCS, directory], text=True).split())


def undocumented(shown: set[str]) -> set[str]:
    """The attributes of public classes that the API page leaves out, given the names on that page."""

    def is_documented(kind: type, name: str) -> bool:
        # A class may describe its attributes in its own docstring.
        bases = [base for base in kind.__mro__ if base.__name__ in shown]
        return any(f"{base.__name__}.{name}" in shown or f"``{name}``" in str(base.__doc__) for base in bases)

    return {
        name
        for kind in classes()
        if kind not in DICTS_OF_SETTINGS
        for name in names_in(of_classes([kind])) - shown
        if not is_documented(kind, name.partition(".")[2])
    }


def names_in(lines: Iterable[str]) -> set[str]:
    """The lines without their signatures."""
    return {line.partition("(")[0] for line in lines}


def of_package() -> Iterator[str]:
    """The names in the public modules."""
    for module, names in MODULES.items():
        for name in names:
            thing = getattr(module, name)
            is_called = inspect.isfunction(thing) or thing in faults.KINDS
            yield f"{module.__name__}.{name}{_signature(thing) if is_called else ''}"


def of_classes(kinds: Iterable[type]) -> Iterator[str]:
    """Classes with their attributes."""
    for kind in kinds:
        if kind.__name__ in CONSTRUCTED:
            yield f"{kind.__name__}{_signature(kind)}"
        members: dict[str, Any] = {}
        for base in reversed([base for base in kind.__mro__ if base.__module__.startswith("pytest_flux")]):
            members.update(dict.fromkeys(_assigned(base)))
            members.update(vars(base))
        for name, member in members.items():
            if not name.startswith("_"):
                function = member.__func__ if isinstance(member, (classmethod, staticmethod)) else member
                yield f"{kind.__name__}.{name}{_signature(function) if isinstance(function, FunctionType) else ''}"


def of_plugin(fixtures: object, hooks: object, options: Iterable[Any]) -> Iterator[str]:
    """Fixtures, hooks, and the options of `flux-start`."""
    yield from (f"fixture {name}" for name in vars(fixtures) if name.startswith("flux_"))
    for name, hook in vars(hooks).items():
        if name.startswith("pytest_flux_"):
            yield f"hook {name}{_signature(hook)}"
    for option in options:
        if option.name:
            yield f"flux-start --{option.name}"
        if option.key:
            yield f"flux-start -{option.key}"


def of_help(text: str) -> Iterator[str]:
    """The options and ini settings in the output of ``pytest --help``."""
    yield from (f"pytest {option}" for option in re.findall(r"^ +(--flux-[\w-]+)", text, re.MULTILINE))
    yield from (f"ini {name}" for name in re.findall(r"^ +(flux_\w+) \(", text, re.MULTILINE))


def _signature(function: Any) -> str:
    """The parameters, and whether they have defaults."""
    signature = inspect.signature(function)
    parameters = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else ...)
        for each in signature.parameters.values()
        if each.name not in ("self", "cls")
    ]
    plain = signature.replace(parameters=parameters, return_annotation=signature.empty)
    return str(plain).replace("Ellipsis", "...")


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


if __name__ == "__main__":
    said = subprocess.run([sys.executable, "-m", "pytest", "--help"], capture_output=True, text=True, check=True)
    # A second run for the same version replaces the lines of the first.
    heading = f"# {Version(pytest_flux.__version__).base_version}\n"
    earlier = RECORD.read_text(encoding="utf-8").partition(heading)[0]
    added = sorted({*documented_surface(names_on_api_page()), *of_help(said.stdout)} - set(earlier.splitlines()))
    RECORD.write_text(earlier + heading + "".join(f"{line}\n" for line in added), encoding="utf-8")

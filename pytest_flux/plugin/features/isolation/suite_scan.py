"""Find out whether a suite uses pytest-flux, without running any of its code.

The result must not depend on which of the suite's tests are selected. So besides pytest's arguments, we read the
top-level directory that contains each, and all that a plain ``pytest`` would collect. Without an ini file, the root
may be a home directory, so of that we read only its own files and the directories whose names start with "test".
"""

from __future__ import annotations

import ast
import re
import warnings
from collections.abc import Iterable, Iterator
from contextlib import suppress
from difflib import get_close_matches
from glob import escape, glob
from pathlib import Path  # noqa: TID251 - runs before any test

import pytest

from pytest_flux.instance.setting_table.table import KEYWORDS, OPTIONS
from pytest_flux.plugin import hooks
from pytest_flux.plugin.session import pytest_private
from pytest_flux.system.unpatched import os

_FIXTURES = frozenset({"flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory"})
_HOOKS = frozenset(name for name in vars(hooks) if name.startswith("pytest_"))
_KEYS = frozenset(setting.key for setting in OPTIONS.values())
_WORTH_PARSING = re.compile(rb"pytest_flux|flux.?in[st]|flux_executor|mark\.flux|option\.flux_")
_SIGNS_OF_ENVIRONMENT = ("pyvenv.cfg", "conda-meta")


def finds_use(config: pytest.Config) -> bool:
    """Whether a file of the suite imports us, calls our markers, or requests our fixtures."""
    if any(re.match(r"pytest[-_]flux(?![-\w])", name) for name in config.getini("required_plugins")):
        return True
    requested, defined = set(config.getini("usefixtures")), set()
    for path in _files(config):
        for node in _nodes(path):
            if _is_use(node):
                return True
            requested.update(_requested_by(node))
            defined.update(_defined_by(node))
    # A suite may have a fixture of its own with the name of one of ours.
    missing = [name for name in requested - defined if name.startswith("flux")]
    # A misspelled name fails its test, but the other fixtures still run.
    return not _FIXTURES.isdisjoint(missing) or bool(get_close_matches("flux_instance", missing, cutoff=0.9))


# -- the files


def _files(config: pytest.Config) -> Iterator[Path]:
    root = config.rootpath
    arguments = [word.partition("::")[0] for word in pytest_private.early_paths(config)]
    places = [Path(os.path.abspath(config.invocation_params.dir / word)) for word in arguments]
    places = [place for place in places if os.path.exists(place)]
    of_ini = [place for pattern in config.getini("testpaths") for place in _matches(root, pattern)]
    if config.inipath is not None and not of_ini:
        of_ini = [root]
    if not places and not (of_ini and config.invocation_params.dir == root):
        places = [config.invocation_params.dir]
    tops = [root / place.relative_to(root).parts[0] for place in places if root in place.parents]
    seen: set[Path] = set()
    for place in [*places, *of_ini, *tops, *root.glob("test*/")]:
        yield from _below(place, config.getini("norecursedirs"), seen)
    yield from (path for path in root.glob("*.py") if path not in seen)


def _matches(root: Path, pattern: str) -> list[Path]:
    return [Path(name) for name in glob(os.path.join(escape(str(root)), pattern), recursive=True)]


def _below(place: Path, excluded: list[str], seen: set[Path]) -> Iterator[Path]:
    """The Python files at and below a path, except in the directories that pytest skips, and those already seen."""
    if place in seen:
        return
    seen.add(place)
    if place.suffix == ".py":
        yield place
    for directory, subdirectories, names in os.walk(place):
        paths = [Path(directory, name) for name in names if name.endswith(".py")]
        yield from (path for path in paths if path not in seen)
        seen.update(paths, [Path(directory)])
        inner = (Path(directory, name) for name in subdirectories)
        subdirectories[:] = [path.name for path in inner if path not in seen and not _is_skipped(path, excluded)]


def _is_skipped(directory: Path, excluded: list[str]) -> bool:
    if any(map(directory.match, ["__pycache__", *excluded])):
        return True
    return any(os.path.exists(directory / name) for name in _SIGNS_OF_ENVIRONMENT)


def _nodes(path: Path) -> Iterator[ast.AST]:
    """The syntax of a file that mentions one of our names. It is for pytest to report a broken file."""
    with suppress(OSError, SyntaxError, ValueError, RecursionError), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        # Reading a named pipe would block.
        if path.is_file() and _WORTH_PARSING.search(source := path.read_bytes()):
            return ast.walk(ast.parse(source))
    return iter(())


# -- the signs in a file


def _is_use(node: ast.AST) -> bool:
    """Whether a piece of syntax can only refer to us."""
    match node:
        case ast.Import(names=aliases):
            return any(_is_our_module(alias.name) for alias in aliases)
        case ast.ImportFrom(module=str(module), level=0):
            return _is_our_module(module)
        case ast.Assign(targets=[ast.Name(id="pytest_plugins")], value=value):
            return any(map(_is_our_module, _strings(ast.walk(value))))
        case ast.Attribute(value=ast.Attribute(attr="option"), attr=name):
            return name in _KEYS
        case ast.FunctionDef(name=name) if name in _HOOKS:
            return True
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            # This fixture extends ours.
            return node.name in _FIXTURES.intersection(_requested_by(node))
        case ast.Call(func=function, args=arguments) if _name_of(function) in ("importorskip", "import_module"):
            return any(map(_is_our_module, _strings(arguments)))
        case ast.Call(func=ast.Attribute(value=owner)) if _name_of(owner) == "mark":
            return _is_our_marker(node)
    return False


def _is_our_module(name: str) -> bool:
    return name.partition(".")[0] == "pytest_flux"


def _is_our_marker(call: ast.Call) -> bool:
    """Many suites have a marker ``flux`` of their own, but that does not take our settings."""
    if _name_of(call.func) != "flux":
        return _name_of(call.func) == "flux_faults"
    has_size = bool(call.args) and not _strings(call.args)
    return has_size or any(keyword.arg is None or keyword.arg in KEYWORDS for keyword in call.keywords)


def _requested_by(node: ast.AST) -> list[str]:
    """The fixtures that a test, a fixture or a call requests."""
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
        if node.name.startswith("test") or _defined_by(node):
            return [argument.arg for argument in (*node.args.args, *node.args.kwonlyargs)]
    elif isinstance(node, ast.Call) and _name_of(node.func) in ("usefixtures", "getfixturevalue"):
        return _strings(node.args)
    return []


def _defined_by(node: ast.AST) -> list[str]:
    """The name of the fixture that a function defines, if it is one."""
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
        for decorator in node.decorator_list:
            if isinstance(decorator, ast.Call) and _name_of(decorator.func) == "fixture":
                return _strings([each.value for each in decorator.keywords if each.arg == "name"]) or [node.name]
            if _name_of(decorator) == "fixture":
                return [node.name]
    return []


def _name_of(node: ast.AST) -> str:
    """The last part of a dotted name."""
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def _strings(nodes: Iterable[ast.AST]) -> list[str]:
    return [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]

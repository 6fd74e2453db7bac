"""Find out whether a suite uses pytest-flux, from the text of its files, without running any of its code."""

from __future__ import annotations

import ast
import re
import warnings
from collections.abc import Iterable
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path  # noqa: TID251 - runs before any test

import pytest

from pytest_flux.instance.setting_table.table import KEYWORDS, OPTIONS
from pytest_flux.plugin import hooks
from pytest_flux.plugin.features.isolation.suite_files import files_of_suite

_FIXTURES = frozenset({"flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory"})
_HOOKS = frozenset(name for name in vars(hooks) if name.startswith("pytest_"))
_KEYS = frozenset(setting.key for setting in OPTIONS.values())
_WORTH_PARSING = re.compile(rb"pytest_flux|flux.?in[st]|flux_executor|mark\.flux|option\.flux_|addoption")
_OUR_NAMES = re.compile(rb"pytest_flux|flux_instance|flux_executor|mark\.flux|option\.flux_")


def finds_use(config: pytest.Config, args: list[str]) -> bool:
    """Whether a file of the suite imports us, calls our markers, or requests our fixtures."""
    if any(re.match(r"pytest[-_]flux(?![-\w])", name) for name in config.getini("required_plugins")):
        return True
    requested, defined = set(config.getini("usefixtures")), set()
    options_with_value: set[str] = set()
    for path in files_of_suite(config, args, options_with_value):
        source = _read(path)
        if not _WORTH_PARSING.search(source):
            continue
        tree = _parse(source)
        # A typo in the only file that uses us must not expose the user's jobs to the rest of the suite.
        if tree is None and _OUR_NAMES.search(source):
            return True
        if tree is None:
            continue
        for node in ast.walk(tree):
            if _is_use(node):
                return True
            requested.update(_requested_by(node))
            defined.update(_defined_by(node))
            options_with_value.update(_options_with_value(node))
    # A suite may have a fixture of its own with the name of one of ours.
    missing = [name for name in requested - defined if name.startswith("flux")]
    # A misspelled name fails its test, but the other fixtures still run.
    return not _FIXTURES.isdisjoint(missing) or bool(get_close_matches("flux_instance", missing, cutoff=0.9))


def _read(path: Path) -> bytes:
    with suppress(OSError):
        return path.read_bytes()
    return b""


def _parse(source: bytes) -> ast.AST | None:
    """It is for pytest to report a broken file."""
    with suppress(SyntaxError, ValueError, RecursionError, MemoryError), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return ast.parse(source)
    return None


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


def _options_with_value(node: ast.AST) -> list[str]:
    """The names of the option that a call of ``addoption`` adds, if that certainly takes a value."""
    if not isinstance(node, ast.Call) or _name_of(node.func) != "addoption":
        return []
    keywords = {each.arg: each.value for each in node.keywords}
    actions = _strings([keywords.get("action", ast.Constant("store"))])
    # The key None stands for `**keywords`.
    return _strings(node.args) if None not in keywords and actions in (["store"], ["append"], ["extend"]) else []


def _name_of(node: ast.AST) -> str:
    """The last part of a dotted name."""
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def _strings(nodes: Iterable[ast.AST]) -> list[str]:
    return [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]

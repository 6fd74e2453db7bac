"""Shared helpers live in modules without tests, so that editing one test module cannot break another."""

import ast
import re
from pathlib import Path

import pytest

from tests.plugin.examples import write_snippets

ROOT = Path(__file__).parents[1]
FOLDERS = ("benchmarks", "docs", "pytest_flux", "tests")
# Parsing every file would take seconds. This also matches imports that are continued on further lines.
MAY_IMPORT_TESTS = re.compile(r"(?:from|import) (?:.*|\([^)]*|.* import \([^)]*)\btest_|tests\.[\w.]*\btest_")
IMPORT_IN_STRING = re.compile(r"\bfrom (tests[\w.]*) import (\w+)|(?:\bimport |\A)(tests\.[\w.]+)")


def imported_names(node, package):
    """The dotted names that a node imports. A string may be a program, or an entry of ``pytest_plugins``."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        parents = package[: len(package) + 1 - node.level] if node.level else ()
        return [".".join(filter(None, [*parents, node.module, alias.name])) for alias in node.names]
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return [".".join(filter(None, parts)) for parts in IMPORT_IN_STRING.findall(node.value)]
    return []


def test_no_module_imports_a_test_module():
    paths = [*ROOT.glob("*.py"), *(path for folder in FOLDERS for path in (ROOT / folder).rglob("*.py"))]
    assert Path(__file__) in paths
    problems = []
    for path in sorted(paths):
        source, relative = path.read_text(encoding="utf-8"), path.relative_to(ROOT)
        if not MAY_IMPORT_TESTS.search(source):
            continue
        for node in ast.walk(ast.parse(source)):
            for name in imported_names(node, relative.parent.parts):
                module = re.match(r"tests\.(\w+\.)*?test_\w+", name)
                # A program that a test starts may import that test's own module.
                if module and module[0] != ".".join(relative.with_suffix("").parts):
                    problems.append(f"{relative}:{node.lineno}: imports {name}")
    if problems:
        fix = "Do not import from a test module. Move the helper to a module whose name does not start with test_."
        pytest.fail("\n".join([*problems, fix]), pytrace=False)


def test_assertions_in_helper_modules_are_rewritten(tmp_path, pytestconfig):
    if pytestconfig.getoption("assertmode") == "plain":
        pytest.skip("--assert=plain turns off assertion rewriting")
    page = tmp_path / "page.rst"
    page.write_text(".. code-block:: python\n\n    unnamed = True\n")
    with pytest.raises(AssertionError, match="assert None is not None"):
        write_snippets(page, tmp_path)

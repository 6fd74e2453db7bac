"""The manual and the record of public names (``tests/surface.py``) agree, apart from ``older_names.txt``."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.surface import MODULES, classes, of_classes, of_help, of_package, surface

TESTS = Path(__file__).parent
DOCS = TESTS.parent / "docs"

PAGES = {
    "finding": "findings.rst",
    "flux-start": "flux-start.rst",
    **dict.fromkeys(("fixture", "hook", "pytest", "pytest.mark.flux"), "reference.rst"),
}
"""The page for each kind of line in the record. Ini keys follow from options, and keywords from SubmitKeywords."""

OLDER_OPTIONS = {"flux-start --killer-timeout"}

LIST_OBJECTS = """
import sys
from sphinx.application import Sphinx

settings = {"extensions": ["sphinx.ext.autodoc"], "root_doc": "api", "include_patterns": ["api.rst"]}
app = Sphinx(sys.argv[1], None, sys.argv[2], sys.argv[2], "dummy", settings, status=None)
app.build()
print(*(name.removeprefix("pytest_flux.") for name in app.env.domains["py"].objects))
"""


def read(path):
    return path.read_text(encoding="utf-8")


def names_in(lines):
    return {line.partition("(")[0] for line in lines}


def older_names():
    rows = re.findall(r"(?m)^(\w+): (.*)", read(TESTS / "older_names.txt"))
    return {f"{owner}.{name}" for owner, names in rows for name in names.split()}


def test_the_api_page_has_the_names_of_the_public_modules():
    page = read(DOCS / "api.rst")
    listed = set(re.findall(r"(?m)^\.\. (?:autoclass|autoexception|autofunction|data):: ([\w.]+)", page))
    for module in MODULES:
        if f".. automodule:: {module.__name__}\n" in page:
            listed |= {f"{module.__name__}.{name}" for name in module.__all__}
    assert listed == names_in(of_package())


def test_guides_and_examples_use_only_public_names():
    # The steps for upgrading also name what users should stop using.
    pages = [page for page in DOCS.glob("*.rst") if not page.name.startswith("upgrading")]
    text = "\n".join(map(read, [*pages, DOCS.parent / "README.rst", *DOCS.parent.glob("examples/*/*.py")]))
    modules = sorted((module.__name__ for module in MODULES), reverse=True)
    used = set(re.findall(rf"\b(?:{'|'.join(map(re.escape, modules))})\.[A-Za-z]\w*", text))
    for module, names in re.findall(r"from (pytest_flux[\w.]*) import (\w+(?:, \w+)*)", text):
        used |= {f"{module}.{name}" for name in names.split(", ")}
    assert used - names_in(of_package()) - set(modules) == set()


@pytest.mark.slow
def test_options_fixtures_hooks_and_codes_are_on_their_pages(run_pytest):
    words = {kind: set(re.findall(r"[\w-]+", read(DOCS / page))) for kind, page in PAGES.items()}
    lines = names_in([*surface(), *of_help(str(run_pytest("--help").stdout))])
    entries = (line.removesuffix("=").partition(" ") for line in sorted(lines - OLDER_OPTIONS))
    assert [f"{kind} {name}" for kind, _, name in entries if kind in words and name not in words[kind]] == []


@pytest.mark.slow
def test_each_attribute_is_on_the_api_page_or_is_an_older_name(tmp_path):
    pytest.importorskip("sphinx")
    shown = set(subprocess.check_output([sys.executable, "-c", LIST_OBJECTS, DOCS, tmp_path], text=True).split())

    def is_documented(kind, name):
        # A class may describe its attributes in its own docstring.
        bases = [base for base in kind.__mro__ if base.__name__ in shown]
        return any(f"{base.__name__}.{name}" in shown or f"``{name}``" in base.__doc__ for base in bases)

    undocumented = {
        name
        for kind in classes()
        for name in names_in(of_classes([kind])) - shown
        if not is_documented(kind, name.partition(".")[2])
    }
    assert undocumented - older_names() == set(), "document these, or start their names with an underscore"


def test_the_older_names_are_not_new():
    assert older_names() - names_in(read(TESTS / "releases" / "0.5.0.txt").splitlines()) == set()

"""The manual and the record of public names (``tests/surface.py``) agree, apart from ``older_names.txt``."""

import inspect
import re
from pathlib import Path
from typing import Protocol

import pytest

import pytest_flux
from pytest_flux import faults, plugin
from pytest_flux.plugin import hooks
from tests.signatures import classes_of_function, classes_of_member
from tests.surface import (
    DOCS,
    MODULES,
    classes,
    documented_surface,
    names_in,
    names_on_api_page,
    of_classes,
    of_help,
    of_package,
    released_names,
    surface,
    undocumented,
)

TESTS = Path(__file__).parent

PAGES = {
    "finding": "findings.rst",
    "flux-start": "flux-start.rst",
    **dict.fromkeys(("fixture", "hook", "pytest", "pytest.mark.flux"), "reference.rst"),
}
"""The page for each kind of line in the record. Ini keys follow from options, and keywords from SubmitKeywords."""

OLDER_OPTIONS = {"flux-start --killer-timeout"}


def read(path):
    return path.read_text(encoding="utf-8")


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
    pages = [*DOCS.glob("*.rst"), DOCS.parent / "README.rst", *DOCS.parent.glob("examples/*/*.py")]
    text = "\n".join(map(read, pages))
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


@pytest.fixture(scope="module")
def shown():
    pytest.importorskip("sphinx")
    return names_on_api_page()


@pytest.mark.slow
def test_each_attribute_is_on_the_api_page_or_is_an_older_name(shown):
    assert undocumented(shown) - older_names() == set(), "document these, or start their names with an underscore"


@pytest.mark.slow
def test_a_release_records_no_internal_name(shown, monkeypatch):
    """The recorded public API omits undocumented attributes, and new parameters of undocumented methods."""
    for name in ("helper", "close", "add"):
        monkeypatch.setattr(pytest_flux.Faults, name, lambda self, novelty: None, raising=False)
    assert {line for line in documented_surface(shown) if "novelty" in line} == {"Faults.add(novelty)"}


def classes_in_signatures():
    """Yield the name of each documented function or attribute, with the classes that its annotations name."""
    public = [getattr(module, name) for module, names in MODULES.items() for name in names]
    fixtures = [inspect.unwrap(getattr(plugin, name)) for name in plugin.__all__]
    specs = [hook for name, hook in vars(hooks).items() if name.startswith("pytest_flux_")]
    for function in filter(inspect.isfunction, [*public, *fixtures, *specs]):
        yield function.__name__, classes_of_function(function)
    # The manual hides the constructor of a class by giving it parentheses.
    constructed = re.findall(r"(?m)^\.\. auto(?:class|exception):: pytest_flux\.(\w+)$", read(DOCS / "api.rst"))
    for kind in classes():
        members = {name.partition(".")[2] for name in names_in(of_classes([kind])) - older_names()} - {""}
        members |= {name for name in dir(kind) if name.endswith("__") and name != "__init__"}
        for name in members | ({"__init__"} if kind.__name__ in constructed else set()):
            yield f"{kind.__name__}.{name}", classes_of_member(kind, name)
    for kind in faults.KINDS:
        for name in inspect.signature(kind).parameters:
            yield f"{kind.__name__}.{name}", classes_of_member(kind, name)


@pytest.mark.slow
def test_each_class_in_a_public_signature_has_a_public_name():
    public = [getattr(module, name) for module, names in MODULES.items() for name in names]
    used = {(place, kind) for place, kinds in classes_in_signatures() for kind in kinds}
    assert {("Events.next", pytest_flux.Message), ("start", pytest_flux.SettingsKeywords)} <= used
    # A protocol stands for any object with its attributes, so nobody needs to import it.
    assert {(place, kind) for place, kind in used if kind not in public and Protocol not in kind.__bases__} == set()


def test_the_older_names_are_not_new():
    assert older_names() - names_in(released_names(before="0.6.0")) == set()

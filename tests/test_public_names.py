"""The manual and the public names (``tests/surface.py``) agree."""

import inspect
import re
from typing import Protocol

import pytest

import pytest_flux
from pytest_flux import faults, plugin
from pytest_flux.plugin import hooks
from tests.signatures import classes_of_function, classes_of_member
from tests.surface import (
    DOCS,
    MODULES,
    api_pages,
    attributes,
    classes,
    documented_names,
    interface,
    is_marked_internal,
    names_on_api_page,
    of_package,
)

PAGES = {
    "finding": "findings.rst",
    "flux-start": "flux-start.rst",
    **dict.fromkeys(("fixture", "hook", "pytest", "pytest.mark.flux"), "reference.rst"),
}
"""The page for each kind of name. Ini keys follow from options."""


def read(path):
    return path.read_text(encoding="utf-8")


def test_the_api_page_has_the_names_of_the_public_modules():
    listed = set(re.findall(r"(?m)^(pytest_flux\.[\w.]+)\n-", api_pages()))
    # The page describes these once, under their shorter names.
    listed |= {f"{faults.__name__}.{name}" for name in faults.__all__ if f"pytest_flux.{name}" in listed}
    assert listed == of_package()


def test_guides_and_examples_use_only_public_names():
    pages = [
        *DOCS.glob("*.rst"),
        *DOCS.glob("api/*.rst"),
        DOCS.parent / "README.rst",
        *DOCS.parent.glob("examples/*/*.py"),
    ]
    text = "\n".join(map(read, pages))
    modules = sorted((module.__name__ for module in MODULES), reverse=True)
    used = set(re.findall(rf"\b(?:{'|'.join(map(re.escape, modules))})\.[A-Za-z]\w*", text))
    for module, names in re.findall(r"from (pytest_flux[\w.]*) import (\w+(?:, \w+)*)", text):
        used |= {f"{module}.{name}" for name in names.split(", ")}
    assert used - of_package() - set(modules) == set()


@pytest.mark.slow
def test_options_fixtures_hooks_and_codes_are_on_their_pages(run_pytest):
    words = {kind: set(re.findall(r"[\w-]+", read(DOCS / page))) for kind, page in PAGES.items()}
    options = re.findall(r"(?m)^ +(--flux-[\w-]+)", str(run_pytest("--help").stdout))
    entries = [*interface(), *(("pytest", option) for option in options)]
    assert [(kind, name) for kind, name in entries if name not in words[kind]] == []


@pytest.fixture(scope="module")
def documented():
    return documented_names(names_on_api_page())


@pytest.mark.slow
def test_each_attribute_is_documented_or_internal(documented):
    unmarked = {
        f"{kind.__name__}.{name}"
        for kind in classes()
        for name in attributes(kind)
        if not is_marked_internal(kind, name)
    }
    assert unmarked - documented == set(), "document these, or start their names with an underscore"


def classes_in_signatures(documented):
    """Yield the name of each documented function or attribute, with the classes that its annotations name."""
    public = [getattr(module, name) for module, names in MODULES.items() for name in names]
    fixtures = [inspect.unwrap(getattr(plugin, name)) for name in plugin.__all__]
    specs = [hook for name, hook in vars(hooks).items() if name.startswith("pytest_flux_")]
    for function in filter(inspect.isfunction, [*public, *fixtures, *specs]):
        yield function.__name__, classes_of_function(function)
    # These classes are shown with their parameters, or are exceptions.
    page = api_pages()
    constructed = re.findall(r"(?m)^pytest_flux\.(\w+)\n-+\n\n(?:\.\. code-block|A subclass of)", page)
    for kind in classes():
        members = {name for name in attributes(kind) if f"{kind.__name__}.{name}" in documented}
        members |= {name for name in dir(kind) if name.endswith("__") and name != "__init__"}
        for name in members | ({"__init__"} if kind.__name__ in constructed else set()):
            yield f"{kind.__name__}.{name}", classes_of_member(kind, name)
    for kind in faults.KINDS:
        for name in inspect.signature(kind).parameters:
            yield f"{kind.__name__}.{name}", classes_of_member(kind, name)


@pytest.mark.slow
def test_each_class_in_a_public_signature_has_a_public_name(documented):
    public = [getattr(module, name) for module, names in MODULES.items() for name in names]
    used = {(place, kind) for place, kinds in classes_in_signatures(documented) for kind in kinds}
    assert {("Events.next", pytest_flux.Message), ("start", pytest_flux.SettingsKeywords)} <= used
    # A protocol stands for any object with its attributes, so nobody needs to import it.
    assert {(place, kind) for place, kind in used if kind not in public and Protocol not in kind.__bases__} == set()


def test_public_named_tuples_keep_their_fields():
    """A new field would break the programs that unpack such a tuple."""
    assert {kind.__name__: " ".join(kind._fields) for kind in classes() if issubclass(kind, tuple)} == {
        "Hold": "kind pid thread cpu root in_job owner reason remedy",
        "Rejection": "command reason jobid",
        "ReplayedJob": "name user processors limit submit start end",
        "Root": "ref sequence",
        "StreamData": "stream rank data eof",
        "TraceJob": "name submit runtime processors limit user nodes after think queue",
    }


def test_the_classes_of_faults_import_from_the_package():
    for name in faults.__all__:
        assert name.islower() or getattr(pytest_flux, name) is getattr(faults, name)

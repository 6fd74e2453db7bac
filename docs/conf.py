"""The documentation as a site: ``pip install -e '.[docs]'``, then ``sphinx-build -W -n docs SITE``.

Pages link to each other by file, as in `Jobs <jobs.rst>`_ or `Teardown <instances.rst#teardown>`_, so that they can
be read in a clone. Here such links lead to pages of the site, and links to other files download these. A link to a
file or section that does not exist is a warning.
"""

from __future__ import annotations

import inspect
import os
import pydoc
import sys
from collections.abc import Iterator
from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.util import logging
from sphinx.util.nodes import make_refnode

import pytest_flux

ROOT = Path(__file__).parent.parent
# Files in the root of the repository, and the pages that include them.
INCLUDED = {ROOT / name: ROOT / "docs" / name.lower() for name in ("CHANGELOG.rst", "CONTRIBUTING.rst")}

project = "pytest-flux"
author = "The pytest-flux developers"
copyright = f"2026, {author}"  # noqa: A001 - Sphinx's name
version = release = pytest_flux.__version__

exclude_patterns = ["_build"]
nitpicky = True
default_role = "literal"
# The text of a link cannot be marked as code, so typographic dashes and quotes would spoil --option and role="guest".
smartquotes = False

extensions = ["sphinx.ext.autodoc"]
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
# To read them, Sphinx would assign the annotations of a TypedDict, whose subclasses then lose the inherited keys.
autodoc_use_type_comments = False
maximum_signature_line_length = 90
python_use_unqualified_type_names = True

html_theme = "furo"
html_title = f"pytest-flux {version}"
html_copy_source = False

# These classes name their public module, in whose file Python would look for their source at the line of their
# definition. Assigning the module again makes it forget that line.
for _kind in filter(inspect.isclass, (getattr(pytest_flux, name) for name in pytest_flux.__all__)):
    if _kind.__module__ == pytest_flux.__name__:
        _kind.__module__ = pytest_flux.__name__

_log = logging.getLogger(__name__)


def label_sections(app: Sphinx, doctree: nodes.document) -> None:
    """Give each section the label ``page#anchor``."""
    page, labels = app.env.docname, app.env.domains.standard_domain.anonlabels
    for section in doctree.findall(nodes.section):
        # The section's own id differs if the text of a link has taken the name.
        labels.setdefault(f"{page}#{nodes.make_id(section[0].astext())}", (page, section["ids"][0]))


def resolve_files(app: Sphinx, doctree: nodes.document) -> None:
    """Turn links to files into links to pages, or into downloads."""
    page = ROOT / "docs" / f"{app.env.docname}.rst"
    base = ROOT if page in INCLUDED.values() else page.parent
    for link in list(doctree.findall(nodes.reference)):
        uri = link.get("refuri", "")
        if not uri or ":" in uri or uri.startswith("#"):
            continue
        path, _, anchor = uri.partition("#")
        target = (base / path).resolve()
        target = INCLUDED.get(target, target)
        inside = target.relative_to(ROOT / "docs") if target.is_relative_to(ROOT / "docs") else None
        if inside is not None and str(inside.with_suffix("")) in app.env.found_docs and target.suffix == ".rst":
            cross = addnodes.pending_xref(
                "",
                *link.children,
                refdomain="std",
                reftype="ref" if anchor else "doc",
                refdoc=app.env.docname,
                reftarget=f"{inside.with_suffix('')}#{anchor}" if anchor else f"/{inside.with_suffix('')}",
                refexplicit=True,
                refwarn=True,
            )
            cross.source, cross.line = link.source, link.line
            link.replace_self(cross)
        elif target.exists() and target.is_relative_to(ROOT):
            file = f"/{os.path.relpath(target, ROOT / 'docs')}"
            link.replace_self(addnodes.download_reference("", *link.children, reftarget=file, refdoc=app.env.docname))
        else:
            _log.warning("link to %s, which does not exist", uri, location=link)


def resolve_name(
    app: Sphinx, env: BuildEnvironment, node: addnodes.pending_xref, text: nodes.Element
) -> nodes.Element | None:
    """Resolve a Python name that Sphinx could not find. Return None, which is a warning, if it does not exist.

    Annotations are strings that name a class without its public module, so look for a unique match. Names of the
    standard library and of private types are shown without a link: intersphinx would make the build need a network.
    """
    if node["refdomain"] != "py":
        return None
    name = node["reftarget"]
    last = name.rpartition(".")[2]
    objects = env.domains.python_domain.objects
    is_class = node["reftype"] in ("class", "exc", "obj")
    found = [
        entry
        for full, entry in objects.items()
        if not entry.aliased and (entry.objtype in ("class", "exception") or not is_class)
        if full.endswith(f".{last if is_class else name}")
    ]
    if len(found) == 1 and name.partition(".")[0] not in sys.stdlib_module_names:
        return make_refnode(app.builder, node["refdoc"], found[0].docname, found[0].node_id, text)
    is_annotation = any(isinstance(each, addnodes.desc_signature) for each in _ancestors(node))
    return text if is_annotation or pydoc.locate(name) is not None else None


def _ancestors(node: nodes.Node) -> Iterator[nodes.Node]:
    while node.parent is not None:
        node = node.parent
        yield node


def link_settings(app: Sphinx, what: str, name: str, thing: object, options: object, lines: list[str]) -> None:
    """Replace the list of settings, which ``help(Settings)`` shows, with a link to their tables."""
    if name == "pytest_flux.Settings":
        lines[:] = ["The `settings <reference.rst#settings>`_ of an instance, each as an attribute.", ""]


def setup(app: Sphinx) -> None:
    """Register the resolvers."""
    app.connect("autodoc-process-docstring", link_settings)
    app.connect("missing-reference", resolve_name)
    app.connect("doctree-read", label_sections)
    # Before Sphinx collects the files to download.
    app.connect("doctree-read", resolve_files, priority=100)

"""The documentation as a site: ``pip install -e '.[docs]'``, then ``sphinx-build -W -n docs SITE``.

Pages link to each other by file, as in `Jobs <jobs.rst>`_ or `Teardown <instances.rst#teardown>`_, so that they can
be read in a clone. Here such links lead to pages of the site, and links to other files download these. A link to a
file or section that does not exist is a warning.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.util import logging

import pytest_flux

ROOT = Path(__file__).parent.parent
# Files in the root of the repository, and the pages that include them.
INCLUDED = {ROOT / name: ROOT / "docs" / name.lower() for name in ("CHANGELOG.rst", "CONTRIBUTING.rst")}

project = "pytest-flux"
author = "The pytest-flux developers"
copyright = f"2027, {author}"  # noqa: A001 - Sphinx's name
version = release = pytest_flux.__version__

exclude_patterns = ["_build"]
nitpicky = True
default_role = "literal"
# The text of a link cannot be marked as code, so typographic dashes and quotes would spoil --option and role="guest".
smartquotes = False

html_theme = "furo"
html_title = f"pytest-flux {version}"
html_copy_source = False
html_use_index = False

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


def link_signatures(app: Sphinx, doctree: nodes.document) -> None:
    """In the API reference, turn the names of classes in signatures into links."""
    if not app.env.docname.startswith("api/"):
        return
    links = dict(re.findall(r"`([A-Z]\w+) <api/(\S+)>`__", (ROOT / "docs/api.rst").read_text(encoding="utf-8")))
    for block in list(doctree.findall(nodes.literal_block)):
        if block.get("language") == "text":
            words = re.split(r"(\w+)", block.astext())
            parts = (
                nodes.reference("", word, refuri=links[word]) if word in links else nodes.Text(word) for word in words
            )
            # Sphinx keeps the links of a block whose source differs from its text.
            block.replace_self(nodes.literal_block("", "", *parts))


def setup(app: Sphinx) -> None:
    """Register the resolvers."""
    app.connect("doctree-read", label_sections)
    app.connect("doctree-read", link_signatures, priority=50)
    # Before Sphinx collects the files to download.
    app.connect("doctree-read", resolve_files, priority=100)

"""Render ``troubleshooting.rst``, the index of symptoms. ``reference.py`` writes the result.

Each symptom is explained with its topic, as a term of a definition list in the section "Troubleshooting" of that
page. A subsection without such a list is itself a symptom.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

DOCS = Path(__file__).parent
INTRODUCTION = """\
Index of symptoms
=================

.. docs/reference.py generates this page from the section "Troubleshooting" of each page.

Search this page for an error message or a symptom, and follow the link above it for the cause and the remedy. A name
in brackets, such as ``[job-failed]``, is the code of a `finding <findings.rst>`_. If a test passes although it should
fail, see `How a wrong test can still pass <proof.rst#how-a-wrong-test-can-still-pass>`_.

Other pages list the `size limits <limits.rst>`_, the embedded broker's `differences from flux-core <embedded.rst>`_,
and the limits of particular `platforms and versions <platforms.rst>`_.
"""
_HEADING = re.compile(r"^(.+)\n[-~]{3,}\n", re.MULTILINE)
_TERM = re.compile(r"^(?!\.\. |\* )(\S.*)\n {4}\S", re.MULTILINE)


def render() -> str:
    """The text of the page. Its topics are in the order of the manual's table of contents."""
    parts = [INTRODUCTION]
    for name in re.findall(r"^   ([\w-]+)$", _read("index.rst"), re.MULTILINE):
        page = f"{name}.rst"
        lists = [] if page == "troubleshooting.rst" else list(_lists(page))
        if lists:
            title = _read(page).partition("\n")[0]
            parts += [f"{title}\n{'-' * len(title)}\n", *lists]
    return "\n".join(parts)


def _read(page: str) -> str:
    return (DOCS / page).read_text(encoding="utf-8")


def _troubleshooting(page: str) -> str:
    """The part of a page that explains symptoms."""
    text = _read(page)
    if text.startswith("Troubleshooting "):
        return text
    found = re.search(r"^Troubleshooting\n-+\n.*?(?=^[^\n]+\n-{3,}\n|\Z)", text, re.MULTILINE | re.DOTALL)
    return found[0] if found else ""


def _lists(page: str) -> Iterator[str]:
    """A link to each section of that part, followed by its symptoms."""
    _, *sections = _HEADING.split(_troubleshooting(page))
    for title, body in zip(sections[::2], sections[1::2], strict=True):
        anchor = "-".join(re.findall(r"[a-z0-9]+", title.lower()))
        items = (
            textwrap.fill(term, 118, initial_indent="    * ", subsequent_indent=" " * 6, break_on_hyphens=False)
            for term in _TERM.findall(body)
        )
        lines = [f"`{title} <{page}#{anchor}>`__", *items]
        if len(lines) > 1 or title != "Troubleshooting":
            yield "\n".join(lines) + "\n"

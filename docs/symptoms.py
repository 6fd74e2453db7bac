"""Render ``troubleshooting.rst``, the index of symptoms. ``reference.py`` writes the result.

Each symptom is explained with its topic, in a subsection of the section "Troubleshooting" of that page.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

DOCS = Path(__file__).parent
INTRODUCTION = """\
Index of symptoms
=================

.. docs/reference.py generates this page from the section "Troubleshooting" of each page.

Each link leads to the cause of a symptom and its remedy. Error messages that explain themselves are not listed. A
name in brackets, such as ``[job-failed]``, is the code of a `finding <findings.rst>`_. If a test passes although it
should fail, see `How a wrong test can still pass <proof.rst#how-a-wrong-test-can-still-pass>`_.

Other pages list the embedded broker's `differences from flux-core <embedded.rst>`_, and the limits of particular
`platforms and versions <platforms.rst>`_.
"""
_SECTION = re.compile(r"^Troubleshooting\n-+\n.*?(?=^[^\n]+\n-{3,}\n|\Z)", re.MULTILINE | re.DOTALL)
_SYMPTOM = re.compile(r"^(.+)\n~{3,}\n", re.MULTILINE)


def render() -> str:
    """The text of the page. Its topics are in the order of the manual's table of contents."""
    parts = [INTRODUCTION]
    for name in re.findall(r"^   ([\w-]+)$", _read("index.rst"), re.MULTILINE):
        page = f"{name}.rst"
        if links := "".join(_links(page)):
            title = _read(page).partition("\n")[0]
            parts += [f"{title}\n{'-' * len(title)}\n", links]
    return "\n".join(parts)


def _read(page: str) -> str:
    return (DOCS / page).read_text(encoding="utf-8")


def _links(page: str) -> Iterator[str]:
    """An item with a link for each symptom of a page."""
    for section in _SECTION.findall(_read(page)):
        for symptom in _SYMPTOM.findall(section):
            anchor = "-".join(re.findall(r"[a-z0-9]+", symptom.lower()))
            # The text of a link cannot be marked as code.
            yield f"* `{symptom.replace('`', '')} <{page}#{anchor}>`__\n"

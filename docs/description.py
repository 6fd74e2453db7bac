"""README.rst as the description of the package. A package index has no files to link to, so links become names."""

from __future__ import annotations

import re


def describe(readme: str) -> str:
    """The text without links to files."""
    text = re.sub(r"^\.\. _\S+: [\w./#-]+\n", "", readme, flags=re.MULTILINE)
    # Marks of code are one character longer than those of a link. A table must not notice.
    return re.sub(r"`([\w./-]+\.rst)(?:#[\w-]+)?`_(  +)?", lambda link: f"``{link[1]}``{(link[2] or '')[1:]}", text)

"""The manual has every difference between the stand-in and flux-core's C module."""

from __future__ import annotations

import re
from pathlib import Path

from tests.embedded.bindings.differences import DIFFERENCES

PAGE = Path(__file__).parents[3] / "docs" / "architecture" / "special-cases.rst"


def test_page_has_every_difference() -> None:
    _, _, rest = PAGE.read_text(encoding="utf-8").partition("Differences from the C module\n")
    section, _, _ = rest.partition("\n---")
    bullets = re.findall(r"^\* (.*\n(?:  .*\n)*)", section, re.MULTILINE)
    assert [" ".join(bullet.split()) for bullet in bullets] == list(DIFFERENCES.values())

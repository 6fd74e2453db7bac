"""Write the table of ``docs/speed.rst``, and its headline in the README."""

from __future__ import annotations

import math
import os
import platform
import re
import subprocess
from pathlib import Path

PAGE = Path(__file__).parent.parent / "docs" / "speed.rst"
README = PAGE.parent.parent / "README.rst"
_BEGIN = ".. benchmarks.table writes from here\n"
_END = ".. to here\n"


def format_number(value: float) -> str:
    """Two significant digits, because the third would be noise."""
    rounded = float(f"{value:.2g}")
    return f"{rounded:,.{max(0, 1 - math.floor(math.log10(rounded)))}f}"


def format_seconds(seconds: float) -> str:
    """A time in seconds or milliseconds."""
    return f"{format_number(seconds)} s" if seconds >= 0.995 else f"{format_number(seconds * 1000)} ms"


def describe_cpu() -> str:
    """The number and model of the cores."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text(encoding="utf-8"))
    return f"{os.cpu_count()} cores ({model[1] if model else platform.machine()})"


def describe_flux(flux: str) -> str:
    """The release of a flux command."""
    return f"flux-core {subprocess.check_output([flux, 'version'], text=True).split()[1]}"


def render(table: list[list[str]]) -> str:
    """A reStructuredText table. The first row has the titles."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    rule = ["=" * width for width in widths]
    lines = [rule, table[0], rule, *table[1:], rule]
    return "".join("  ".join(map(str.ljust, line, widths, strict=True)).rstrip() + "\n" for line in lines)


def write(text: str) -> None:
    """Replace the text between the markers of the page."""
    before, after = PAGE.read_text(encoding="utf-8").split(_BEGIN)
    PAGE.write_text(f"{before}{_BEGIN}\n{text}\n{after[after.index(_END) :]}", encoding="utf-8")


def write_headline(seconds: float) -> None:
    """Replace the time of a test with its own instance in the README."""
    text = README.read_text(encoding="utf-8")
    text, count = re.subn(r"(its own embedded instance takes\s)[\d.]+ m?s", rf"\g<1>{format_seconds(seconds)}", text)
    if count != 1:
        raise RuntimeError(f"{README}: expected one sentence with the time of a test, found {count}")
    README.write_text(text, encoding="utf-8")

"""Sizes as flux-core reads and writes them, such as ``10M`` (src/common/libutil/parse_size.c)."""

from __future__ import annotations

UNITS = "KMGTPE"
_SCALES = {"": 0, "k": 10, **{unit: 10 * power for power, unit in enumerate(UNITS, 1)}}
_MAX = (1 << 64) - 1


def parse_size(text: str) -> int | None:
    """The number of bytes in a text such as ``1.5M``: a number with an optional unit. None for any other text."""
    units = f"k{UNITS}"
    if "0x" in text.lower():
        # In a hexadecimal number, E is a digit.
        units = units.replace("E", "")
    number = text.rstrip(units)
    scale = _SCALES.get(text[len(number) :])
    if scale is None or not number.isascii() or "_" in number or number != number.rstrip() or len(number) > 30:
        return None
    try:
        size = int(_parse_number(number) * (1 << scale))
    except (ValueError, OverflowError):
        return None
    return size if 0 <= size <= _MAX and not number.startswith("-") else None


def _parse_number(text: str) -> float:
    """Read an integer as C does, in any of three bases, or else a real number. Raises ValueError."""
    digits = text.lstrip().removeprefix("+")
    if digits[:2] in ("0x", "0X"):
        return int(text, 16)
    if digits.startswith("0") and not digits.strip("01234567"):
        return int(text, 8)
    return int(text) if digits.isdigit() else float(text)


def format_size(size: float) -> str:
    """Format a number of bytes with the largest unit that keeps it at 1 or more."""
    power = 0
    while size >= 1024:
        size, power = size / 1024, power + 1
    return f"{size:.8g}{UNITS[power - 1] if power else ''}"

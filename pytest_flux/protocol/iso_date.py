"""Dates in ISO 8601, read in the same way on every supported Python."""

from __future__ import annotations

import re
from datetime import datetime


def parse_iso_date(text: str) -> datetime:
    """Like ``datetime.fromisoformat``, which in Python 3.10 accepts an offset only as +HH:MM. Raises ValueError."""
    if text[-1:] == "Z" or len(text) > len("2024-01-31T10:00:00"):
        text = re.sub(r"(?<=:\d\d)([+-]\d\d)(\d\d)?$", lambda found: f"{found[1]}:{found[2] or '00'}", text)
        text = re.sub("Z$", "+00:00", text)
    return datetime.fromisoformat(text)

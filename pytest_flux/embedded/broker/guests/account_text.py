"""The output formats of `flux account`."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from string import Formatter
from typing import Any

from pytest_flux.protocol.banks import UNLIMITED
from pytest_flux.protocol.limits import MAX_FIELD_WIDTH, MAX_TEMPLATE, check_limit

Row = dict[str, Any]


def choose_columns(asked: Row, known: Sequence[str]) -> Sequence[str]:
    """The columns that a request asks for. Raises ValueError."""
    columns = asked["fields"].split(",") if asked.get("fields") else known
    if invalid := [column for column in columns if column not in known]:
        raise ValueError(f"invalid fields: {', '.join(invalid)}")
    check_limit("fields", len(columns), 10 * len(known))
    return columns


def format_rows(rows: list[Row], columns: Sequence[str], template: str | None, *, as_table: bool) -> str:
    """Print rows with a template, as a table, or as JSON. Raises what flux-accounting raises."""
    if not rows:
        raise ValueError("no results found in query")
    if template is None:
        # flux-accounting takes only '' for "no format", and fails if the key is missing from a request.
        raise AttributeError("'NoneType' object has no attribute 'format'")
    if template:
        return _fill_template(template, rows, columns)
    shown = [{name: "unlimited" if row[name] == UNLIMITED else row[name] for name in columns} for row in rows]
    if not as_table:
        return json.dumps(shown, indent=2)
    cells = [
        [str(bool(row[name])).lower() if name == "active" else str(row[name]) for name in columns] for row in shown
    ]
    widths = [max(map(len, column)) for column in zip(columns, *cells, strict=True)]
    header, *lines = (" | ".join(map(str.ljust, line, widths, strict=True)) for line in (columns, *cells))
    return "\n".join([header, "-+-".join("-" * width for width in widths), *lines])


def _fill_template(template: str, rows: list[Row], columns: Sequence[str]) -> str:
    size = len(template)
    for _, field, spec, _ in Formatter().parse(template):
        if field is not None and (field not in columns or "{" in (spec or "")):
            raise ValueError(
                f"Invalid column name in format string: {field}.\nAvailable columns: {','.join(columns)}"
            )
        for digits in re.findall(r"[0-9]+", spec or ""):
            check_limit(f"width of field {field}", int(digits), MAX_FIELD_WIDTH)
            size += int(digits)
    check_limit("characters of output", size * len(rows), MAX_TEMPLATE)
    return "\n".join(template.format(**row) for row in ({name: name for name in columns}, *rows))

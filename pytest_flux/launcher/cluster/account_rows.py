"""Turn the JSON arrays that `flux account` prints into the tables of ``protocol/banks.py``."""

from __future__ import annotations

from difflib import get_close_matches
from typing import Any

from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.banks import BANKS, PROJECTS, QUEUES, RECORDS, TREE, UNLIMITED, most_rows

_COMMANDS = "the output of 'flux account view-user $USER' or 'flux account list-queues --json'"
_REQUIRED = ("default_bank", "max_running_jobs", "max_active_jobs", "queues")
"""Columns that every release prints. Without them, a file that was cut down with --fields would lift the limits."""

_TABLE_OF_COLUMN = {"queue": QUEUES, "parent_bank": TREE, "project": PROJECTS}
_MAX_COLUMNS = 64


def tables_of_rows(where: str, rows: list[Any]) -> tuple[dict[str, Any], tuple[str, ...]]:
    """The configuration for an array of rows, in their order, and a note for each limit that we do not model.

    ``where`` is the array's file and line. Raises LaunchError.
    """
    if not rows or not all(isinstance(row, dict) for row in rows):
        raise LaunchError(f"{where}: expected a JSON object, as flux config get prints, or {_COMMANDS}")
    kinds = (kind for column, kind in _TABLE_OF_COLUMN.items() if column in rows[0] and "default_bank" not in rows[0])
    kind = next(kinds, BANKS)
    if len(rows) > most_rows(kind):
        raise LaunchError(f"{where}: {len(rows)} rows exceed the limit of {most_rows(kind)}")
    identity, *columns = RECORDS[kind]._fields
    new_limits, misspelled = _unknown_limits(where, rows, columns)
    required = [identity]
    if kind == BANKS:
        required += _REQUIRED
    table: dict[str, Any] = {}
    for index, row in enumerate(rows):
        for key in required:
            if key not in row:
                raise LaunchError(f"{where}: [{index}].{key}: the key is missing; expected {_COMMANDS}")
        name = row[identity]
        if not isinstance(name, str):
            raise LaunchError(f"{where}: [{index}].{identity}: expected a name, got {repr(name)[:80]}")
        if row.get("username") != rows[0].get("username"):
            raise LaunchError(f"{where}: [{index}].username: expected the banks of one user, as in {_COMMANDS}")
        if name in table:
            raise LaunchError(f"{where}: [{index}].{identity}: {name[:80]!r} is listed twice")
        # The check of the table reports a misspelled key with its line. Other new columns are only data.
        table[name] = {key: value for key, value in row.items() if key in columns or key in misspelled}
    notes = tuple(
        f"{where}: the limit {key[:80]}={repr(row[key])[:80]} of the {identity} {row[identity][:80]} is not modelled"
        for row in rows
        for key in new_limits
        if row[key] not in ("unlimited", UNLIMITED, -1, None)
    )
    return {kind: table}, notes


def _unknown_limits(where: str, rows: list[Any], columns: list[str]) -> tuple[list[str], set[str]]:
    """Split the unknown limits into those of a later release, and the misspelled ones of an edited file.

    A release adds its column to every row, and keeps the columns that it resembles.
    """
    present = set().union(*rows)
    if len(present) > _MAX_COLUMNS:
        raise LaunchError(f"{where}: {len(present)} columns exceed the limit of {_MAX_COLUMNS}")
    everywhere = present.intersection(*rows)
    unknown = {key for key in present.difference(columns) if key.lower().startswith(("max", "min"))}
    missing = [column for column in columns if column not in everywhere]
    new = sorted(key for key in unknown & everywhere if not get_close_matches(key.lower(), missing, 1, 0.85))
    return new, unknown.difference(new)

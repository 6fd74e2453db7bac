"""Turn the JSON arrays that `flux account` prints into the tables ``[banks]`` and ``[bank-queues]``."""

from __future__ import annotations

import re

from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.banks import BANKS, QUEUES, Bank, BankQueue
from pytest_flux.protocol.limits import MAX_BANKS
from pytest_flux.system.unpatched import open

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_COMMANDS = "the output of 'flux account view-user $USER' or 'flux account list-queues --json'"
_REQUIRED = ("default_bank", "max_running_jobs", "max_active_jobs", "queues")
"""Columns that every release prints. Without them, a file that was cut down with --fields would lift the limits."""


def has_account_rows(path: str) -> bool:
    """Whether a file starts like the output of `flux account`."""
    try:
        with open(path, "rb") as file:
            return bool(re.match(rb'\s*\[\s*\{[^}]*"(default_bank|max_nodes_per_job)"', file.read(4096)))
    except OSError:
        return False


def tables_of_rows(where: str, rows: list[Any]) -> dict[str, Any]:
    """The configuration for an array of rows, in their order. ``where`` is its file and line. Raises LaunchError."""
    if not rows or not all(isinstance(row, dict) for row in rows):
        raise LaunchError(f"{where}: expected a JSON object, as flux config get prints, or {_COMMANDS}")
    if len(rows) > MAX_BANKS:
        raise LaunchError(f"{where}: {len(rows)} rows exceed the limit of {MAX_BANKS}")
    is_queues = "queue" in rows[0]
    identity, *columns = BankQueue._fields if is_queues else Bank._fields
    table: dict[str, Any] = {}
    for index, row in enumerate(rows):
        for key in (identity, *(() if is_queues else _REQUIRED)):
            if key not in row:
                raise LaunchError(f"{where}: [{index}].{key}: the key is missing; expected {_COMMANDS}")
        name = row[identity]
        if not isinstance(name, str):
            raise LaunchError(f"{where}: [{index}].{identity}: expected a name, got {repr(name)[:80]}")
        if row.get("username") != rows[0].get("username"):
            raise LaunchError(f"{where}: [{index}].username: expected the banks of one user, as in {_COMMANDS}")
        if name in table:
            raise LaunchError(f"{where}: [{index}].{identity}: {name[:80]!r} is listed twice")
        table[name] = {key: value for key, value in row.items() if key in columns or _is_unknown_limit(key)}
    return {QUEUES if is_queues else BANKS: table}


def _is_unknown_limit(key: str) -> bool:
    """Whether a column must be reported if it is unknown. Other new columns of a later release are only data."""
    return key.startswith("max")

"""The table ``[pytest-flux]``: facts about a site that Flux's own configuration does not record.

Users write the ``SETTINGS``. ``cluster=`` adds ``dropped``, the tables of the site's scripts,
``dropped-plugins``, the names of the plugins that cannot run here, ``constrained-resources`` if the site confines
jobs to their devices, and for a guest ``changes``, from which the site's configuration is restored.
Real brokers ignore the table.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.release import FOLLOWED

TABLE = "pytest-flux"
SCRIPTS = ("prolog", "epilog", "housekeeping")
STATE_WAIT = "state-wait"
DELAYS = (STATE_WAIT, "queue-wait", *SCRIPTS)
SETTINGS = ("flux-version", "ascii-only", "host-names", *DELAYS)
DERIVED = ("dropped", "dropped-plugins", "constrained-resources", "changes")

IDLE = "pytest-flux-idle"
"""The command of a script that runs nothing. Its argument is the duration."""


def check_model(table: object, extra: tuple[str, ...] = ()) -> None:
    """Check the table, in which the keys ``extra`` are allowed too. Raises ProtocolError."""
    if not isinstance(table, dict):
        raise ProtocolError(f"{TABLE}: expected a table")
    for key, value in table.items():
        if key not in (*SETTINGS, *extra):
            raise ProtocolError(f"unknown key {TABLE}.{key[:80]}: valid keys: {', '.join(SETTINGS)}")
        if expected := _unmet_expectation(key, value):
            raise ProtocolError(f"invalid {TABLE}.{key}={repr(value)[:80]}: expected {expected}")


def _unmet_expectation(key: str, value: object) -> str:
    if key == "flux-version" and not re.fullmatch(r"\d{1,3}\.\d{1,3}\.\d{1,3}[!-~]{0,60}", str(value), re.ASCII):
        return f'a version such as "{FOLLOWED}"'
    if key in ("ascii-only", "host-names") and not isinstance(value, bool):
        return "true or false"
    if key in DELAYS and not _is_finite_duration(value):
        return 'a finite duration such as "30s"'
    return ""


def _is_finite_duration(value: object) -> bool:
    try:
        return math.isfinite(parse_duration(str(value)))
    except ProtocolError:
        return False


def seconds_of(model: Mapping[str, Any], key: str) -> float:
    """One of the ``DELAYS`` of a table that was checked; 0 if it is not set."""
    return parse_duration(str(model.get(key, 0)))


def longer_delay(model: Mapping[str, Any], key: str) -> str:
    """Return ``key``, which is "queue-wait" or "epilog", or "state-wait" if that keeps jobs in the state longer."""
    return max(key, STATE_WAIT, key=lambda name: seconds_of(model, name))


def delays_in(conf: Iterable[str]) -> list[str]:
    """The ``DELAYS`` that these values of ``--conf=NAME=JSON`` set, as single keys or with the whole table."""
    keys: set[str] = set()
    for name, _, value in (setting.partition("=") for setting in conf):
        if name == TABLE:
            # The broker reports an invalid table.
            with suppress(ValueError, TypeError):
                keys.update(json.loads(value))
        elif name.startswith(f"{TABLE}."):
            keys.add(name.removeprefix(f"{TABLE}."))
    return [key for key in DELAYS if key in keys]


def find_changes(written: dict[str, Any], ours: dict[str, Any]) -> dict[str, Any]:
    """Nested tables with the pair ``[written, ours]`` for each value that differs. None is a missing value."""
    pairs = {key: [written.get(key), ours.get(key)] for key in written | ours if written.get(key) != ours.get(key)}
    return {
        key: find_changes(*pair) if all(isinstance(side, dict) for side in pair) else pair  # type: ignore[arg-type]
        for key, pair in pairs.items()
    }


def undo_changes(config: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    """Return ``config`` with the values that the site has written, except where a test has set its own."""
    result = dict(config)
    for key, change in changes.items():
        present = config.get(key)
        if isinstance(change, dict):
            result[key] = undo_changes(present, change) if isinstance(present, dict) else present
        elif present == change[1] or is_idle(present):
            result[key] = change[0]
        elif isinstance(present, dict) and isinstance(change[0], dict):
            result[key] = undo_changes(present, find_changes(change[0], {}))
    return {key: value for key, value in result.items() if value is not None}


def is_idle(table: object) -> bool:
    """Whether this is the table of a script that runs nothing."""
    return isinstance(table, dict) and isinstance(table.get("command"), list) and table["command"][:1] == [IDLE]

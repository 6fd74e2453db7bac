"""Report the keys of ``flux_conf`` and ``flux_attr`` that an instance lacks, because a keyword replaces the table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pytest_flux import findings
from pytest_flux.instance.settings import Settings
from pytest_flux.settings.kinds import Table
from pytest_flux.settings.table import OF_INSTANCE


def report(of_run: Settings, settings: Settings) -> None:
    """Attach a notice to the current test for each table in which ``settings`` lack keys of the run."""
    for table in (each for each in OF_INSTANCE if isinstance(each.kind, Table)):
        if dropped := ", ".join(_missing_keys(getattr(of_run, table.name), getattr(settings, table.name))):
            fact = f"{table.name}= replaces all of {table.key} ({table.option}), which drops {dropped}"
            findings.report(findings.Finding("table-replaced", fact, f"to keep a key, repeat it in {table.name}="))


def _missing_keys(old: Mapping[str, Any], new: object) -> Iterator[str]:
    kept = new if isinstance(new, Mapping) else {}
    for key, value in old.items():
        if value and isinstance(value, Mapping):
            yield from (f"{key}.{inner}" for inner in _missing_keys(value, kept.get(key)))
        elif key not in kept:
            yield key

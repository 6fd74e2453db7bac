"""Replaces ``pytest_flux.faults``."""

from __future__ import annotations

from pytest_flux.system.unsupported import placeholders

_NAMES = ("BadDay", "Broken", "Faults", "ImpossibleFault", "NothingDue", "bad_day", *placeholders.FAULTS)
__all__ = list(_NAMES)


def __getattr__(name: str) -> object:
    if name not in (*_NAMES, "Fault", "bad_days"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return placeholders.find(name)

"""The standard `NamedTuple`, for the modules that still import it from here."""

from typing import NamedTuple

__all__ = ["NamedTuple"]

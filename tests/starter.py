"""The type of ``flux_instance_factory``, and of the fixtures that wrap it."""

from typing import Protocol, Unpack

from pytest_flux import FluxInstance, SettingsKeywords


class Starter(Protocol):
    """Its keywords are those of Settings, and it returns a running instance."""

    def __call__(self, size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
        """Start an instance."""
        ...

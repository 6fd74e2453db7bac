"""The earlier home of the fixtures, and of ``define`` and ``mark``, for programs that still import them from here."""

from pytest_flux.plugin import flux_executor, flux_instance, flux_instance_async, flux_instance_factory
from pytest_flux.plugin.declarations import define, mark

__all__ = ["define", "flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory", "mark"]

"""Call the public hooks in pairs: each ``pytest_flux_instance_started`` has one ``pytest_flux_instance_stopped``."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain

__tracebackhide__ = is_plain


class Announcer:
    """The caller of the hooks for the instances of a pool."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        # The instances for which only the first of the hooks has been called, each with its node id.
        self._announced: dict[FluxInstance, str] = {}

    def started(self, instance: FluxInstance, nodeid: str) -> None:
        """Call the first hook. The second is due even if this one raises an exception."""
        self._announced[instance] = nodeid
        self._config.hook.pytest_flux_instance_started(config=self._config, instance=instance, nodeid=nodeid)

    def stopped(self, instance: FluxInstance, nodeid: str, error: Exception | None) -> None:
        """Call the second hook, if it is due."""
        # After a replacement has failed to start, the hook has already been called.
        if self._announced.pop(instance, None) is not None:
            hook: Any = self._config.hook
            hook.pytest_flux_instance_stopped(config=self._config, instance=instance, error=error, nodeid=nodeid)

    def stopped_quietly(self, instance: FluxInstance) -> None:
        """Call that hook while another error is being raised, or when no test is left to report an error for."""
        try:
            self.stopped(instance, self._announced.get(instance, ""), None)
        except (Exception, pytest.fail.Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - of the hook
            state_of(self._config).print_now(f"pytest-flux: pytest_flux_instance_stopped has raised {error!r}")

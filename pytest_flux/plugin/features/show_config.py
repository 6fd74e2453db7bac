"""``--flux-show-config``."""

import pytest

from pytest_flux.plugin.settings import given_settings, resolve_settings


@pytest.hookimpl(tryfirst=True)
def pytest_flux_command(config: pytest.Config) -> int:
    """Check the settings, and print each one with its source."""
    resolve_settings.of_run(config)
    print(given_settings.show(config))
    return 0

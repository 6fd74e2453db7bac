"""``flux_isolate``: decide whether a run is isolated from the user's own Flux, which ``hidden_flux.py`` then hides.

A suite that uses pytest-flux is isolated from its first conftest on, and one that merely has the package installed is
left alone. So the decision must precede the first line of the suite's code, and rests on the settings and on the text
of its files (``suite_scan.py``). If that misses a use, ``late_use.py`` stops the run.

Suites that do not use us load this module wherever the user has a Flux, so it imports little.
"""

from __future__ import annotations

import pytest

from pytest_flux.instance.setting_table.table import OPTIONS
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.isolation import late_use
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import interface, options
from pytest_flux.system.unpatched import os


@pytest.hookimpl(tryfirst=True)
def pytest_flux_before_conftests(config: pytest.Config, args: list[str]) -> None:
    """Hide the user's Flux if the suite uses us. Raises UsageError."""
    state = state_of(config)
    if state.is_isolated or not options.early_value(config, "isolate"):
        return
    is_worker = users_flux.is_hidden_by_controller()
    if is_worker:
        state.inherited_uri = os.environ[users_flux.INHERITED]
    if is_worker or interface.is_given_early(config, "flux_isolate"):
        _isolate(config)
    elif users_flux.default_uri(config) and not activation.find(config, late_use.LateUse):
        from pytest_flux.plugin.features.isolation import suite_scan

        has_setting = interface.is_given_early(config, *(setting.key for setting in OPTIONS.values()))
        if has_setting or (not late_use.is_scanned_by_controller(config) and suite_scan.finds_use(config, args)):
            _isolate(config)
        else:
            activation.register(config, late_use.LateUse(config))


def pytest_configure(config: pytest.Config) -> None:
    """Decide again, because a conftest may have set the option, or loaded our plugin. Raises UsageError."""
    pytest_flux_before_conftests(config, [os.fspath(word) for word in config.invocation_params.args])
    if state_of(config).is_isolated and not options.value_of(config, "isolate"):
        raise pytest.UsageError(
            "flux_isolate = false: a conftest sets this too late, because your own Flux is hidden before conftests "
            "are loaded; set it in the ini file, or pass -o flux_isolate=false"
        )


def _isolate(config: pytest.Config) -> None:
    from pytest_flux.plugin.features.isolation import hidden_flux

    activation.unregister(config, late_use.LateUse)
    hidden_flux.hide(config, with_namespace=hidden_flux.wants_namespace(config))

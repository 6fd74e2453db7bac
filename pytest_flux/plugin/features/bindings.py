"""``--flux-bindings``, and what the selected tests of a run contribute to ``environment/bindings_choice.py``."""

from __future__ import annotations

import pytest

from pytest_flux.plugin.session.current import current_item
from pytest_flux.plugin.settings import options

_HAS_SAY = pytest.StashKey[bool]()
_ANY_MACHINE = ("auto", "embedded")
"""The values of ``broker`` that do not ask for an installed Flux."""


def pytest_flux_configure(config: pytest.Config) -> None:
    """With the option, put the replacement for libflux on ``sys.path``."""
    if options.early_value(config, "bindings"):
        from pytest_flux import bindings

        pytest_flux_first_request(config)
        try:
            bindings.enable()
        except ImportError as error:
            raise pytest.UsageError(f"--flux-bindings, flux_bindings: {error}") from None


pytest_flux_before_conftests = pytest_flux_configure


def pytest_flux_first_request(config: pytest.Config) -> None:
    """Let this run have its say when the process first imports `flux`."""
    config.stash[_HAS_SAY] = True


def pytest_flux_replacement_remedy(config: pytest.Config) -> str | None:
    """Name the option, where that would help."""
    if _HAS_SAY in config.stash and not options.early_value(config, "bindings") and not _asks_for_real_flux(config):
        return "run pytest with --flux-bindings"
    return None


def _asks_for_real_flux(config: pytest.Config) -> bool:
    is_attached = options.early_value(config, "uri") or options.early_value(config, "attach")
    return bool(is_attached) or options.early_value(config, "broker") not in _ANY_MACHINE


def pytest_flux_needs_replacement(config: pytest.Config) -> bool:
    """Decide from the option, and from the settings of the selected tests."""
    if _HAS_SAY not in config.stash or _asks_for_real_flux(config):
        return False
    has_option, current = options.early_value(config, "bindings"), current_item(config)
    if current is None:
        # A conftest or a test module imports `flux`, so the tests are not known yet.
        return bool(has_option)
    from pytest_flux.plugin.settings.resolve_settings import of_item

    tests = {item: needs.settings for item in current.session.items if (needs := of_item(item)) is not None}
    # Bad days give every test a clock.
    has_days = options.value_of(config, "bad_days")
    simulated = [item for item, settings in tests.items() if has_days or settings.clock or settings.role == "guest"]
    if not has_option:
        return any(map(_uses_bindings, simulated))
    return bool(simulated) or all(settings.broker in _ANY_MACHINE for settings in tests.values())


def _uses_bindings(item: pytest.Item) -> bool:
    """Whether the test itself requests ``flux_executor``, calls ``handle()`` or imports `flux`."""
    code = getattr(getattr(item, "function", None), "__code__", None)
    names = [*getattr(item, "fixturenames", ()), *getattr(code, "co_names", ())]
    return any(name.partition(".")[0] in ("flux_executor", "handle", "flux") for name in names)

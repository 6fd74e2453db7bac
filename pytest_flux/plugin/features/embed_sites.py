"""Apply ``flux_embed_sites`` to ``pytest_flux.start()``. Fixtures get it from ``instances/broker_choice.py``."""

from __future__ import annotations

from functools import partial

import pytest

from pytest_flux.instance import standalone
from pytest_flux.plugin.instances.broker_choice import with_embedded_site

_IS_REGISTERED = pytest.StashKey[bool]()


def pytest_flux_configure(config: pytest.Config) -> None:
    """Adjust the settings of each instance until the run ends."""
    if _IS_REGISTERED not in config.stash:
        config.stash[_IS_REGISTERED] = True
        adjust = partial(with_embedded_site, config=config)
        standalone.adjusters.append(adjust)
        config.add_cleanup(partial(standalone.adjusters.remove, adjust))


pytest_flux_before_conftests = pytest_flux_configure

"""Modules that are still loaded at shutdown.

flux-core's rc3 removes only the modules that `flux modprobe` knows, and any other one makes the broker exit with 1.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from pytest_flux.embedded.broker.modules.table import FLUXION, MODULES

_OF_MODPROBE = {
    *MODULES,
    *FLUXION,
    *("content-files", "sched-fifo", "sched-backfill", "sdbus", "sdbus-sys", "sdexec", "sdexec-mapper", "sdmon"),
}
"""The modules of flux-core and Fluxion (etc/modprobe/modprobe.toml)."""


def unknown_to_rc3(names: Sequence[str]) -> list[str]:
    """The modules among ``names`` that fail their broker if they are loaded at shutdown."""
    # With these variables, the user may have declared any module.
    if any(name.startswith("FLUX_MODPROBE_PATH") for name in os.environ):
        return []
    return [name for name in names if name not in _OF_MODPROBE]

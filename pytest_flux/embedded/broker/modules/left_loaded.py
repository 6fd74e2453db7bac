"""Modules that are still loaded at shutdown.

flux-core's rc3 removes only the modules that `flux modprobe` knows, and any other one makes the broker exit with 1.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from pytest_flux import pedantic
from pytest_flux.embedded.broker.core.findings import is_fixture
from pytest_flux.embedded.broker.modules.table import FLUXION, MODULES
from pytest_flux.findings import Finding, log
from pytest_flux.pedantic.leniencies import LENIENCIES, code_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes

_LENIENCY = "modules may stay loaded"
_OF_MODPROBE = {
    *MODULES,
    *FLUXION,
    *("content-files", "sched-fifo", "sched-backfill", "sdbus", "sdbus-sys", "sdexec", "sdexec-mapper", "sdmon"),
}
"""The modules of flux-core and Fluxion (etc/modprobe/modprobe.toml)."""


def _unknown_to_rc3(names: Sequence[str]) -> list[str]:
    # With these variables, the user may have declared any module.
    if any(name.startswith("FLUX_MODPROBE_PATH") for name in os.environ):
        return []
    return [name for name in names if name not in _OF_MODPROBE]


def announce(names: Sequence[str], attributes: Attributes, rank: int) -> None:
    """Tell a test which modules are loaded now, because it stops reading findings before its instance shuts down."""
    may_be_removed = attributes.get("broker.rc3_path") or os.environ.get("FLUX_RC_EXTRA")
    if is_fixture(attributes) and not may_be_removed and not pedantic.is_enabled():
        facts = [LENIENCIES[_LENIENCY][1].format(module=name, rank=rank) for name in _unknown_to_rc3(names)]
        path = log.path_of({}, attributes.get("local-uri") or "")
        log.set_final(path, rank, [Finding(code_of(_LENIENCY), fact) for fact in facts])


def check(names: Sequence[str], attributes: Attributes, rank: int) -> list[str]:
    """Report the modules that are loaded at shutdown. In pedantic mode, return those that fail the broker instead."""
    if is_fixture(attributes) and not pedantic.is_enabled():
        return []
    return [name for name in _unknown_to_rc3(names) if not pedantic.tolerate(_LENIENCY, module=name, rank=rank)]

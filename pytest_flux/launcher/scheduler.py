"""``--scheduler``: choose between sched-simple and Fluxion.

The choice travels in the environment, because that is all that a nested instance inherits. An installed Flux prefers
Fluxion, so choosing sched-simple there means disabling Fluxion's modules.
"""

from __future__ import annotations

from pytest_flux.protocol.schedulers import FLUXION_MODULES, QMANAGER, VARIABLE
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

    from pytest_flux.launcher.engine import Engine

_DISABLED = "FLUX_MODPROBE_DISABLE"
# Before `flux modprobe` (flux-core 0.77), Fluxion was loaded by an rc1 script that reads these.
_SWITCHES = ("FLUXION_RESOURCE_RC_NOOP", "FLUXION_QMANAGER_RC_NOOP")

SCHEDULER_VARIABLES = (VARIABLE, _DISABLED, *_SWITCHES)
"""The variables that a job needs in order to start an instance with the same scheduler."""


def has_fluxion(engine: Engine, environ: Mapping[str, str]) -> bool:
    """Whether an installed Flux has Fluxion's modules."""
    environ, prefix = engine.apply(environ), engine.prefix(environ)
    path = f"{environ.get('FLUX_MODULE_PATH_PREPEND', '')}:{environ.get('FLUX_MODULE_PATH', '')}".split(":")
    if "FLUX_MODULE_PATH" not in engine.environ:
        # The engine comes from a dry run, which has not asked `flux` for its paths.
        libraries = ("lib", "lib64", f"lib/{os.uname().machine}-linux-gnu", "lib/powerpc64le-linux-gnu")
        path += (f"{prefix}/{library}/flux/modules" for library in libraries)
    return any(os.path.exists(f"{directory}/{QMANAGER}.so") for directory in path if directory)


def choose_scheduler(name: str, engine: Engine, environ: dict[str, str]) -> None:
    """Change the environment of a broker so that its instance and nested ones use this scheduler."""
    environ[VARIABLE] = name
    if engine.kind == "embedded" or not has_fluxion(engine, environ):
        return
    disabled = [module for module in environ.pop(_DISABLED, "").split(",") if module not in ("", *FLUXION_MODULES)]
    for switch in _SWITCHES:
        environ.pop(switch, None)
    if name == "simple":
        disabled += FLUXION_MODULES
        environ.update(dict.fromkeys(_SWITCHES, "1"))
    if disabled:
        environ[_DISABLED] = ",".join(disabled)

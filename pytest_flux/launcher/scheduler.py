"""``--scheduler``: choose between sched-simple and Fluxion.

The choice travels in the environment, because that is all that a nested instance inherits. An installed Flux prefers
Fluxion, so choosing sched-simple there means disabling Fluxion's modules.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux.launcher.recovery.saved_state import is_restart
from pytest_flux.protocol.schedulers import FLUXION_MODULES, QMANAGER, VARIABLE
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

_SCRIPT_PATH = "FLUX_MODPROBE_PATH_APPEND"
_DISABLED = "FLUX_MODPROBE_DISABLE"
# Before `flux modprobe`, Fluxion was loaded by an rc1 script that reads these.
_SWITCHES = ("FLUXION_RESOURCE_RC_NOOP", "FLUXION_QMANAGER_RC_NOOP")

HOLD_REASON = "waiting for the nodes after a restart"
"""The reason that a queue shows while a restart holds it."""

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


def add_startup_scripts(name: str, environ: dict[str, str]) -> None:
    """Let a real broker's `flux modprobe` read the directory of this name in ``embedded/libexec``."""
    scripts = f"{LIBEXEC}/{name}"
    environ[_SCRIPT_PATH] = ":".join(filter(None, (environ.get(_SCRIPT_PATH), scripts)))


def protect_saved_jobs(spec: LaunchSpec, engine: Engine, environ: dict[str, str]) -> None:
    """Keep an installed Fluxion from failing saved jobs, which it does while their nodes are down.

    In a recovery, the nodes stay down, so the default is sched-simple. A restart holds the queues until they are up.
    """
    if engine.kind == "embedded" or not has_fluxion(engine, environ):
        return
    if spec.recovery and spec.scheduler is None:
        choose_scheduler("simple", engine, environ)
    elif is_restart(spec):
        add_startup_scripts("restart", environ)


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

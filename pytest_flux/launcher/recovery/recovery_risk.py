"""What an installed Flux may run in recovery mode, which should run nothing.

flux-core only keeps the nodes offline. It still ends the jobs that were running, and that starts the site's scripts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.protocol.changes import RECOVERY_WITHOUT_EXECUTION, RECOVERY_WITHOUT_SCRIPTS

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec


def options_against_scripts(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> list[str]:
    """The options that take the prolog, epilog and housekeeping from a real broker, if it has such options."""
    is_needed = engine.kind != "embedded" and _is_configured(spec, environ)
    return ["--conf=job-manager={}"] if is_needed and not engine.lacks(RECOVERY_WITHOUT_SCRIPTS, environ) else []


def find_recovery_risk(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> Finding | None:
    """Name the scripts that we cannot keep this recovery from running."""
    risks = {}
    has_crontabs = any("cron.directory=" in option for option in (*spec.setattrs, *spec.broker_opts))
    if has_crontabs and engine.lacks(RECOVERY_WITHOUT_EXECUTION, environ):
        risks[RECOVERY_WITHOUT_EXECUTION] = "the cron entries of cron.directory"
    if _is_configured(spec, environ) and engine.lacks(RECOVERY_WITHOUT_SCRIPTS, environ):
        risks[RECOVERY_WITHOUT_SCRIPTS] = "the prolog, epilog and housekeeping scripts of its configuration"
    if not risks:
        return None
    version = ".".join(map(str, engine.release(environ)))
    return Finding(
        "recovery-runs-scripts",
        f"in recovery mode, flux-core {version} may run {', and '.join(risks.values())}",
        f"use the embedded broker, or flux-core {list(risks)[-1].since} or newer",
        is_urgent=True,
    )


def _is_configured(spec: LaunchSpec, environ: Mapping[str, str]) -> bool:
    """Whether the broker may read a configuration. Without a target, it reads that of the system instance."""
    sources = (spec.conf, spec.broker_opts, spec.config_path, spec.sysconfig, environ.get("FLUX_CONF_DIR"))
    return any(sources) or spec.recovery_target is None

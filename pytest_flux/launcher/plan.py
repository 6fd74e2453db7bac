"""The steps between a request and its launch that ``flux-start`` and ``FluxInstance`` share.

A plain ``flux-start`` needs few of them, so each step imports its module on use.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux.launcher.engine import Engine, find_engine

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec


def plan_state(spec: LaunchSpec, *, discovers_nodes: bool) -> LaunchSpec:
    """Keep the directories that the user has named, and give a restart its saved nodes. Raises LaunchError.

    `flux start` does neither. ``discovers_nodes`` says that the launcher starts all brokers, and that they would
    take their resources from the machine.
    """
    if not (spec.setattrs or spec.broker_opts):
        # Only attributes name saved state.
        return spec
    from pytest_flux.launcher.directories.named_directories import with_kept_directories

    spec = with_kept_directories(spec)
    if discovers_nodes:
        from pytest_flux.launcher.recovery.saved_state import is_restart

        spec = spec._replace(wants_saved_nodes=is_restart(spec))
    return spec


def choose_engine(spec: LaunchSpec, environ: Mapping[str, str], *, dry_run: bool) -> Engine:
    """The engine that the spec names. ``auto`` is the embedded one if the installed Flux cannot honor the spec."""
    engine = find_engine(spec.broker, environ, dry_run=dry_run)
    # Embedded brokers cannot span hosts, so those of a parallel launcher never fall back.
    may_span_hosts = spec.size is None and not environ.keys().isdisjoint(("PMI_RANK", "PMIX_RANK"))
    if engine.kind == "embedded" or may_span_hosts:
        return engine
    from pytest_flux.launcher.requirements import falls_back

    return find_engine("embedded", environ) if falls_back(spec, engine, environ) else engine

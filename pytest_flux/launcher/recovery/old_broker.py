"""Find saved state that an old installed Flux would take for empty, or would load without being asked to."""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.launcher.broker_options import parse_attributes
from pytest_flux.protocol.changes import NEW_CHECKPOINTS, TEMPORARY_STATEDIR
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec


def unreadable_statedir(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> str:
    """Explain why the engine cannot read the spec's statedir; '' if it can, or there is none."""
    statedir = _statedir_of(spec)
    database = f"{statedir}/content.sqlite"
    if not statedir or not os.path.isfile(database) or not engine.lacks(NEW_CHECKPOINTS, environ):
        return ""
    from pytest_flux.storage.content_sqlite import checkpoint_tables

    if checkpoint_tables(database) != {"checkpt_v2"}:
        return ""
    return (
        f"the statedir {statedir} needs flux-core {NEW_CHECKPOINTS.since} or embedded brokers, and {engine.broker} is"
        " older, so it would find no jobs or keys: use --broker=embedded, whose `flux dump` any release can read"
    )


def find_reused_database(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> Finding | None:
    """Name the database of an earlier instance that the broker will find in its run directory.

    A temporary statedir would hide the database, but ``content.dump=auto`` would then put the user's dump there.
    """
    attributes = _attributes_of(spec)
    rundir = attributes.get("rundir") if spec.size is None else spec.rundir
    has_other_state = spec.recovery or "statedir" in attributes or _restores_archive(attributes)
    # Without rc1, no module opens the database.
    if not rundir or has_other_state or attributes.get("broker.rc1_path") == "":
        return None
    database = os.path.join(rundir, "content.sqlite")
    if not os.path.isfile(database) or not engine.lacks(TEMPORARY_STATEDIR, environ):
        return None
    return Finding(
        "database-reused",
        f"flux-core before {TEMPORARY_STATEDIR.since} loads an earlier instance's jobs and keys from {database}",
        "use a new run directory to start empty, or a statedir to keep them",
    )


def _statedir_of(spec: LaunchSpec) -> str:
    """The directory whose database rank 0 will start from."""
    if spec.recovery:
        return find_statedir(spec.recovery_target or SYSTEM_STATEDIR)
    attributes = _attributes_of(spec)
    return "" if _restores_archive(attributes) else attributes.get("statedir", "")


def _attributes_of(spec: LaunchSpec) -> dict[str, str]:
    # An old broker has options that our parser would reject.
    options = (option.removeprefix("-S").removeprefix("--setattr=") for option in spec.broker_opts)
    return parse_attributes(itertools.chain(spec.setattrs, options))


def _restores_archive(attributes: Mapping[str, str]) -> bool:
    """Whether an archive will replace the database."""
    return attributes.get("content.restore", "auto") != "auto"

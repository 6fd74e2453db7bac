"""Keep a statedir away from an installed Flux that is too old for its format, and would take it for empty."""

from __future__ import annotations

import itertools

from pytest_flux.protocol.release_features import NEW_CHECKPOINTS
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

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


def _statedir_of(spec: LaunchSpec) -> str:
    """The directory whose database rank 0 will start from."""
    if spec.recovery:
        return find_statedir(spec.recovery_target or SYSTEM_STATEDIR)
    options = (option.removeprefix("-S").removeprefix("--setattr=") for option in spec.broker_opts)
    attributes = dict(setting.partition("=")[::2] for setting in itertools.chain(spec.setattrs, options))
    # An archive replaces the database.
    return attributes.get("statedir", "") if attributes.get("content.restore", "auto") == "auto" else ""

"""Find the dump or database that a launch will open, and reject it if it is damaged."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.findings import Finding
from pytest_flux.launcher.broker_options import all_attributes
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec


def is_restart(spec: LaunchSpec) -> bool:
    """Whether the instance continues from a statedir or a dump. Call this before the launch."""
    return not spec.recovery and any(map(os.path.exists, _saved_files(spec)))


def _saved_files(spec: LaunchSpec) -> tuple[str, str]:
    """The paths of the dump and the database that a launch would open. Each may be empty, or not exist."""
    attributes = all_attributes(spec)
    archive, statedir = attributes.get("content.restore", ""), attributes.get("statedir")
    if spec.recovery:
        target = spec.recovery_target or SYSTEM_STATEDIR
        if os.path.isdir(target):
            statedir = find_statedir(target)
        else:
            archive = target
    if archive == "auto":
        archive = f"{statedir or '.'}/dump/RESTORE"
    return archive, f"{statedir}/content.sqlite" if statedir else ""


def check_state(spec: LaunchSpec) -> Finding | None:
    """Raise LaunchError if the saved state is damaged, or return a finding if it may be opened anyway.

    Call this before the launch: flux-core rewrites an empty database.
    """
    archive, database = _saved_files(spec)
    if os.path.exists(archive):
        from pytest_flux.storage.damage import NO_KEYS, find_archive_damage

        damage = find_archive_damage(archive)
        return judge_damage(archive, damage, is_allowed=spec.allow_damaged or damage == NO_KEYS)
    if os.path.exists(database) and os.stat(os.path.dirname(database)).st_mode & 0o700 != 0o700:
        # The start reports that it has no access, as `flux start` does.
        return None
    # Under a parallel launcher, another rank may be creating the database right now.
    if os.path.exists(database) and (spec.recovery or spec.size is not None):
        from pytest_flux.storage.damage import find_database_damage

        return judge_damage(database, find_database_damage(database), is_allowed=spec.allow_damaged)
    return None


def judge_damage(path: str, damage: str, *, is_allowed: bool) -> Finding | None:
    """Raise LaunchError if a dump or database has damage, or return a finding if that is allowed."""
    if not damage:
        return None
    fact = f"jobs and keys may be missing from {path}: {damage}"
    if not is_allowed:
        raise LaunchError(f"{fact}. To open what is left, pass allow_damaged=True, or --allow-damaged to flux-start")
    return Finding("state-damaged", fact)

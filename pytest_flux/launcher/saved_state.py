"""Find the dump or database that a launch will open, and report damage to it."""

from __future__ import annotations

from pytest_flux.findings import Finding
from pytest_flux.launcher.broker_options import all_attributes, parse_attributes
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec


def is_restart(spec: LaunchSpec) -> bool:
    """Whether the instance continues from a statedir or a dump. Call this before the launch."""
    if spec.recovery:
        return False
    attributes = all_attributes(spec)
    statedir, archive = attributes.get("statedir"), attributes.get("content.restore")
    if archive == "auto":
        archive = f"{statedir or '.'}/dump/RESTORE"
    return bool((archive and os.path.exists(archive)) or (statedir and os.path.exists(f"{statedir}/content.sqlite")))


def find_damage(spec: LaunchSpec, *, is_thorough: bool) -> Finding | None:
    """Examine the saved state. Call this before the launch: flux-core rewrites an empty database.

    Unless ``is_thorough``, look only for the two mistakes in copying a statedir, after which it opens empty. The
    other checks can take a second, and brokers report a truncated file themselves.
    """
    attributes = parse_attributes(spec.setattrs)
    archive, statedir = attributes.get("content.restore"), attributes.get("statedir")
    if spec.recovery:
        target = spec.recovery_target or SYSTEM_STATEDIR
        if os.path.isdir(target):
            statedir = find_statedir(target)
        else:
            archive = target
    if archive and archive != "auto":
        from pytest_flux.storage.damage import find_archive_damage, find_packed_statedir

        path, examine = archive, find_archive_damage if is_thorough else find_packed_statedir
    elif statedir and os.path.exists(f"{statedir}/content.sqlite"):
        from pytest_flux.storage.damage import find_database_damage, find_missing_log

        path, examine = f"{statedir}/content.sqlite", find_database_damage if is_thorough else find_missing_log
    else:
        return None
    damage = examine(path)
    return damage_finding(path, damage) if damage else None


def damage_finding(path: str, damage: str) -> Finding:
    """The finding about a dump or database with this damage."""
    return Finding("state-damaged", f"jobs and keys may be missing from {path}: {damage}")

"""Let a recovery work on a copy of its statedir, so that inspecting saved state cannot change it.

Embedded brokers make their own copy, which they also repair (``embedded/broker/boot/recovery.py``). For real brokers,
the launcher makes it, and passes it to them in place of the original.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.environment.temporary_rundir import make_temporary_directory
from pytest_flux.launcher.broker_options import all_attributes
from pytest_flux.launcher.directories.rundir import Rundir
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir, is_working_in
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec


def protected_statedir(spec: LaunchSpec, engine: Engine) -> str | None:
    """The statedir that this launch must leave unchanged; None if it is no recovery on a copy."""
    if not spec.recovery or spec.recovery_in_place:
        return None
    # flux-start(1) of flux-core documents --recovery without a target as the way to repair a system instance.
    if spec.recovery_target is None and engine.kind != "embedded":
        return None
    path = find_statedir(spec.recovery_target or SYSTEM_STATEDIR)
    return path if os.path.isdir(path) else None


def check_dump_directory(spec: LaunchSpec, statedir: str) -> None:
    """Raise LaunchError if ``content.dump=auto`` would write into the protected statedir."""
    if all_attributes(spec).get("content.dump") == "auto" and is_working_in(statedir):
        raise LaunchError(
            f"content.dump=auto writes into the working directory, which is in the recovered statedir {statedir}; "
            "change the directory, set content.dump to a path, or add --recovery-in-place"
        )


def with_copied_statedir(spec: LaunchSpec, engine: Engine, found: Callable[[Rundir], None]) -> LaunchSpec:
    """Copy the protected statedir for real brokers. Raises LaunchError.

    ``found`` is called with the new directory while it is still empty, and must arrange for its removal.
    """
    statedir = protected_statedir(spec, engine)
    if statedir is None or engine.kind == "embedded" or not os.path.isfile(f"{statedir}/content.sqlite"):
        return spec
    from pytest_flux.storage.database_copy import IN_PLACE_ADVICE, copy_database

    try:
        # flux-core keeps its temporary statedirs there too, because /tmp is often in memory.
        copy = make_temporary_directory(os.path.abspath(os.environ.get("TMPDIR") or _default_parent()))
        found(Rundir.to_remove(copy))
        copy_database(statedir, copy)
    except FluxError as error:
        advice = IN_PLACE_ADVICE if error.errnum == errno.ENOSPC else ""
        raise LaunchError(f"{error.text}{advice}") from None
    except OSError as error:
        raise LaunchError(f"cannot copy {statedir}: {error.filename or 'TMPDIR'}: {error.strerror}") from None
    return spec._replace(recovery_copy=copy)


def _default_parent() -> str:
    return "/var/tmp" if os.access("/var/tmp", os.W_OK) else "/tmp"


def options_for_copy(spec: LaunchSpec, statedir: str) -> list[str]:
    """The options that give real brokers the copy instead of ``statedir``."""
    options = [f"-Sstatedir={spec.recovery_copy}"]
    attributes = all_attributes(spec)
    # With a temporary statedir, flux-core writes automatic dumps into the working directory, where they outlast the
    # copy. It rejects a second setting of this attribute.
    if "statedir-cleanup" not in attributes and not is_working_in(statedir):
        options.append("-Sstatedir-cleanup=1")
    # Follow the link here, because flux-core removes it, and the next restart still needs it.
    if attributes.get("content.restore") == "auto":
        link = f"{statedir}/dump/RESTORE"
        options.append(f"-Scontent.restore={os.path.realpath(link) if os.path.islink(link) else ''}")
    return options

"""Keep a launch from removing the user's files with a directory that the user has named.

A broker removes a ``rundir`` or ``statedir`` that it had to create, with everything that jobs have put there.
"""

from __future__ import annotations

import pwd
import stat
from contextlib import suppress

from pytest_flux.launcher.broker_options import all_attributes
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.system.directories import make_directory
from pytest_flux.system.unpatched import os


def with_kept_directories(spec: LaunchSpec) -> LaunchSpec:
    """Tell the brokers to keep the missing directories that attributes name, unless the user has decided otherwise.

    Raises LaunchError if the user has asked them to remove the home or working directory.
    """
    attributes = all_attributes(spec)
    paths = {"statedir": attributes.get("statedir"), "rundir": attributes.get("rundir")}
    if spec.size is not None:
        # In test mode, the launcher's run directory overrides the attribute.
        paths["rundir"] = spec.rundir
    for name, path in paths.items():
        if not path:
            continue
        cleanup = attributes.get(f"{name}-cleanup")
        is_made_by_broker = name == "statedir" or spec.size is None
        if cleanup is None and is_made_by_broker and not os.path.exists(path):
            spec = spec._replace(setattrs=(*spec.setattrs, f"{name}-cleanup=0"))
        elif cleanup not in (None, "0") and not _is_sticky(path):
            check_removable(path, f"{name}-cleanup={cleanup}")
    return spec


def make_kept_rundir(spec: LaunchSpec) -> None:
    """Create a missing ``rundir`` that is to be kept. Without ``changes.KEPT_RUNDIR``, a broker removes its own."""
    attributes = all_attributes(spec)
    if attributes.get("rundir") and attributes.get("rundir-cleanup") == "0":
        # It exists, or the broker reports why it cannot be created.
        with suppress(OSError):
            make_directory(attributes["rundir"])


def _is_sticky(path: str) -> bool:
    """Whether a broker creates its own directory inside ``path``, as in /tmp."""
    return os.path.isdir(path) and bool(os.stat(path).st_mode & stat.S_ISVTX)


def check_removable(path: str, option: str, recovered: str | None = None) -> None:
    """Raise LaunchError if ``option`` would remove the home or working directory, or the ``recovered`` state."""
    places = [("home", os.path.expanduser("~")), ("home", _home_of_account()), ("working", os.curdir)]
    if recovered:
        places.append(("recovery", recovered if os.path.isdir(recovered) else os.path.dirname(recovered)))
    for kind, place in places:
        if _contains(path, place):
            raise LaunchError(
                f"{option} would remove your {kind} directory {os.path.realpath(place)} with {path}; "
                "name a directory that is only for the instance, or leave out the option"
            )


def _home_of_account() -> str:
    """The home directory in the user database, which may differ from HOME; '' if the user has no entry."""
    try:
        return pwd.getpwuid(os.getuid()).pw_dir
    except KeyError:
        return ""


def _contains(directory: str, place: str) -> bool:
    """Whether ``place`` is ``directory`` or lies below it. Compare inodes, because a mount gives it a second path."""
    if not os.path.isdir(directory) or not os.path.isdir(place):
        return False
    place = os.path.realpath(place)
    while not os.path.samefile(directory, place):
        if place == "/":
            return False
        place = os.path.dirname(place)
    return True

"""The command line of bubblewrap, and the explanation of its failures."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress

from pytest_flux.environment.child_environment import SHELL_RC_PATH, entries, is_for_late_stand_ins
from pytest_flux.sandbox import SandboxError
from pytest_flux.sandbox.mounts import (
    CROWDED,
    DEVICES,
    EXTENDED,
    LARGE,
    LINK,
    MASKED,
    MIRRORED,
    ORIGINAL,
    PROCESSES,
    READABLE,
    REBUILT,
    Mounts,
)
from pytest_flux.system.unpatched import open, os, shutil

_FALLBACK = 'see "Without bubblewrap" in docs/sandbox.rst'
_RESTRICTIONS = {
    ("kernel.apparmor_restrict_unprivileged_userns", "1"): "0",
    ("kernel.unprivileged_userns_clone", "0"): "1",
    ("user.max_user_namespaces", "0"): "10000",
}
"""The kernel settings that forbid user namespaces, each with a value that allows them."""
_CONTAINER_OPTIONS = (
    "--security-opt seccomp=unconfined --security-opt apparmor=unconfined --security-opt systempaths=unconfined"
)
"""Docker's filter refuses namespaces, its profile refuses mounts, and its masked paths prevent a new /proc."""
_SIGNS_OF_RESTRICTION = ("namespace", "Permission denied", "Operation not permitted")


def find_bubblewrap(environ: Mapping[str, str]) -> str:
    """Return the path of ``bwrap``. Raises SandboxError."""
    if not sys.platform.startswith("linux"):
        raise SandboxError(f"bubblewrap needs Linux: {_FALLBACK}")
    # conda installs bubblewrap outside the system's directories, so only the stand-ins are left out.
    places = [place for place in entries(environ, "PATH") if place not in entries(environ, SHELL_RC_PATH)]
    places = [place for place in places if not is_for_late_stand_ins(place)]
    path = shutil.which("bwrap", path=os.pathsep.join(places))
    if path is None:
        raise SandboxError(f"bwrap is not on PATH: install the package bubblewrap (apt, dnf, conda), or {_FALLBACK}")
    return os.path.abspath(path)


def explain_failure(stderr: str) -> str:
    """Describe a failure to start a program in a sandbox, with the remedy."""
    cause = "bubblewrap failed: " + (stderr.strip().rpartition("\n")[2] or "it has not run its command")
    if any(sign in cause for sign in _SIGNS_OF_RESTRICTION):
        return f"{cause}; {remedy_for_namespaces()}"
    return cause


def find_restriction() -> str | None:
    """If a kernel setting forbids user namespaces, return the ``NAME=VALUE`` that allows them."""
    for (name, forbidding), allowing in _RESTRICTIONS.items():
        with suppress(OSError), open(f"/proc/sys/{name.replace('.', '/')}", encoding="ascii") as file:
            if file.read().strip() == forbidding:
                return f"{name}={allowing}"
    return None


def remedy_for_namespaces() -> str:
    """Say how to allow user namespaces on this machine. A container shows its host's settings, but adds limits."""
    for_container = f"if this is a container, start it with `--privileged` or `{_CONTAINER_OPTIONS}`"
    if setting := find_restriction():
        sysctl = f"allow user namespaces with `sudo sysctl {setting}`"
        return f"{sysctl}; {for_container}, and run the sysctl on its host; or {_FALLBACK}"
    return f"{for_container} to allow user namespaces, or {_FALLBACK}"


def make_options(mounts: Mounts, links: Mapping[str, str]) -> Iterator[str]:
    """The options that create ``mounts``, and further ``links`` by their paths. Large parts are left out."""
    # Root gets the same treatment as other users, and so cannot change the mounts. Process ids are not private,
    # because the clock, stand-ins and the cleanup exchange them with the processes outside.
    yield from ("--unshare-user-try", "--cap-drop", "ALL")
    # The root starts as an empty directory.
    for path in sorted(mounts.kinds.keys() - {"/"}):
        if mounts.kinds[path] != LARGE:
            yield from (*_option_for(mounts, path), path)
    for path, target in links.items():
        yield from ("--symlink", target, path)
    for path, kind in mounts.kinds.items():
        if kind in (REBUILT, CROWDED, DEVICES):
            yield from ("--remount-ro", path)


def options_for_large_parts(mounts: Mounts) -> Iterator[str]:
    """The options that mount those large parts of copies that have not been replaced so far."""
    for path, kind in mounts.kinds.items():
        if kind == LARGE and mounts.is_mount_point(path):
            yield from ("--ro-bind-try", path, path)


def _option_for(mounts: Mounts, path: str) -> tuple[str, ...]:
    kind = mounts.kinds[path]
    if kind == LINK:
        return "--symlink", os.readlink(path)
    if kind in (EXTENDED, ORIGINAL, MIRRORED):
        return "--ro-bind", mounts.outside(path)
    options = {
        # The file may be removed while the instance runs.
        READABLE: ("--ro-bind-try", path),
        REBUILT: ("--tmpfs",),
        MASKED: ("--ro-bind", os.devnull),
        DEVICES: ("--dev",),
        PROCESSES: ("--proc",),
    }
    return options.get(kind, ("--bind", mounts.outside(path)))

"""Put the commands of this instance on the PATH of a job."""

from __future__ import annotations

import os
from functools import lru_cache

from pytest_flux.embedded.broker.core import defaults
from pytest_flux.environment import child_environment, login_node, scratch
from pytest_flux.environment.login_shell import keep_directories, keep_our_commands, kept_directories
from pytest_flux.environment.stand_ins.stand_in import LINK_SUFFIX
from pytest_flux.protocol import job_directory, job_spool
from pytest_flux.system.package import LIBEXEC

_PACKAGED = frozenset(("/bin", "/usr/bin"))
"""Where a cluster has `flux` if it was installed from a package."""


def with_our_flux(environ: dict[str, str], rundir: str) -> dict[str, str]:
    """Return ``environ`` with the `flux` of the broker in ``rundir``, unless the submitter has chosen another.

    The job gets no `flux` that it would lack on any cluster.
    """
    login_node.add_connector_path(environ, LIBEXEC)
    if "PATH" not in environ:
        return environ
    found = first_on_path("flux", environ["PATH"])
    if found is None and not _could_have_flux(environ["PATH"]):
        # An installed Flux's bindings do not depend on PATH, so the job still gets ours.
        environ = defaults.environ(rundir, environ)
        child_environment.withdraw(environ, "flux", defaults.command_directory(rundir))
        return environ
    if found is not None and found != f"{scratch.bin_parent(rundir)}/bin/flux" and _is_temporary(found, rundir):
        # The job comes from another instance, as with `flux --parent`, and may outlive that instance's `flux`.
        environ = defaults.environ(rundir, environ)
        child_environment.withdraw(environ, "flux", os.path.dirname(found))
        return environ
    # Jobs that pytest submits have no `flux`, or only the one that was installed before the instance started.
    is_from_inside = environ.get("FLUX_URI", "").startswith(f"local://{rundir}/")
    if found is None or (not is_from_inside and found == first_on_path("flux", os.environ.get("PATH", os.defpath))):
        return defaults.environ(rundir, environ)
    return environ


def _could_have_flux(path: str) -> bool:
    """Whether an installed `flux` might be on a search path: as a package, or as the one that started the broker."""
    places = set(map(os.path.normpath, path.split(os.pathsep)))
    inherited = map(os.path.normpath, os.environ.get("PATH", os.defpath).split(os.pathsep))
    return not _PACKAGED.isdisjoint(places) or places.issuperset(inherited)


@lru_cache(maxsize=32)
def first_on_path(name: str, path: str) -> str | None:
    """The first program with this name on a search path. Cached, because every job asks."""
    return _find(name, path)


def _find(name: str, path: str, cwd: str = "") -> str | None:
    commands = (os.path.join(cwd, place, name) for place in path.split(os.pathsep))
    return next((command for command in commands if os.access(command, os.X_OK)), None)


def _is_temporary(flux: str, rundir: str) -> bool:
    """Whether a `flux` command lies in the rundir of a broker, or has already been removed with it."""
    if flux.startswith(f"{rundir}/{job_directory.PREFIX}"):
        return True
    names = _names_in(scratch.rundir_of(flux.removesuffix("/bin/flux")) + "/")
    return any(name.startswith("local-") and name[6:].isdecimal() for name in names) or not os.path.exists(flux)


def _names_in(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        return []


def keep_in_login_shells(environ: dict[str, str], rundir: str) -> None:
    """Record our commands and the stand-ins in a job's environment, so that they survive changes of PATH."""
    if job_spool.VARIABLE not in environ and not kept_directories(environ):
        # The job has not inherited the test's environment. A nested broker has; the outermost holds the files.
        directory = scratch.directory_of(rundir)
        names = sorted(_names_in(directory), reverse=True)
        own = [f"{directory}/{name}/bin" for name in names if name.startswith("program-")]
        keep_directories(environ, list(filter(_stand_in_of, [*own, *kept_directories(os.environ)])))
    if "PATH" in environ:
        keep_our_commands(environ, defaults.command_directory(rundir))


def prefer_stand_ins(environ: dict[str, str], command: str, cwd: str) -> None:
    """Put a stand-in at the front of PATH if another program hides it, or if it is the ``command`` and is missing.

    Otherwise PATH stays as the job has set it. ``embedded/libexec/stand-in.lua`` does the same for flux-core.
    """
    names = {directory: name for directory in kept_directories(environ) if (name := _stand_in_of(directory))}
    # For each name, skip the directories of the other stand-ins, of which there may be a thousand.
    places: dict[str | None, list[tuple[int, str]]] = {}
    for index, place in enumerate(environ.get("PATH", os.defpath).split(os.pathsep)):
        places.setdefault(names.get(place), []).append((index, place))
    for directory, name in names.items():
        candidates = sorted([*places.get(None, ()), *places.get(name, ())])
        found = _find(name, os.pathsep.join(place for _, place in candidates), cwd) if candidates else None
        if name == command if found is None else not os.path.islink(found + LINK_SUFFIX):
            child_environment.contribute(environ, "stand-in", directory)
            # An older stand-in of this name must stay behind it.
            places[name] = [(-1, directory)]


def _stand_in_of(directory: str) -> str | None:
    return next((name.removesuffix(LINK_SUFFIX) for name in _names_in(directory) if name.endswith(LINK_SUFFIX)), None)

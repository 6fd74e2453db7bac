"""Put the commands of this instance on the PATH of a job."""

from __future__ import annotations

import os
from functools import lru_cache

from pytest_flux.embedded.broker.core import defaults
from pytest_flux.system import fake_node
from pytest_flux.system.login_shell import keep_our_commands, kept_directories


def with_our_flux(environ: dict[str, str], rundir: str) -> dict[str, str]:
    """Return ``environ`` with the `flux` of the broker in ``rundir``, unless the submitter has chosen another."""
    if "PATH" not in environ:
        return environ
    found = _first_flux(environ["PATH"])
    if found is not None and found != f"{rundir}/bin/flux" and _is_temporary(found, rundir):
        # The job comes from another instance, as with `flux --parent`, and may outlive that instance's `flux`.
        places = [place for place in environ["PATH"].split(os.pathsep) if place != os.path.dirname(found)]
        return environ | defaults.environ(rundir, {**environ, "PATH": os.pathsep.join(places)})
    # Jobs that pytest submits have no `flux`, or only the one that was installed before the instance started.
    is_from_inside = environ.get("FLUX_URI", "").startswith(f"local://{rundir}/")
    if found is None or (not is_from_inside and found == _first_flux(os.environ.get("PATH", os.defpath))):
        return environ | defaults.environ(rundir, environ)
    return environ


@lru_cache(maxsize=16)
def _first_flux(path: str) -> str | None:
    commands = (os.path.join(place, "flux") for place in path.split(os.pathsep))
    return next((command for command in commands if os.access(command, os.X_OK)), None)


def _is_temporary(flux: str, rundir: str) -> bool:
    """Whether a `flux` command lies in the rundir of a broker, or has already been removed with it."""
    if flux.startswith(f"{rundir}/jobtmp-"):
        return True
    try:
        names = os.listdir(flux.removesuffix("bin/flux"))
    except OSError:
        names = []
    return any(name.startswith("local-") and name[6:].isdecimal() for name in names) or not os.path.exists(flux)


def keep_in_login_shells(environ: dict[str, str], rundir: str) -> None:
    """If a job has stand-ins or runs on fake nodes, let all our commands survive the profile of a login shell."""
    if kept_directories(environ) or fake_node.HOST in environ:
        keep_our_commands(environ, f"{rundir}/bin")

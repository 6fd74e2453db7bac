"""Keep other users from reading the database and the dump of a real broker, which contain the environments of jobs.

flux-core creates both with the umask, which we cannot change, because jobs inherit it. So rc scripts set the modes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.launcher.broker_options import all_attributes
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec

_SCRIPTS = f"{LIBEXEC}/private"
_DATABASE = "PYTEST_FLUX_DATABASE"


def protect_files(spec: LaunchSpec, environ: dict[str, str]) -> None:
    """Add the scripts to the environment of a real rank 0, if it will write files outside its private directories."""
    attributes = all_attributes(spec)
    statedir = attributes.get("statedir")
    if not statedir and not attributes.get("content.dump"):
        return
    places = [place for place in environ.get("FLUX_RC_EXTRA", "").split(":") if place not in ("", _SCRIPTS)]
    environ["FLUX_RC_EXTRA"] = ":".join([*places, _SCRIPTS])
    environ.pop(_DATABASE, None)
    if statedir:
        database = os.path.abspath(f"{statedir}/content.sqlite")
        # A restore replaces the file, so an existing database needs the script too.
        if not _is_shared(database):
            environ[_DATABASE] = database


def _is_shared(path: str) -> bool:
    """Whether a file exists and is open to others, which the user may have chosen."""
    try:
        return bool(os.stat(path).st_mode & 0o077)
    except OSError:
        return False

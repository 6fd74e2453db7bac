"""Make the job shells of real brokers keep a job out of ``/tmp``, even if it has cleared its environment.

``missing-directory.lua``, ``private-tmpdir.lua`` and ``safe-tmpdir.lua`` do that. Other jobs, including those of
nested and attached instances, find these scripts through ``FLUX_SHELL_RC_PATH``.
"""

from __future__ import annotations

from pytest_flux.launcher.broker_options import all_attributes
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os

_ATTRIBUTE = "conf.shell_initrc"
_SCRIPT = f"{LIBEXEC}/shell-initrc.lua"


def with_our_initrc(spec: LaunchSpec, environ: dict[str, str]) -> LaunchSpec:
    """Put our script before the installed one, and name that in ``environ``. A script of the user is left alone."""
    try:
        prefix = find_engine(spec.broker, environ, dry_run=True).prefix(environ)
    except LaunchError:
        # The launch reports a missing broker.
        return spec
    # If the prefix is /usr, the configuration is in /etc, not in /usr/etc.
    installed = f"{'' if prefix == '/usr' else prefix}/etc/flux/shell/initrc.lua"
    if not prefix or not os.path.isfile(installed) or _ATTRIBUTE in all_attributes(spec):
        return spec
    environ["PYTEST_FLUX_SHELL_INITRC"] = installed
    return spec._replace(setattrs=(f"{_ATTRIBUTE}={_SCRIPT}", *spec.setattrs))

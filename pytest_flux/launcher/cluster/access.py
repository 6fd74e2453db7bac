"""The site's ``[access]`` table, which defines the rights of its guests."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from pytest_flux.launcher.cluster.mistakes import check, error_at

if TYPE_CHECKING:
    from pytest_flux.launcher.cluster.files import Site
    from pytest_flux.launcher.spec import LaunchSpec


def with_access(spec: LaunchSpec, site: Site) -> LaunchSpec:
    """Give the table to a guest's brokers. Raises LaunchError.

    An owner's brokers do not get it, because it would admit the other users of this machine.
    """
    table = site.config.get("access", {})
    if spec.role != "guest":
        admits = isinstance(table, dict) and table.get("allow-guest-user") is True
        # Private mode does not restrict an owner, but tells which of its requests to report.
        private = ("access.private-mode=true",) if admits and table.get("private-mode") is True else ()
        return spec._replace(admits_guests=spec.admits_guests or admits, conf=(*private, *spec.conf))
    check(site, {"access": table})
    if table.get("allow-guest-user") is False:
        text = "the site admits no guests: set this to true, or use the role 'owner'"
        raise error_at(site, ("access", "allow-guest-user"), text)
    return spec._replace(conf=(f"access={json.dumps(table)}", *spec.conf))

"""Find the host names that an instance only pretends to have, for ``environment/ssh_guard.py``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.environment.site_environ import UNLISTED_LOGIN
from pytest_flux.environment.ssh_guard import encode_hosts
from pytest_flux.launcher.counts import read_sources
from pytest_flux.launcher.spec import hostnames
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.system.sockets import gethostname
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec


def with_modelled_hosts(spec: LaunchSpec) -> LaunchSpec:
    """Record the names of the fake nodes and of ``hosts``. Raises LaunchError."""
    hosts = _fake_nodes(spec)
    if hosts and spec.role == "guest":
        hosts.append(UNLISTED_LOGIN)
    if spec.hosts is not None:
        real = gethostname()
        hosts += [host for host in hostnames(spec.hosts) if host != real]
    return spec._replace(modelled_hosts=encode_hosts(hosts))


def _fake_nodes(spec: LaunchSpec) -> list[str]:
    sources = read_sources(spec, os.environ)
    if sources is None or not isinstance(sources.config.get("fake-resources"), dict):
        return []
    # This key names the user's code, which only the broker may run.
    table = {key: value for key, value in sources.config["fake-resources"].items() if key != "amend-r"}
    try:
        resources = decode_config({**sources.config, "fake-resources": table}).resources
    except ProtocolError:
        # The broker reports the mistake.
        return []
    return list(resources.hosts) if resources else []

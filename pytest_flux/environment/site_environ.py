"""The variables with which every program of an instance, and every nested instance, sees the modelled site."""

from __future__ import annotations

from pytest_flux.environment import child_environment
from pytest_flux.protocol.release import FOLLOWED, Release, parse_release
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping

    from pytest_flux.protocol.changes import Change

VERSION = "PYTEST_FLUX_SITE_VERSION"
"""The version of flux-core that commands, bindings and brokers report."""

ASCII_ONLY = "PYTEST_FLUX_SITE_ASCII"
"""Set if the site's Flux always writes job ids with ``f``. Unlike FLUX_F58_FORCE_ASCII, it is ours to unset."""

ASCII_ONLY_MARK = ".pytest-flux-ascii-only"
"""An empty file in the rundir that tells the same to the fixture, which runs outside the instance's environment."""

HOSTS_FILE = "PYTEST_FLUX_HOSTS_FILE"
"""A file with the names of all fake nodes. It turns on ``embedded/pedantic/host_names.py``."""

_MODELLED_HOSTS = "PYTEST_FLUX_MODELLED_HOSTS"
"""``ssh_guard.VARIABLE``. Most instances do not need that module."""

RUNDIR_PREFIX = "flux-fake-"
"""Marks the socket of an instance whose URI names a fake node, so that no client logs in to the host of that name."""

UNLISTED_LOGIN = "login1"
"""The host name of the login node if the site's files describe only compute nodes."""


def version() -> str:
    """The version of flux-core to report."""
    return os.environ.get(VERSION) or FOLLOWED


def release() -> Release:
    """The release of flux-core that the site has."""
    return parse_release(version())


def has(change: Change) -> bool:
    """Whether the site's release has a change. Without a declared version, the site has the newest release."""
    return change.is_in(release())


def declares(change: Change) -> bool:
    """Whether the site has declared a release that has a change."""
    return bool(os.environ.get(VERSION)) and has(change)


def names_fake_node(uri: str) -> bool:
    """Whether the host in ``ssh://HOST/PATH`` is a fake node, so that the socket is on this machine."""
    if f"/{RUNDIR_PREFIX}" in uri:
        return True
    # Programs also combine a node's name with the path of another instance, as for the parent behind `flux proxy`.
    try:
        with open(os.environ[HOSTS_FILE], encoding="utf-8") as file:
            return f"{uri.split('/')[2]}\n" in file
    except (KeyError, OSError):
        return False


def inherit(environ: MutableMapping[str, str], broker: Mapping[str, str]) -> None:
    """Give ``environ`` the site, if any, of the broker whose environment is ``broker``."""
    for name in (VERSION, ASCII_ONLY, HOSTS_FILE):
        environ.pop(name, None)
        if name in broker:
            environ[name] = broker[name]
    if HOSTS_FILE in environ:
        child_environment.contribute(environ, "startup", child_environment.STARTUP, moves=False)
    if _MODELLED_HOSTS in broker:
        from pytest_flux.environment import ssh_guard

        ssh_guard.inherit(environ, broker)

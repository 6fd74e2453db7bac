"""The user's own Flux: the instance in which pytest runs, and the system instance of the machine.

We never connect to them here, because even that is contact with the cluster.
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from pytest_flux.environment import dead_uri, login_node
from pytest_flux.launcher.system_sockets import find_system_socket
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system.unpatched import os

INHERITED = "PYTEST_FLUX_INHERITED_URI"
"""The variable in which the workers of pytest-xdist get the address that their controller has hidden."""

_SYSTEM_URI = pytest.StashKey[str]()
_COVERED = pytest.StashKey[Mapping[str, int]]()


def inherited_uri(config: pytest.Config) -> str:
    """The FLUX_URI with which the run has started; '' if it had none, or a dead one from an outer run."""
    uri = state_of(config).inherited_uri
    return "" if dead_uri.is_dead(uri) else uri


def is_hidden_by_controller() -> bool:
    """Whether this is a worker of pytest-xdist whose controller has hidden the address before it started."""
    return "PYTEST_XDIST_WORKER" in os.environ and INHERITED in os.environ


def system_uri(config: pytest.Config) -> str:
    """The instance to which Flux connects without FLUX_URI; '' if there is none."""
    if _SYSTEM_URI not in config.stash:
        path = find_system_socket(os.environ)
        config.stash[_SYSTEM_URI] = f"local://{path}" if path else state_of(config).inherited_system_uri
    return config.stash[_SYSTEM_URI]


def note_cover(config: pytest.Config, descriptors: Mapping[str, int]) -> None:
    """Record that the directories of the system instances are covered, and the descriptors of their sockets."""
    config.stash[_COVERED] = descriptors
    config.stash[_SYSTEM_URI] = state_of(config).inherited_system_uri


def directory_of(uri: str) -> str:
    """The real path of the directory that has the socket of a ``local://`` or ``ssh://`` URI."""
    path = "/" + uri.partition("://")[2].partition("/")[2]
    return os.path.realpath(os.path.dirname(path))


def route_to(config: pytest.Config, uri: str) -> str:
    """An address of the instance at ``uri`` that works for this process and its children, even if it is covered."""
    descriptor = config.stash.get(_COVERED, {}).get(directory_of(uri)) if uri.startswith("local:///") else None
    if descriptor is None or os.path.basename(uri) != "local":
        return uri
    return f"local:///proc/{state_of(config).process}/fd/{descriptor}"


def default_uri(config: pytest.Config) -> str:
    """The instance that a `flux` command would have reached when the run started; '' if there is none."""
    return inherited_uri(config) or system_uri(config)


def is_reachable_through(config: pytest.Config, uri: str | None) -> bool:
    """Whether this value of FLUX_URI may lead to the user's Flux. One instance can have many addresses."""
    if not uri:
        return bool(system_uri(config))
    return not dead_uri.is_dead(uri) and bool(default_uri(config))


def enclosing_uri(config: pytest.Config) -> str:
    """The instance that the environment names, or would name if we had not hidden it; '' if there is none."""
    state, uri = state_of(config), login_node.instance_uri(os.environ)
    is_hidden = dead_uri.is_dead(uri) or (state.is_isolated and not uri)
    return (inherited_uri(config) or state.inherited_system_uri) if is_hidden else uri

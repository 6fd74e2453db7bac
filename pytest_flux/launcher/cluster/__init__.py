"""``cluster=``: turn the Flux configuration of a site into that of a test instance.

The result is an ordinary configuration, which both engines understand: the site's tables (``files``), without those
that only work on the site (``site_only``), and with its nodes as ``[[resource.config]]`` in the order of their ranks
(``nodes``). ``[fake-resources]`` keeps all nodes up without brokers. Brokers get the result as ``--conf`` arguments,
before those of the user, which can therefore override single values.
"""

from __future__ import annotations

import json

from pytest_flux.launcher.cluster.files import read_site
from pytest_flux.launcher.cluster.mistakes import check
from pytest_flux.launcher.cluster.nodes import with_fake_nodes
from pytest_flux.launcher.cluster.site_only import without_site_only

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

_COMPACT = (",", ":")


def cluster_config(paths: Sequence[str]) -> dict[str, Any]:
    """The configuration for an instance that models the site in these files or directories. Raises LaunchError."""
    site = read_site(paths)
    config = with_fake_nodes(site, without_site_only(site.config))
    check(site, config)
    return config


def cluster_conf(paths: Sequence[str]) -> tuple[str, ...]:
    """The result of :func:`cluster_config` as arguments of ``--conf``."""
    tables = cluster_config(paths)
    return tuple(f"{name}={json.dumps(table, separators=_COMPACT)}" for name, table in tables.items())

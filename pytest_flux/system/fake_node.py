"""The environment variables that tell a process which fake node it runs on.

All fake nodes share this machine, so the operating system cannot tell. The job shell sets the variables for its
tasks. Nested brokers, ``flux getattr`` and the ``hostname`` command of fake nodes read them.
"""

from __future__ import annotations

from pytest_flux.system.stand_in import LINK_SUFFIX
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

HOST = "PYTEST_FLUX_FAKE_HOST"
"""The host name of the node."""

RANK = "PYTEST_FLUX_FAKE_RANK"
"""The rank of the node in the instance that started the task."""

CONDENSED_HOSTS = "PYTEST_FLUX_FAKE_HOSTS"
"""For the only broker of a condensed instance: the hostlist of all its nodes."""

COMMANDS = os.path.join(os.path.dirname(os.path.dirname(__file__)), "embedded", "libexec", "fake-node")
"""The directory with the ``hostname`` command of fake nodes."""


def node_environ(host: str, rank: int, environ: Mapping[str, str], *, adds_hostname: bool = True) -> dict[str, str]:
    """The variables to add to ``environ`` for a process on a fake node.

    flux-core updates HOSTNAME only if it is set. With ``adds_hostname``, it is always set.
    """
    places = environ.get("PATH", os.defpath).split(os.pathsep)
    if COMMANDS not in places:
        # Only a stand-in for hostname takes precedence over ours.
        stand_ins = (index for index, place in enumerate(places) if os.path.islink(f"{place}/hostname{LINK_SUFFIX}"))
        places.insert(next(stand_ins, -1) + 1, COMMANDS)
    variables = {HOST: host, RANK: str(rank), "PATH": os.pathsep.join(places)}
    return {**variables, "HOSTNAME": host} if adds_hostname or "HOSTNAME" in environ else variables

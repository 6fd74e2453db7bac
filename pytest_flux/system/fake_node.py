"""The environment variables that tell a process which fake node it runs on.

All fake nodes share this machine, so the operating system cannot tell. The job shell sets the variables for its
tasks. Nested brokers, ``flux getattr`` and the ``hostname`` command of fake nodes read them.
"""

from __future__ import annotations

from pytest_flux.system.unpatched import os

HOST = "PYTEST_FLUX_FAKE_HOST"
"""The host name of the node."""

RANK = "PYTEST_FLUX_FAKE_RANK"
"""The rank of the node in the instance that started the task."""

_COMMANDS = os.path.join(os.path.dirname(os.path.dirname(__file__)), "embedded", "libexec", "fake-node")
"""The directory with the ``hostname`` command of fake nodes."""


def node_environ(host: str, rank: int, path: str | None) -> dict[str, str]:
    """The variables of a process on a fake node. ``path`` is the PATH that it would have otherwise."""
    places = (os.defpath if path is None else path).split(os.pathsep)
    if _COMMANDS not in places:
        places.insert(0, _COMMANDS)
    return {HOST: host, RANK: str(rank), "HOSTNAME": host, "PATH": os.pathsep.join(places)}

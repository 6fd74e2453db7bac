"""The environment variables that tell a process which fake node it runs on.

All fake nodes share this machine, so the operating system cannot tell. The job shell sets the variables for its
tasks. Nested brokers, ``flux getattr`` and the ``hostname`` command of fake nodes read them.
"""

from __future__ import annotations

from collections.abc import Mapping

from pytest_flux.environment import child_environment

HOST = "PYTEST_FLUX_FAKE_HOST"
"""The host name of the node."""

RANK = "PYTEST_FLUX_FAKE_RANK"
"""The rank of the node in the instance that started the task."""

GPU_VENDOR = "PYTEST_FLUX_FAKE_GPUS"
"""The vendor of the node's GPUs, unless that is NVIDIA. A nested broker has no topology that could tell."""

CONDENSED_HOSTS = "PYTEST_FLUX_FAKE_HOSTS"
"""For the only broker of a condensed instance: the hostlist of all its nodes."""

COMMANDS = child_environment.NODE_COMMANDS


def node_environ(host: str, rank: int, environ: Mapping[str, str], *, adds_hostname: bool = True) -> dict[str, str]:
    """Return ``environ`` for a process on a fake node.

    flux-core updates HOSTNAME only if it is set. With ``adds_hostname``, it is always set.
    """
    variables = {**environ, HOST: host, RANK: str(rank)}
    child_environment.contribute(variables, "fake node", COMMANDS, moves=False)
    return {**variables, "HOSTNAME": host} if adds_hostname or "HOSTNAME" in environ else variables

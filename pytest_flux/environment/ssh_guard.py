"""Keep ssh from reaching the real hosts whose names an instance has borrowed.

With ``cluster=``, ``hosts=`` or fake resources, the nodes have names that may exist on the network. The launcher
lists them in a variable, and puts our ``ssh``, ``scp`` and ``sftp`` on PATH, behind any stand-ins. The commands
(``embedded/commands/programs/ssh.py``) refuse the listed names, and otherwise run the next command on PATH.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, MutableMapping

from pytest_flux.environment.child_environment import SSH_COMMANDS, contribute
from pytest_flux.environment.login_shell import keep_directories, kept_directories
from pytest_flux.protocol.hostlist import HostSet, decode_host_ranges, encode_hostlist

VARIABLE = "PYTEST_FLUX_MODELLED_HOSTS"
"""For each domain, a word ``HOSTLIST/DOMAIN``. Names that end in a domain would not form ranges."""

COMMAND = f"{SSH_COMMANDS}/ssh"
"""The value of FLUX_SSH for flux-core, which does not search PATH for ssh."""


def encode_hosts(hosts: Iterable[str]) -> str:
    """The value of the variable for these names."""
    domains: dict[str, list[str]] = {}
    for host in dict.fromkeys(hosts):
        name, _, domain = host.lower().partition(".")
        if name and name != "localhost":
            domains.setdefault(domain, []).append(name)
    return " ".join(f"{encode_hostlist(names)}/{domain}" for domain, names in domains.items())


def is_modelled(host: str, environ: Mapping[str, str]) -> bool:
    """Whether a host is listed. A name without a domain matches the same name in any domain."""
    name, _, domain = host.lower().removesuffix(".").partition(".")
    for word in environ.get(VARIABLE, "").split():
        hostlist, _, listed_domain = word.rpartition("/")
        is_same_domain = not domain or listed_domain in ("", domain)
        if is_same_domain and name in HostSet(decode_host_ranges(hostlist)):
            return True
    return False


def protect(environ: MutableMapping[str, str], hosts: str, *, is_flux_core: bool) -> None:
    """Make the programs in ``environ`` refuse ``hosts``, a result of :func:`encode_hosts`."""
    environ[VARIABLE] = hosts
    environ.setdefault("PYTEST_FLUX_PYTHON", sys.executable)
    if is_flux_core:
        environ.setdefault("FLUX_SSH", COMMAND)
    contribute(environ, "ssh", SSH_COMMANDS)
    if SSH_COMMANDS not in kept_directories(environ):
        keep_directories(environ, [*kept_directories(environ), SSH_COMMANDS])


def inherit(environ: MutableMapping[str, str], broker: Mapping[str, str]) -> None:
    """Give ``environ`` the protection of the broker whose environment is ``broker``."""
    protect(environ, broker[VARIABLE], is_flux_core=broker.get("FLUX_SSH") == COMMAND)

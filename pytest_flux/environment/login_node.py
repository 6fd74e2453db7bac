"""The environment of a guest on a login node, and the socket at which the same instance serves its owner.

A login node has no FLUX_URI: Flux connects to the system instance, whose address is compiled in. Our client reads
that address from ``SYSTEM_URI`` instead. An installed libflux cannot be redirected, and would reach the machine's
real system instance. But it validates its retry count before it connects, so an invalid count stops it.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping

from pytest_flux.system.unpatched import os

SYSTEM_URI = "PYTEST_FLUX_SYSTEM_URI"
"""The variable with the URI of the test instance that acts as the system instance."""

HOST = "PYTEST_FLUX_LOGIN_NODE"
"""The variable with the host name of the login node, if the instance has fake nodes."""

IS_REAL = "PYTEST_FLUX_REAL_LOGIN_NODE"
"""The key that tells :func:`log_in` that the instance is this machine's system instance."""

RETRIES = "FLUX_LOCAL_CONNECTOR_RETRY_COUNT"
BLOCKED = "disabled-by-pytest-flux-for-guests"
"""The value of ``RETRIES`` with which an installed libflux refuses to connect."""

NEEDS_OWNER = "flux-start: needs owner rights: "
"""The start of a broker's report about a request that a guest could not make."""

_CONNECTOR_PATH = "FLUX_CONNECTOR_PATH"


def log_in(environ: Mapping[str, str], inside: Mapping[str, str]) -> dict[str, str]:
    """Return ``environ`` as on a login node. ``inside`` is the environment of the broker's own programs."""
    # Every `flux` command imports this module, and few of them need these two.
    from pytest_flux.environment import fake_node
    from pytest_flux.environment.login_shell import keep_our_flux

    result = {name: value for name, value in environ.items() if name != "FLUX_URI" and not _is_of_job(name)}
    if IS_REAL in inside:
        return {**result, SYSTEM_URI: inside[SYSTEM_URI]}
    if HOST in inside:
        result |= fake_node.node_environ(inside[HOST], 0, result)
        # The broker answers with the rank of the login node. This variable would apply to nested instances, too.
        del result[fake_node.RANK]
    keep_our_flux(result)
    return {**result, SYSTEM_URI: inside[SYSTEM_URI], RETRIES: BLOCKED}


def log_out(environ: MutableMapping[str, str]) -> None:
    """If ``environ`` is that of a login node, make it usable elsewhere: in a job, or for another instance."""
    if is_blocked(environ):
        from pytest_flux.environment import fake_node

        unblock(environ)
        if environ.pop(fake_node.HOST, None) is not None and "HOSTNAME" in environ:
            environ["HOSTNAME"] = os.uname().nodename


def _is_of_job(name: str) -> bool:
    """Whether the variable tells a tool that it runs in an allocation, as pytest itself may."""
    signs = ("FLUX_ENCLOSING_ID", "FLUX_KVS_NAMESPACE", _CONNECTOR_PATH)
    return name.startswith(("FLUX_JOB_", "FLUX_TASK_")) or name in signs


def add_connector_path(environ: MutableMapping[str, str], libexec: str) -> None:
    """Restore the variable that a login node lacks, for a job or a child of the `flux` command."""
    if is_blocked(environ):
        environ.setdefault(_CONNECTOR_PATH, libexec)


def instance_uri(environ: Mapping[str, str]) -> str:
    """The URI of the instance that a process runs in, or on whose login node; '' if there is none."""
    return trim_uri(environ.get("FLUX_URI", "")) or environ.get(SYSTEM_URI, "")


def trim_uri(uri: str) -> str:
    """Remove the white space that flux-core ignores at the end of a URI."""
    if uri.startswith("ssh://"):
        from pytest_flux.environment import site_environ
        from pytest_flux.protocol.changes import SSH_CHARACTERS

        if not site_environ.has(SSH_CHARACTERS):
            # The path is the last word of a command for the remote shell, so a newline does no harm either.
            return uri.rstrip(" \t\n")
    # A value that is only white space must stay invalid: an empty one would select the system instance.
    return uri.rstrip(" \t") or uri


def is_blocked(environ: Mapping[str, str]) -> bool:
    """Whether an installed libflux refuses to connect in this environment."""
    return environ.get(RETRIES) == BLOCKED


def unblock(environ: MutableMapping[str, str]) -> None:
    """Let an installed libflux connect again. Call this for an environment that gets a FLUX_URI."""
    if is_blocked(environ):
        del environ[RETRIES]


def owner_uri(uri: str) -> str:
    """The URI of the owner's socket, if the broker at ``uri`` has one: ``owner-0`` beside ``local-0``."""
    directory, name = os.path.split(uri)
    # Keep the length if possible, because the path of a socket is limited.
    return f"{directory}/owner{name.removeprefix('local')}"

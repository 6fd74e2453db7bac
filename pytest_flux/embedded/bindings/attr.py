"""Attributes, hosts, configuration: flux-core's ``attr.c``, ``hosts.c``, ``conf_builtin.c`` and ``version.c``."""

from __future__ import annotations

import errno
import sys
from typing import Any

from pytest_flux.client.hosts import HostMap, InvalidTargetError
from pytest_flux.embedded.bindings.ffi import NULL, chars, fail, put, set_error, text
from pytest_flux.embedded.bindings.handle import Handle
from pytest_flux.embedded.bindings.library import core, function
from pytest_flux.embedded.bindings.rpc import call_json, consume, get_attribute, response_member
from pytest_flux.environment import site_environ
from pytest_flux.protocol.duration import parse_starttime
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.release import parse_release
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os


@function("flux_t *, char * -> char *")
def flux_attr_get(h: Handle, name: Any) -> Any:
    """The value of an attribute: flux_attr_get(3)."""
    key = text(name)
    if key is None:
        return fail(errno.EINVAL, NULL)
    # A client of `flux proxy` may run on another host than the broker. There, the parent's URI must use ssh.
    proxy = os.environ.get("FLUX_PROXY_REMOTE") if key == "parent-uri" else None
    value = get_attribute(h, key)
    if value is None:
        return NULL
    if proxy is not None and value.startswith("local://"):
        value = f"ssh://{proxy}{value[len('local://') :]}"
    return chars(value)


@function("flux_t *, char *, char *, bool, flux_error_t * -> int")
def flux_attr_set_ex(h: Handle, name: Any, val: Any, force: bool, errp: Any) -> int:
    """Set an attribute: flux_attr_get(3)."""
    key, value = text(name), text(val)
    if key is None or value is None:
        return int(fail(errno.EINVAL))
    payload: dict[str, Any] = {"name": key, "value": value}
    if force:
        payload["force"] = True
    future = call_json(h, "attr.set", payload)
    if future is NULL:
        return -1
    done = future.get() is not None
    if not done:
        outcome = future.outcome()
        set_error(errp, (outcome and outcome[1]) or os.strerror(outcome[0] if outcome else errno.EIO))
    future.destroy()
    return 0 if done else -1


@function("flux_t *, char *, char * -> int")
def flux_attr_set(h: Handle, name: Any, val: Any) -> int:
    """Set an attribute: flux_attr_get(3)."""
    return flux_attr_set_ex(h, name, val, False, NULL)


@function("flux_t *, char *, char * -> int")
def flux_attr_set_cacheonly(h: Handle, name: Any, val: Any) -> int:
    """Set an attribute in the handle's cache only, not at the broker: flux_attr_get(3)."""
    known = h.aux.setdefault("attributes", {})
    value = text(val)
    if value is None:
        known.pop(text(name), None)
    else:
        known[text(name)] = value
    return 0


@function("flux_t *, uint32_t * -> int")
def flux_get_rank(h: Handle, rank: Any) -> int:
    """The rank of the broker: flux_get_rank(3)."""
    value = get_attribute(h, "rank")
    if value is None:
        return -1
    rank[0] = int(value)
    return 0


@function("flux_t *, uint32_t * -> int")
def flux_get_size(h: Handle, size: Any) -> int:
    """The number of brokers: flux_get_rank(3)."""
    value = get_attribute(h, "size")
    if value is None:
        return -1
    size[0] = int(value)
    return 0


@function("flux_t *, double * -> int")
def flux_get_instance_starttime(h: Handle, starttime: Any) -> int:
    """When the instance began: flux_get_rank(3)."""
    future = call_json(h, "attr.get", {"name": "broker.starttime"}, 0)
    value = consume(future, response_member, "value")
    if value is None:
        return -1
    starttime[0] = parse_starttime(value)
    return 0


# -- hosts


def _hosts(handle: Handle) -> list[str] | None:
    hosts: list[str] | None = handle.aux.get("hosts")
    if hosts is None:
        value = get_attribute(handle, "hostlist")
        if value is None:
            return None
        hosts = handle.aux["hosts"] = decode_hostlist(value)
    return hosts


@function("flux_t *, uint32_t -> char *")
def flux_get_hostbyrank(h: Handle, rank: int) -> bytes:
    """The host of a broker: hosts.h."""
    if rank == 0xFFFFFFFF:
        return b"any"
    if rank == 0xFFFFFFFE:
        return b"upstream"
    hosts = _hosts(h)
    return chars(hosts[rank]) if hosts and rank < len(hosts) else b"(null)"


@function("flux_t *, char * -> int")
def flux_get_rankbyhost(h: Handle, host: Any) -> int:
    """The lowest rank on a host: hosts.h."""
    hosts, name = _hosts(h), text(host)
    if hosts is None:
        return -1
    return hosts.index(name) if name in hosts else int(fail(errno.ENOENT))


@function("flux_t *, char *, flux_error_t * -> char *")
def flux_hostmap_lookup(h: Handle, targets: Any, errp: Any) -> Any:
    """Convert ranks to their hosts, or hosts to their ranks: hosts.h."""
    hosts = _hosts(h)
    if hosts is None:
        return NULL
    try:
        return chars(HostMap(hosts).lookup(text(targets) or ""))
    except LookupError as error:
        set_error(errp, str(error))
        return fail(errno.EINVAL if isinstance(error, InvalidTargetError) else errno.ENOENT, NULL)


# Configuration, version, and the symbols that MPI debuggers read.


def builtin(name: str) -> str | None:
    """The path that embedded instances use for a built-in setting of flux-core; None if there is no such setting."""
    prefix = os.environ.get("FLUX_INSTALL_PREFIX", sys.prefix)
    lib = f"{prefix}/lib/flux"
    libexec = f"{prefix}/libexec/flux"
    # The directory of this package in which `flux.modprobe` finds rc1, rc3 and the table of modules.
    values = {
        "bindir": f"{prefix}/bin",
        "sbindir": f"{prefix}/sbin",
        "libdir": f"{prefix}/lib",
        "libexecdir": LIBEXEC,
        "datadir": LIBEXEC,
        "datarootdir": f"{prefix}/share",
        "sysconfdir": "/etc",
        "localstatedir": "/var",
        "confdir": "/etc/flux",
        "rundir": "/run/flux",
        "statedir": "/var/lib/flux",
        "jobtap_pluginpath": f"{lib}/job-manager/plugins",
        "connector_path": f"{lib}/connectors",
        "module_path": f"{lib}/modules",
        "exec_path": f"{libexec}/cmd",
        "broker_path": f"{libexec}/cmd/flux-broker",
        "rc1_path": "/etc/flux/rc1",
        "rc3_path": "/etc/flux/rc3",
        "shell_path": f"{libexec}/flux-shell",
        "shell_pluginpath": f"{lib}/shell/plugins",
        "shell_initrc": "/etc/flux/shell/initrc.lua",
        "pmi_library_path": f"{lib}/libpmi.so",
        "lua_path_add": f"{prefix}/share/lua/5.1/?.lua",
        "lua_cpath_add": f"{prefix}/lib/lua/5.1/?.so",
        "python_path": os.path.dirname(os.path.dirname(getattr(sys.modules.get("flux"), "__file__", None) or "")),
        "python_wrapper": f"{libexec}/python",
        "man_path": f"{prefix}/share/man",
        "no_docs_path": f"{prefix}/share/flux/.nodocs",
    }
    return values.get(name)


@function("char *, enum flux_conf_builtin_hint -> char *")
def flux_conf_builtin_get(key: Any, hint: int) -> Any:
    """A value that was fixed when flux-core was built: flux_conf_builtin_get(3)."""
    value = builtin(text(key) or "")
    return fail(errno.EINVAL, NULL) if value is None else chars(value)


@function("-> char *")
def flux_core_version_string() -> bytes:
    """The version of flux-core: flux_core_version(3)."""
    return chars(site_environ.version())


@function("int *, int *, int * -> int")
def flux_core_version(major: Any, minor: Any, patch: Any) -> int:
    """The version of flux-core, as one number: flux_core_version(3)."""
    release = parse_release(site_environ.version())
    for target, value in zip((major, minor, patch), release, strict=True):
        put(target, value)
    return release[0] << 16 | release[1] << 8 | release[2]


# -- functions that are not part of flux-core's API


@function("void * -> void")
def free(ptr: Any) -> None:
    """Do nothing, because Python frees the memory: free(3)."""


@function("ptrdiff_t -> void *")
def unpack_long(num: Any) -> Any:
    """Raise NotImplementedError: this function is only for modules that flux-core's own broker loads."""
    raise NotImplementedError("unpack_long() is for broker modules, which only the broker of flux-core loads")


_debugged = [0]


@function("-> int")
def get_mpir_being_debugged() -> int:
    """Whether an MPI debugger is attached."""
    return _debugged[0]


@function("int -> void")
def set_mpir_being_debugged(v: int) -> None:
    """Set whether an MPI debugger is attached."""
    _debugged[0] = v


@function("-> void")
def MPIR_Breakpoint() -> None:  # noqa: N802
    """Do nothing: MPI debuggers set a breakpoint on this function."""


core.MPIR_being_debugged = 0  # type: ignore[attr-defined]

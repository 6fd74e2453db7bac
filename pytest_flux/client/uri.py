"""Find the URI of an instance: the one in a job, the parent, or the outermost. Convert URIs for other hosts."""

from __future__ import annotations

import errno
import re

from pytest_flux.client.handle import Flux
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import RUN
from pytest_flux.system.unpatched import os

_LOCAL, _SSH = "local://", "ssh://"
_FLUX_CORE_SCHEMES = ("lsf", "openpmix", "slurm")


def local_uri(uri: str) -> str:
    """Convert a URI for use on the instance's own host. Raises ValueError."""
    if uri.startswith(_LOCAL):
        return uri
    if uri.startswith(_SSH):
        return _LOCAL + _path(uri[len(_SSH) :].partition("/")[2])
    raise ValueError(f"Cannot convert JobURI with scheme {uri.partition(':')[0]} to local")


def remote_uri(uri: str, host: str | None = None) -> str:
    """Convert a URI for use on another host. ``host`` is the instance's host, by default ours. Raises ValueError."""
    if uri.startswith(_SSH):
        return uri
    if not uri.startswith(_LOCAL):
        raise ValueError(f"Cannot convert JobURI with scheme {uri.partition(':')[0]} to remote")
    if host is None:
        host = os.uname().nodename
    return _SSH + host + _path(uri[len(_LOCAL) :])


def _path(path: str) -> str:
    return re.sub("/+", "/", "/" + path)


def host_of(uri: str) -> str | None:
    """The host in a URI, if there is one."""
    return uri[len(_SSH) :].partition("/")[0] if uri.startswith(_SSH) else None


def resolve(target: str, *, wait: bool = False, force_local: bool = False) -> str:
    """Find the URI of an instance.

    ``target`` is a URI, ``pid:`` with the id of a process in the instance, or a path of job ids, as in ``ƒabc/ƒdef``,
    which may begin with ``/`` for the outermost instance and contain ``..`` for the parent. With ``wait``, a job need
    not have published its URI yet. At the end of a path, ``?wait`` means the same, and ``?local`` and ``?remote``
    convert the URI. Raises ValueError if there is no URI, OSError if an instance on the way cannot be reached.
    """
    if target.startswith((_LOCAL, _SSH)):
        return target
    place, _, query = target.partition("?")
    wants = set(query.split("&"))
    if {"local", "remote"} <= wants:
        raise ValueError("Only one of 'local' or 'remote' is allowed")
    uri = _find(place, wait=wait or "wait" in wants, force_local=force_local or "local" in wants)
    if "remote" in wants:
        return remote_uri(uri)
    return local_uri(uri) if "local" in wants else uri


def resolve_argument(target: str) -> str:
    """As :func:`resolve`, for the target of a command. If FLUX_URI_RESOLVE_LOCAL is set, the URI is local."""
    if "FLUX_URI_RESOLVE_LOCAL" in os.environ:
        return local_uri(resolve(target, force_local=True))
    return resolve(target)


def _find(target: str, *, wait: bool, force_local: bool) -> str:
    scheme, colon, rest = target.partition(":")
    if colon and scheme == "pid":
        from pytest_flux.client.process_uri import uri_of_process

        return uri_of_process(rest)
    if colon and scheme in _FLUX_CORE_SCHEMES:
        raise ValueError(f"{target}: the {scheme} scheme requires flux-core")
    if colon and scheme != "jobid":
        raise ValueError(f"No plugin for URI scheme {scheme}")
    path = rest if colon else target
    parts = ["/"] if path.startswith("/") else []
    parts += [part for part in path.split("/") if part not in ("", ".")]
    uri: str | None = None
    host: str | None = None
    for part in parts:
        with Flux(uri) as flux:
            if part == "/":
                uri = _root_of(flux)
            elif part == "..":
                uri = _parent_of(flux)
                uri = remote_uri(uri, host) if host else uri
            else:
                uri = _job_uri(flux, part, wait=wait)
                host = host_of(uri)
        if force_local:
            uri, host = local_uri(uri), None
    if uri is None:
        with Flux() as flux:
            uri = flux.getattr("local-uri")
    return uri


def _parent_of(flux: Flux) -> str:
    nested = int(flux.getattr("instance-level")) > 0
    return flux.getattr("parent-uri" if nested else "local-uri")


def _root_of(flux: Flux) -> str:
    if int(flux.getattr("instance-level")) == 0:
        return flux.getattr("local-uri")
    with Flux(flux.getattr("parent-uri")) as parent:
        return _root_of(parent)


def _job_uri(flux: Flux, name: str, *, wait: bool) -> str:
    try:
        jobid = parse_fluid(name)
    except ValueError:
        raise ValueError(f"{name} is not a valid Flux jobid") from None
    try:
        uri = _wait_for_uri(flux, jobid) if wait else _known_uri(flux, jobid, name)
    except FluxError as error:
        if error.errnum == errno.ENOENT:
            raise ValueError(f"jobid {name} not found") from None
        raise
    if not uri:
        raise ValueError(f"URI not found for job {name}")
    return uri


def _known_uri(flux: Flux, jobid: int, name: str) -> str | None:
    job = flux.jobs.get(jobid, ("state", "annotations"))
    if job["state"] != RUN:
        raise ValueError(f"jobid {name} is not running")
    uri = job.get("annotations", {}).get("user", {}).get("uri")
    return None if uri is None else str(uri)


def _wait_for_uri(flux: Flux, jobid: int) -> str | None:
    for event in flux.jobs.watch(jobid):
        if event["name"] == "memo" and "uri" in event["context"]:
            return str(event["context"]["uri"])
        if event["name"] == "finish":
            break
    return None

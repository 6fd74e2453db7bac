"""Opening handles: flux-core's ``flux_open(3)``, with the connectors ``local`` (and ``ssh``), ``fd`` and ``loop``."""

from __future__ import annotations

import errno
import re
from typing import Any

from pytest_flux.client.connection import default_uri
from pytest_flux.embedded.bindings.constants import FLUX_O_MATCHDEBUG, FLUX_O_TRACE
from pytest_flux.embedded.bindings.ffi import NULL, fail, set_error, text
from pytest_flux.embedded.bindings.handle import OPEN_FLAGS, Handle
from pytest_flux.embedded.bindings.library import function
from pytest_flux.embedded.bindings.rpc import get_attribute
from pytest_flux.embedded.bindings.wire import LoopWire, Wire
from pytest_flux.system.unpatched import os


def open_handle(uri: str | None, flags: int = 0) -> Handle:
    """Open a handle for a URI, or for a path such as ``..`` (the parent instance). Raises OSError or ValueError."""
    if uri is None:
        # An empty FLUX_URI is an error here, as in flux_open(). (Our commands treat it as unset.)
        uri = os.environ.get("FLUX_URI", default_uri())
    elif uri.startswith((".", "/")):
        uri = ancestor_uri(uri)
    if "FLUX_HANDLE_TRACE" in os.environ:
        flags |= FLUX_O_TRACE
    if "FLUX_HANDLE_MATCHDEBUG" in os.environ:
        flags |= FLUX_O_MATCHDEBUG
    scheme = uri.partition("://")[0]
    # RFC 3986, section 3.1.
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9+.-]*", scheme):
        raise OSError(errno.EINVAL, f"Invalid connector scheme '{scheme}'")
    if scheme == "loop":
        handle = Handle(LoopWire(), flags)
        # There is no broker to ask for attributes. flux-core's connector_loop.c has the same values.
        handle.aux["attributes"] = {"rank": "0", "size": "1"}
        return handle
    if scheme not in ("fd", "local", "ssh"):
        raise OSError(errno.ENOENT, f"Unable to find connector name '{scheme}'")
    try:
        return Handle(Wire(uri), flags)
    except FileNotFoundError:
        raise OSError(errno.ENOENT, f"broker socket {uri.partition('://')[2]} was not found") from None
    except ValueError as error:
        raise OSError(errno.EINVAL, str(error)) from None


@function("char *, int, flux_error_t * -> flux_t *")
def flux_open_ex(uri: Any, flags: int, error: Any) -> Any:
    """Connect to a broker; a failure also gives an error text: flux_open(3)."""
    if flags & ~OPEN_FLAGS:
        set_error(error, "invalid flags specified")
        return fail(errno.EINVAL, NULL)
    try:
        return open_handle(text(uri), flags)
    except OSError as failure:
        set_error(error, failure.strerror or str(failure))
        return fail(failure.errno or errno.EIO, NULL)


@function("char *, int -> flux_t *")
def flux_open(uri: Any, flags: int) -> Any:
    """Connect to a broker: flux_open(3)."""
    return flux_open_ex(uri, flags, NULL)


# -- parent instances


def ancestor_uri(path: str) -> str:
    """The URI of the instance at ``.``, ``..`` (its parent), ``../..`` or ``/`` (the root). Raises OSError."""
    if path.startswith("/") and path != "/":
        raise OSError(errno.EINVAL, f"{path}: invalid URI")
    elements = [element for element in path.split("/") if element]
    for element in elements:
        if element not in (".", ".."):
            raise OSError(errno.EINVAL, f"{path}: invalid URI path element '{element}'")
    handle = open_handle(None)
    try:
        level = int(_required(handle, "instance-level"))
        parents = level if path == "/" else min(elements.count(".."), level)
        uri = default_uri()
        for _ in range(parents):
            uri = _required(handle, "parent-uri")
            handle.release()
            handle = open_handle(uri)
        return uri
    finally:
        handle.release()


def _required(handle: Handle, name: str) -> str:
    value = get_attribute(handle, name)
    if value is None:
        raise OSError(errno.ENOENT, f"Failed to get {name} attribute: {os.strerror(errno.ENOENT)}")
    return value

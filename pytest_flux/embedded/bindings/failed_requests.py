"""Record the failed requests whose error reaches the user's code, for the report and the filters of a test."""

from __future__ import annotations

import errno
import sys
from types import FrameType

from pytest_flux.findings import failed_calls
from pytest_flux.system.package import PACKAGE
from pytest_flux.system.unpatched import os

_BINDINGS = ("flux.", "_flux.", "pytest_flux.embedded.bindings.")
_ON_BEHALF_OF_BINDINGS = ("threading", "collections.abc")
"""These run the threads of FluxExecutor, and the ``get()`` and ``in`` of a KVS directory."""

_ANY = range(sys.maxsize)
_HANDLED = {
    "flux.kvs.exists": (errno.ENOENT, errno.EISDIR),
    "flux.kvs.isdir": (errno.ENOENT, errno.EISDIR),
    "flux.kvs.get": (errno.EISDIR,),
    "flux.job.Jobspec._validate_hosts": (errno.ENOENT,),
    "flux.job.info.__init__": _ANY,
    "flux.job.kvslookup.job_kvs_lookup": (errno.ENOENT,),
    "flux.job.kvslookup._get": _ANY,
    "flux.job.list.get_job": (errno.ENOENT,),
    "flux.job.list.get_jobs": (errno.ENOENT,),
    "flux.job.validator.plugins.feasibility.validate": _ANY,
    "flux.modprobe._broker_getenv": _ANY,
    "flux.modprobe._remove": (errno.ENOENT,),
    "flux.modprobe.attr_get": (errno.ENOENT,),
    "flux.resource.list._list_cb": (errno.ENOSYS,),
    "flux.resource.status.get_allocated_ranks": _ANY,
    "flux.resource.status.get_housekeeping_ranks": _ANY,
    "flux.subprocess._maybe_sign": _ANY,
    "pytest_flux.embedded.bindings.job._instance_time": (errno.ENOENT,),
}
"""The functions of the bindings that handle these errors themselves."""


def record(uri: str, topic: str, errnum: int, text: str | None) -> None:
    """Record an error that this thread is reading from a future."""
    # The broker records the submissions that it rejects.
    is_rejection = topic == "job-ingest.submit" and errnum not in (errno.ENOSYS, errno.ECONNRESET)
    if is_rejection or text == "there are no more waitable jobs":
        return
    if (frame := _find_caller(errnum)) is not None:
        caller = f"{frame.f_code.co_filename}:{frame.f_lineno}"
        call = failed_calls.FailedCall(failed_calls.REQUEST, topic, errnum, text or os.strerror(errnum), caller)
        failed_calls.record(call._replace(is_disconnected=errnum in failed_calls.DISCONNECTED), uri)


def _find_caller(errnum: int) -> FrameType | None:
    """The user's frame that has called the bindings; None if the error does not reach the user."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith(_BINDINGS):
            is_ours = module in _ON_BEHALF_OF_BINDINGS or frame.f_code.co_filename.startswith(f"{PACKAGE}/")
            return None if is_ours else frame
        # The method get_job() of a future has the name of the function, but passes its error on.
        is_method = frame.f_code.co_name == "get_job" and frame.f_code.co_varnames[0] == "self"
        if not is_method and errnum in _HANDLED.get(f"{module}.{frame.f_code.co_name}", ()):
            return None
        frame = frame.f_back
    return None

"""Runs a broker module that is written in Python, in a process of its own.

Embedded brokers start this program if flux-core's own loader is not installed.

A broker module defines ``mod_main(h, *args)``, or one class that is derived from ``flux.brokermod.BrokerModule``.
"""

from __future__ import annotations

import errno
import sys
import traceback
from importlib import import_module

from pytest_flux.embedded.bindings.core import ffi, lib
from pytest_flux.environment.python_path import NO_FLUX
from pytest_flux.system.unpatched import os


def main(path: str) -> int:
    """Run the module in the file ``path``, for the broker whose URI is in FLUX_MODULE_URI."""
    try:
        flux = import_module("flux")
    except ImportError:
        traceback.print_exc()
        return NO_FLUX
    handle = flux.Flux(url=os.environ["FLUX_MODULE_URI"])
    arguments, error = ffi.new("char **"), ffi.new("flux_error_t[1]")
    if lib.flux_module_initialize(handle.handle, arguments, error) < 0:
        return _print_error(error)
    words = ffi.string(arguments[0]).decode().split() if arguments[0] else []
    if lib.flux_module_register_handlers(handle.handle, error) < 0:
        return _print_error(error)
    if lib.flux_module_finalize(handle.handle, _run(path, handle, words), error) < 0:
        return _print_error(error)
    return 0


def _run(path: str, handle: object, words: list[str]) -> int:
    """Run the module until it ends. Returns 0, or an errno if the module raised an exception.

    An OSError gives its own errno, a ValueError gives EINVAL, and other exceptions give ECONNRESET, as in flux-core.
    """
    try:
        module = _import(path)
        import_module("flux.brokermod").resolve_entry_point(module)(handle, *words)
    except ValueError as error:
        sys.stderr.write(f"{os.path.basename(path)}: {error}\n")
        return errno.EINVAL
    except OSError as error:
        return error.errno or errno.ECONNRESET
    except Exception:  # noqa: BLE001 - the module may raise anything
        traceback.print_exc()
        return errno.ECONNRESET
    return 0


def _import(path: str) -> object:
    try:
        return import_module("flux.importer").import_path(path)
    except OSError:
        # The errno alone would read as if the module's own file were missing.
        traceback.print_exc()
        raise


def _print_error(error: object) -> int:
    sys.stderr.write(f"module-python-exec: {ffi.string(error[0].text).decode()}\n")  # type: ignore[index]
    return 1

"""A new interpreter from which brokers are forked: the fork server, or the starter in a sandbox."""

from __future__ import annotations

import gc
import sys
from contextlib import suppress
from importlib import import_module

from pytest_flux.environment.user_coverage import unwanted_variables
from pytest_flux.system.package import PACKAGE
from pytest_flux.system.unpatched import os

_PROGRAM = """\
import gc, sys
gc.disable()
if not sys.flags.safe_path:
    del sys.path[0]
sys.path += [place for place in {path!r} if place not in sys.path]
from importlib.util import module_from_spec, spec_from_file_location
spec = spec_from_file_location("pytest_flux", {package!r} + "/__init__.py", submodule_search_locations=[{package!r}])
sys.modules["pytest_flux"] = package = module_from_spec(spec)
spec.loader.exec_module(package)
from {module} import {function}
{function}(*{arguments!r})
"""
# Modules that sessions need. They are imported before the first fork.
_MODULES = (
    "pytest_flux.embedded.broker.main",
    "pytest_flux.launcher.control",
    "pytest_flux.launcher.pmi_service",
    "pytest_flux.launcher.session",
    "pytest_flux.launcher.supervisor",
)
# Modules for instances with a virtual clock. Their nested instances are forked too, and need all but the first.
_CLOCK_MODULES = (
    "pytest_flux.embedded.broker.clock.service",
    "pytest_flux.client.job_archive",
    "pytest_flux.embedded.broker.jobs.archive",
    "pytest_flux.embedded.broker.services.heartbeat",
    "pytest_flux.storage.content_sqlite",
    "shutil",
)
# The folders from which `flux` commands import, apart from the top of `embedded`.
_OF_COMMANDS = (
    *("embedded/commands", "embedded/pedantic"),
    *("reactor", "client", "findings", "environment", "system", "protocol"),
)


def command(module: str, function: str, *arguments: object) -> list[str]:
    """The command line of an interpreter that calls a function of this package."""
    path = [place for place in sys.path if os.path.isabs(place)]
    program = _PROGRAM.format(path=path, package=PACKAGE, module=module, function=function, arguments=arguments)
    return [sys.executable, "-c", program]


def environ() -> dict[str, str]:
    """The environment for :func:`command`."""
    # Leave out PYTHONPATH: the program adds its directories to sys.path, after the standard places.
    # And the interpreter must not end with the test that happens to start it, or with that test's instance.
    unwanted = ("PYTHONPATH", "PYTEST_FLUX_STARTED_BY", "FLUX_START_URI", *unwanted_variables())
    kept = {name: value for name, value in os.environ.items() if name not in unwanted}
    # It must encode paths and variables as we do, even if that test has set another locale.
    return {**kept, "PYTHONUTF8": "1"} if sys.getfilesystemencoding() == "utf-8" else kept


def compile_commands() -> None:
    """Save the bytecode of the `flux` command, which it cannot do in a sandbox. Without it, it takes twice as long.

    pip saves the bytecode when it installs a package, but uv and editable installs do not.
    """
    import compileall

    if not sys.dont_write_bytecode and os.access(f"{PACKAGE}/__pycache__", os.W_OK):
        compileall.compile_dir(f"{PACKAGE}/embedded", maxlevels=0, quiet=2)
        for folder in _OF_COMMANDS:
            compileall.compile_dir(f"{PACKAGE}/{folder}", quiet=2)


def preload_clock() -> None:
    """Import the virtual clock once, rather than in each broker of each instance that has one."""
    try:
        for module in _CLOCK_MODULES:
            __import__(module)
    except ImportError:
        # The broker that needs the module reports the error.
        return


def preload() -> None:
    """Import the modules that sessions and brokers use, so that all of them share the memory."""
    from pytest_flux.embedded.broker import main

    try:
        for module in _MODULES:
            import_module(module)
        main.preload()
    except ImportError:
        # Ignore the error: the session that needs the module reports it.
        pass
    # For prctl(2), in optional_features.py. Python can be built without this module.
    with suppress(ImportError):
        import_module("_ctypes")
    # The program has disabled the collector, because imports create many objects and little garbage.
    gc.freeze()
    gc.enable()

"""The rule for which module a process gets below ``import flux``: Flux's C module, or our replacement.

The replacement works with every broker, but it cannot sign jobs and lacks some C functions. The C module knows
nothing of a virtual clock, a guest's login node or fake nodes. A process can import only one of them.

Our ``_flux`` comes first on the path (``python_path.py``). If it finds a C module that can be loaded, it calls
:func:`keeps_c_module`. So the choice is made once, at the first import, in the same way for pytest, its children and
jobs. Flux's own programs never get here, because the `flux` command puts its directory before ours.

Together with the plugin's advice, the first of these rules that matches decides:

1. Bindings that are older than ``OLDEST`` keep the C module.
2. ``PYTEST_FLUX_BINDINGS`` names the module.
3. A simulated environment (:func:`is_simulated`) gets the replacement.
4. A run with ``--flux-uri``, ``--flux-attach``, or a real Flux as ``--flux-broker`` keeps the C module.
5. An import before the tests run gets the replacement only with ``--flux-bindings``.
6. A run in which some tests have ``broker="system"``, and none has a clock or a guest, keeps the C module.
7. ``--flux-bindings``, or a test with a clock or a guest that uses the bindings, gets the replacement.
8. All others keep the C module.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from types import ModuleType

from pytest_flux import _host
from pytest_flux.environment import clock_socket, fake_node, login_node, site_environ
from pytest_flux.protocol.changes import PYPI_BINDINGS
from pytest_flux.protocol.release import parse_release
from pytest_flux.system.unpatched import os

VARIABLE = "PYTEST_FLUX_BINDINGS"

OLDEST = PYPI_BINDINGS.since
"""The oldest release whose Python files work with the replacement."""

advisers: list[Callable[[], bool]] = []
"""For each open ``bindings.importable()`` block, a function that tells whether it needs the replacement."""

declined: list[ModuleType] = []
"""The C module, if this process has loaded it but chosen the replacement, which may then borrow from it."""

_SIMULATED = (
    clock_socket.VARIABLE,
    fake_node.HOST,
    site_environ.HOSTS_FILE,
    site_environ.VERSION,
    site_environ.ASCII_ONLY,
)


def keeps_c_module() -> bool:
    """Whether this process keeps the C module that it has just loaded. Raises ValueError."""
    if not wants_replacement() or _is_too_old(loaded_c_version() or OLDEST):
        return True
    declined[:] = [sys.modules["_flux._core"]]
    return False


def wants_replacement() -> bool:
    """Whether this process should use the replacement even if there is a C module. Raises ValueError."""
    if given := os.environ.get(VARIABLE):
        if given not in ("installed", "replacement"):
            raise ValueError(f"invalid {VARIABLE}={given!r}; valid values: installed, replacement")
        return given == "replacement"
    return is_simulated(os.environ) or any(advise() for advise in advisers) or _host.current().needs_replacement()


def is_simulated(environ: Mapping[str, str]) -> bool:
    """Whether an environment has a clock, a login node or a site that only the replacement knows about."""
    return any(name in environ for name in _SIMULATED) or _has_simulated_login(environ)


def _has_simulated_login(environ: Mapping[str, str]) -> bool:
    """Whether an embedded instance plays the system instance. A real one has no second socket for its owner."""
    uri = environ.get(login_node.SYSTEM_URI, "")
    return bool(uri) and os.path.exists(login_node.owner_uri(uri).removeprefix("local://"))


def loaded_c_version() -> str | None:
    """The version of the C module that this process has imported; None if it has not imported one."""
    core = sys.modules.get("_flux._core")
    if core is None or not str(getattr(core, "__file__", "")).endswith(".so"):
        return None
    return str(core.ffi.string(core.lib.flux_core_version_string()).decode())


def remedy(version: str) -> str:
    """What the user must do so that a process with the C module of this version gets the replacement."""
    if _is_too_old(version):
        return f"put flux-python {OLDEST} or newer on Python's path instead of these bindings"
    if os.environ.get(VARIABLE) == "installed":
        return f"unset {VARIABLE}"
    if os.environ.get(VARIABLE):
        return "call pytest_flux.bindings.enable() just before the first `import flux`"
    return _host.current().replacement_remedy() or f"set {VARIABLE}=replacement"


def _is_too_old(version: str) -> bool:
    return parse_release(version) < parse_release(OLDEST)

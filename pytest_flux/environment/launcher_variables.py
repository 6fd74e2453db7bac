"""Hide the variables of an MPI launcher that has started this process, as `flux start` does from its programs.

With them, the tasks of an MPI job look for the launcher's server instead of Flux's, and fail or hang. They must stay
in ``os.environ``, because MPI in this process aborts without them.
"""

from __future__ import annotations

import pytest_flux
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping


def without_inherited(environ: Mapping[str, str]) -> dict[str, str]:
    """Return ``environ`` without the launcher's values. Those that a test has added or changed stay."""
    inherited = pytest_flux._LAUNCHER_VARIABLES
    return {name: value for name, value in environ.items() if name not in inherited or inherited[name] != value}


def without_copied(environ: Mapping[str, str]) -> Mapping[str, str]:
    """The same for a test's own mapping, if it is a copy of ``os.environ``. Any other one is what the test wants."""
    inherited = pytest_flux._LAUNCHER_VARIABLES
    names = inherited.keys() & os.environ.keys()
    is_copy = names and "PATH" in environ and names <= environ.keys()
    return without_inherited(environ) if is_copy else environ

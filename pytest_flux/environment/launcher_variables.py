"""Hide the variables of an MPI launcher that has started this process, as `flux start` does from its programs.

With them, the tasks of an MPI job look for the launcher's server instead of Flux's, and fail or hang. They must stay
in ``os.environ``, because MPI in this process aborts without them.
"""

from __future__ import annotations

from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

_PREFIXES = ("PMI_", "PMIX_", "PALS_")
_OF_A_TASK = ("PMI_FD", "PMI_ID", "PMI_RANK", "PMIX_NAMESPACE", "PMIX_RANK", "PALS_APID", "PALS_RANKID")
_inherited: dict[str, str] = {}


def remember() -> None:
    """Record the present values as the launcher's. The package calls this when it is imported."""
    # Without a launcher, such variables are the user's settings for MPI, like PMIX_MCA_gds=hash in a container.
    if any(name in os.environ for name in _OF_A_TASK):
        _inherited.update({name: value for name, value in os.environ.items() if name.startswith(_PREFIXES)})


def without_inherited(environ: Mapping[str, str]) -> dict[str, str]:
    """Return ``environ`` without the launcher's values. Those that a test has added or changed stay."""
    return {name: value for name, value in environ.items() if name not in _inherited or _inherited[name] != value}


def without_copied(environ: Mapping[str, str]) -> Mapping[str, str]:
    """The same for a test's own mapping, if it is a copy of ``os.environ``. Any other one is what the test wants."""
    names = _inherited.keys() & os.environ.keys()
    is_copy = names and "PATH" in environ and names <= environ.keys()
    return without_inherited(environ) if is_copy else environ

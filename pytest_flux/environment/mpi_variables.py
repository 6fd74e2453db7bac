"""Hide the variables of an MPI launcher that has started this process, as `flux start` does from its programs.

With them, the tasks of an MPI job look for the launcher's server instead of Flux's, and fail or hang. They must stay
in ``os.environ``, because MPI in this process aborts without them. So the tested code passes them on to its jobs.
Inside ``environ()``, each one therefore has a *flag*, a variable with the same value, by which job shells remove it.

``job.env`` shows the variables, although the tasks lack them. One that is named in ``submit(env={...})`` does reach
the tasks. An inherited I_MPI_PMI_LIBRARY is hidden too, because Intel MPI aborts with it.
"""

from __future__ import annotations

from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, MutableMapping

_PREFIXES = ("PMI_", "PMIX_", "PALS_")
_OF_A_TASK = ("PMI_FD", "PMI_ID", "PMI_RANK", "PMIX_NAMESPACE", "PMIX_RANK", "PALS_APID", "PALS_RANKID")
# A site's module points this at Slurm's library, with which Intel MPI aborts in a Flux job.
_INTEL_LIBRARY = "I_MPI_PMI_LIBRARY"
_FLAG = "PYTEST_FLUX_OF_LAUNCHER_"
_inherited: dict[str, str] = {}


def _has_launcher_prefix(name: str) -> bool:
    # PMIX_MCA_* are the user's settings, like PMIX_MCA_gds=hash in a container.
    return name.startswith(_PREFIXES) and not name.startswith("PMIX_MCA_")


def remember() -> None:
    """Record the present values as the launcher's. The package calls this when it is imported."""
    # Without a launcher, the variables with these prefixes are the user's settings for MPI.
    if any(name in os.environ for name in _OF_A_TASK):
        _inherited.update({name: value for name, value in os.environ.items() if _has_launcher_prefix(name)})
    if _INTEL_LIBRARY in os.environ and not _was_set_here(_INTEL_LIBRARY):
        _inherited[_INTEL_LIBRARY] = os.environ[_INTEL_LIBRARY]


def _was_set_here(name: str) -> bool:
    """Whether this process is known to have started with another value."""
    from pytest_flux.system.process_table import environment_of

    at_start = environment_of(os.getpid())
    return bool(at_start) and os.fsencode(f"{name}={os.environ[name]}") not in at_start.split(b"\0")


def chosen_names() -> list[str]:
    """The variables that could be a launcher's, but have the user's values."""
    return [name for name in without_inherited(os.environ) if name == _INTEL_LIBRARY or _has_launcher_prefix(name)]


def forget(names: Iterable[str]) -> None:
    """Stop hiding these variables."""
    for name in names:
        _inherited.pop(name, None)


def without_inherited(environ: Mapping[str, str]) -> dict[str, str]:
    """Return ``environ`` without the launcher's values. Those that a test has added or changed stay."""
    hidden = _inherited | _flags_for(_inherited)
    return {name: value for name, value in environ.items() if name not in hidden or hidden[name] != value}


def with_flags(environ: Mapping[str, str]) -> dict[str, str]:
    """Return ``environ`` with a flag for each of the launcher's values in it."""
    return {**environ, **_flags_for(environ)}


def _flags_for(environ: Mapping[str, str]) -> dict[str, str]:
    return {f"{_FLAG}{name}": value for name, value in _inherited.items() if environ.get(name) == value}


def remove_flagged(environ: MutableMapping[str, str]) -> None:
    """Remove the flags from a job's environment, and their variables unless the submitter has changed those.

    ``embedded/libexec/shell-rc/launcher-variables.lua`` does the same in flux-core's job shell.
    """
    for flag in [name for name in environ if name.startswith(_FLAG)]:
        name = flag.removeprefix(_FLAG)
        if environ.pop(flag) == environ.get(name):
            del environ[name]


def without_copied(environ: Mapping[str, str]) -> Mapping[str, str]:
    """The same for a test's own mapping, if it is a copy of ``os.environ``. Any other one is what the test wants."""
    if not _inherited or "PATH" not in environ:
        return environ
    # Tests remove Intel's variable from their copies, so it proves nothing.
    if names := (_inherited.keys() & os.environ.keys()) - {_INTEL_LIBRARY}:
        is_copy = names <= environ.keys()
    else:
        is_copy = _INTEL_LIBRARY in os.environ and len(os.environ.keys() & environ.keys()) > len(os.environ) / 2
    return without_inherited(environ) if is_copy else environ

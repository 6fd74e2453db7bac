"""The changes that a tool made to the environment of a job, for snapshots.

A job inherits its submitter's whole environment, which differs between machines and runs. So a snapshot shows only
the differences from the environment that the submitter started with, and none of those that Flux, pytest, shells
and this package make. It also shows the variables that the submission names, or it would depend on whether the user's
shell happens to export the same value.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from pytest_flux.environment import python_path, topology
from pytest_flux.environment.child_environment import (
    CLOCK_COMMANDS,
    NODE_COMMANDS,
    SSH_COMMANDS,
    STARTUP,
    is_for_late_stand_ins,
    is_in_any_installation,
)
from pytest_flux.environment.login_shell import keep_directories
from pytest_flux.environment.mpi_variables import without_inherited
from pytest_flux.environment.stand_ins.shell_list import SHELL_RC
from pytest_flux.instance import run_command
from pytest_flux.launcher.scheduler import SCHEDULER_VARIABLES
from pytest_flux.system.package import PACKAGE
from pytest_flux.system.unpatched import os

_AUTOMATIC = re.compile(
    r"_|SHLVL|PWD|OLDPWD|LC_CTYPE|COLUMNS|LINES|PS[12]|HOSTNAME|MANPATH|LUA_C?PATH|(PYTEST|COV_CORE|PMIX?)_.*"
    r"|FLUX_(URI|START_URI|ENCLOSING_ID|TERMINUS_SESSION|KVS_NAMESPACE|RC_EXTRA|FAKE_HOSTNAME|PROXY_REMOTE"
    r"|LOCAL_CONNECTOR_RETRY_COUNT|PYTHONPATH_ORIG"
    r"|(CONNECTOR|EXEC|MODULE|PMI_LIBRARY)_PATH|(TASK|HANDLE)_.*|JOB_(ID|ID_PATH|SIZE|NNODES|RANKS|TMPDIR))"
)
_SET_BY_JOB_SHELL = re.compile(r"TMPDIR|CUDA_DEVICE_ORDER|(CUDA|ROCR)_VISIBLE_DEVICES|(SLURM|I_MPI_PMI)_.*")
_PERSONAL = re.compile(r"HOME|USER|LOGNAME|SHELL|TMPDIR|.*(PATH|TOKEN|SECRET|PASSWORD|PASSWD|CREDENTIAL|_KEY).*")
"""If a submission gives one of these its inherited value, it has copied that, and a snapshot must not contain it."""
_LIBRARIES_OF_FLUX = re.compile(r"/lib(64)?/flux(/|$)")
_ON_SEARCH_PATHS = (
    CLOCK_COMMANDS,
    NODE_COMMANDS,
    SHELL_RC,
    SSH_COMMANDS,
    STARTUP,
    python_path.REPLACEMENT,
    python_path.FALLBACK,
)


def changes(
    environ: Mapping[str, str],
    inherited: Mapping[str, str],
    rundirs: Sequence[str],
    named: Collection[str] = (),
    *,
    is_inner: bool,
) -> Iterator[str]:
    """Describe how ``environ`` differs from ``inherited``: ``NAME=VALUE``, ``-NAME``, or ``-*`` as for ``--env``.

    ``rundirs`` are those of the instances, and ``named`` are the variables that the submission has set. With
    ``is_inner``, ``inherited`` belongs to the enclosing job.
    """

    def is_chosen(name: str) -> bool:
        # Some shells drop variables whose names are not identifiers, such as exported bash functions.
        is_automatic = _AUTOMATIC.fullmatch(name) or (is_inner and _SET_BY_JOB_SHELL.fullmatch(name))
        return name.isidentifier() and not is_automatic and name not in SCHEDULER_VARIABLES

    inherited, environ = without_inherited(inherited), without_inherited(environ)
    for each in (inherited, environ):
        # Compare the user's BASH_ENV, not ours.
        keep_directories(each, [])
        topology.withdraw(each)
    ours = tuple(f"{directory}/" for directory in (PACKAGE, *rundirs))
    old, new = (
        {name: kept for name, value in each.items() if is_chosen(name) and (kept := _without(name, value, ours))}
        for each in (inherited, environ)
    )
    removed = sorted(old.keys() - new.keys())
    # A list of all removed variables would describe the machine.
    is_cleared = len(removed) > len(old) / 2
    yield from ["-*"] if is_cleared else (f"-{name}" for name in removed)
    repeated = {name for name in named if name in old and new.get(name) == old[name]}
    if len(repeated) > len(old) / 2:
        # A copy of the whole environment names everything, and may contain secrets.
        repeated = set()
    for name, entries in sorted(new.items()):
        if name in repeated and not _PERSONAL.fullmatch(name):
            yield f"{name}={':'.join(entries)}"
        elif is_cleared or entries != old.get(name):
            yield f"{name}={':'.join(_abbreviated(entries, old.get(name, []), f'${name}'))}"


def _abbreviated(entries: list[str], inherited: list[str], reference: str) -> list[str]:
    """Replace ``inherited`` by ``reference``, if ``entries`` contains all of it in the same order."""
    if not inherited:
        return entries
    for start in range(len(entries)):
        if entries[start : start + len(inherited)] == inherited:
            return [*entries[:start], reference, *entries[start + len(inherited) :]]
    return entries


def _provides_flux(directory: str) -> bool:
    # In a dump, the command of the pytest run is already gone.
    return f"/{run_command.PREFIX}" in directory or os.path.isfile(f"{directory}/flux")


def _without(name: str, value: str, ours: tuple[str, ...]) -> list[str]:
    """Return the entries of a search path, or else the value as the only entry, except for our own directories."""
    entries = value.split(":") if name.endswith("PATH") else [value]
    # The command `flux` moves its own directory to the front of PATH.
    entries = [each for each in entries if name != "PATH" or not _provides_flux(each)]
    entries = [each for each in entries if not run_command.is_of_stand_in(each) and not is_for_late_stand_ins(each)]
    entries = [each for each in entries if not is_in_any_installation(each, *_ON_SEARCH_PATHS)]
    return [each for each in entries if not f"{each}/".startswith(ours) and not _LIBRARIES_OF_FLUX.search(each)]

"""The file that lists a test's stand-ins, so that job shells can add those that a job's environment lacks.

A tool may copy its environment before the test calls ``program()``. So every environment names the list, which exists
only while there is a stand-in. ``instance/programs/listing.py`` writes it. This module reads it for embedded job
shells, and ``embedded/libexec/shell-rc/late-stand-ins.lua`` follows the same rules for those of flux-core.

Each line has three fields, and the newest stand-in comes first:

* The ids of the jobs that were submitted before the stand-in, and keep the real program. The ids of a nested instance
  are unknown, so all of its jobs get the stand-in.
* The owners whose jobs get the stand-in, or nothing for all jobs.
* The directory of the executable.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from pytest_flux.environment import scratch
from pytest_flux.environment.child_environment import NODE_COMMANDS, entries, is_for_late_stand_ins, withdraw
from pytest_flux.environment.login_shell import keep_directories, kept_directories
from pytest_flux.environment.stand_ins.search_path import add_to_path
from pytest_flux.environment.stand_ins.stand_in import BY_PATH_SUFFIX, REPLACES_SUFFIX
from pytest_flux.system.unpatched import open, os

VARIABLE = "PYTEST_FLUX_STAND_INS"
"""The path of the list."""

OWNER = "PYTEST_FLUX_STAND_INS_OF"
"""In a shared or attached instance, the test or fixture that an environment belongs to."""

SHELL_RC = f"{os.path.dirname(NODE_COMMANDS)}/shell-rc"
"""The directory on ``FLUX_SHELL_RC_PATH`` that makes the job shells of flux-core read the list."""

NAME = "pytest-flux-stand-ins"


def path_in(rundir: str) -> str:
    """The list of the process that has started an instance. Job shells read it whatever the environment says."""
    return f"{scratch.directory_of(rundir)}/{NAME}"


def format_line(earlier_jobs: Iterable[int], owners: Iterable[str], directory: str) -> bytes:
    """The line for one stand-in."""
    return os.fsencode(f"{','.join(map(str, earlier_jobs))} {','.join(owners)} {directory}\n")


def add_late_stand_ins(environ: dict[str, str], job_id: int, rundir: str) -> None:
    """Give a job the listed stand-ins, unless its environment already has one of the same name."""
    # The links for programs outside jobs would also give the stand-in to a job that is older.
    withdraw(environ, "late", *filter(is_for_late_stand_ins, entries(environ, "PATH")))
    late = list(_directories_for(environ, job_id, rundir))
    if not late:
        return
    names = {None, *map(_name_of, kept_directories(environ))}
    added = []
    for directory in late:
        if (name := _name_of(directory)) not in names:
            names.add(name)
            added.append(directory)
    if VARIABLE in environ and "PATH" in environ:
        add_to_path(environ, *added)
    elif added:
        # The job has chosen its own environment, so its PATH changes only if that hides the stand-in.
        keep_directories(environ, [*added, *kept_directories(environ)])
    for directory in added:
        if os.path.exists(f"{directory}/.inherited"):
            # See replace_function() in instance/programs/executable.py.
            environ.pop(f"BASH_FUNC_{_name_of(directory)}%%", None)


def _directories_for(environ: Mapping[str, str], job_id: int, rundir: str) -> Iterator[str]:
    """The directories of the listed stand-ins that are meant for a job, the newest first."""
    # Only a nested broker has the variable. It has inherited it from the enclosing job.
    enclosing = os.environ.get(VARIABLE)
    owner = environ.get(OWNER) or os.environ.get(OWNER, "")
    for path in dict.fromkeys([environ.get(VARIABLE) or enclosing, path_in(rundir)]):
        for earlier_jobs, owners, directory in _read(path) if path else []:
            is_earlier = path != enclosing and f",{job_id}," in f",{earlier_jobs},"
            if not is_earlier and (not owners or owner in owners.split(",")):
                yield directory


def _read(path: str) -> list[list[str]]:
    try:
        with open(path, "rb") as file:
            lines = os.fsdecode(file.read()).split("\n")
    except (OSError, ValueError):
        return []
    return [line.split(" ", 2) for line in lines if line.count(" ") >= 2]


def _name_of(directory: str) -> str | None:
    """The name or path that a stand-in replaces; None if the directory has no stand-in, or no longer exists."""
    try:
        with open(f"{directory}/.name", "rb") as file:
            name = os.fsdecode(file.read()).removesuffix("\n")
        return os.readlink(f"{directory}/{name}{REPLACES_SUFFIX}") if name.endswith(BY_PATH_SUFFIX) else name
    except (OSError, ValueError):
        return None

"""Where a stand-in keeps its files and its socket.

A job that waits during a restart keeps its PATH, and a test keeps ``Program.path``. So the stand-ins of a fixture's
own instance lie outside its rundir, in a directory that is removed even if pytest is killed
(``instance/run_command.py``). All others lie in the rundir, if that is ours and has no colon in its path.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.environment import scratch
from pytest_flux.system.directories import make_socket_directory
from pytest_flux.system.optional_features import forbids_programs
from pytest_flux.system.unpatched import os, tempfile, time

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun

_LISTED_PREFIX = "program-"
"""Job shells look for directories with this prefix among the instance's scratch files, newest first."""

_SUFFIX = "@"
"""Lets a pattern of bash tell these directories from all others: see ``embedded/libexec/hide_programs.bash``."""


class StandInDirectory(NamedTuple):
    """A new directory, the path for a socket, and whether both outlive a stop of the instance."""

    path: str
    address: str
    is_lasting: bool


def is_usable(parent: str, run: BrokerRun) -> bool:
    """Whether a directory serves the jobs of a run as well as the rundir would."""
    sandbox = run.sandbox
    if sandbox is not None and not sandbox.has_directory(parent):
        return False
    return not forbids_programs(parent) or forbids_programs(run.rundir)


def make_lasting_directory(parent: str) -> StandInDirectory:
    """Create a directory in ``parent``, which has room for socket names of ten characters."""
    directory = tempfile.mkdtemp(_SUFFIX, _listed_name(), parent)
    return StandInDirectory(directory, f"{parent}/{_socket_name(directory)}", is_lasting=True)


def make_directory_in(run: BrokerRun, *, is_exclusive: bool) -> StandInDirectory:
    """Create a directory among the files of a run, or beside an instance that was not started for tests."""
    if run.engine() is None:
        directory = make_socket_directory(suffix=_SUFFIX)
        return StandInDirectory(directory, f"{directory}/socket", is_lasting=True)
    # In a shared instance, a job may be another test's, so job shells must not find the directory by themselves.
    prefix = _listed_name() if is_exclusive else "shared-"
    if os.pathsep in run.rundir:
        # PATH cannot name a directory in this rundir.
        directory = tempfile.mkdtemp(_SUFFIX, prefix, "/tmp")
        scratch.record(run.rundir, directory)
        return StandInDirectory(directory, f"{directory}/socket", is_lasting=True)
    # The rundir has room for socket names of ten characters.
    directory = tempfile.mkdtemp(_SUFFIX, prefix, scratch.directory_of(run.rundir))
    address = f"{run.rundir}/{_socket_name(directory)}"
    scratch.record(run.rundir, address)
    # If another process has started the brokers, a stop only disconnects from them.
    return StandInDirectory(directory, address, is_lasting=run.pid is None)


def _socket_name(directory: str) -> str:
    return f"p{directory.removesuffix(_SUFFIX)[-8:]}"


def _listed_name() -> str:
    return f"{_LISTED_PREFIX}{time.monotonic_ns():016x}-"


def link_into(run: BrokerRun, directory: StandInDirectory) -> str | None:
    """Let the job shells of our own brokers find a lasting directory. Return the new link, if one is needed."""
    if run.pid is None or not directory.is_lasting:
        return None
    # The link to a long rundir may be gone by the time that we clean up.
    link = f"{os.path.realpath(scratch.directory_of(run.rundir))}/{os.path.basename(directory.path)}"
    os.symlink(directory.path, link)
    return link

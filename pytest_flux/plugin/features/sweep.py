"""``--flux-sweep``: remove what earlier runs have left: instances that were kept alive, and files after crashes.

A directory is a leftover if its marker file names a session that has provably ended; other marked directories are
named and left alone. A process is a leftover if its environment names such a directory. Directories that
``--flux-keep`` has kept are removed only on request.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator

import pytest

from pytest_flux.environment.ownership.of_instance import find_processes
from pytest_flux.environment.ownership.process import Process, end_all
from pytest_flux.instance import run_command
from pytest_flux.instance.rundir_owner import MARKER, Owner, decode_owner
from pytest_flux.launcher.directories.rundir import LINK
from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry, kept_directory
from pytest_flux.system import process_table
from pytest_flux.system.directories import check_private, remove_tree
from pytest_flux.system.unpatched import open, os, tempfile


def pytest_flux_command(config: pytest.Config) -> int | None:
    """Sweep, and print what was found."""
    extent = config.getoption("flux_sweep")
    if not extent:
        return None
    # argparse takes a path that follows --flux-sweep as the option's argument.
    if extent not in ("leftovers", "all") and not os.path.exists(extent):
        raise pytest.UsageError(f"--flux-sweep={extent}: did you mean --flux-sweep=all?")
    for line in sweep(kept=extent == "all"):
        print(line)
    return 0


def sweep(*, kept: bool = False) -> Iterator[str]:
    """Remove all leftovers, and yield a line about each. With ``kept``, also remove what ``--flux-keep`` has kept.

    Raises UsageError if other users may have written the list of instances.
    """
    try:
        instances = InstanceRegistry(kept_directory()).sweep()
    except PermissionError as error:
        raise pytest.UsageError(f"flux: {error.filename}: {error.strerror}") from None
    for directory in sorted({tempfile.gettempdir(), "/tmp"}):
        yield from _sweep_directory(directory, kept=kept)
    for record, outcome in instances:
        yield f"instance at {record.uri}: {outcome}"


def _sweep_directory(directory: str, *, kept: bool) -> Iterator[str]:
    for rundir, owner in _marked(directory, kept=kept):
        if reason := owner.reason_to_spare(rundir):
            yield f"directory {rundir}: left alone ({reason})"
        else:
            yield from _remove(rundir)


def _remove(rundir: str) -> Iterator[str]:
    try:
        status = os.lstat(rundir)
        for pid, name in _kill_processes(rundir):
            yield f"process {pid} ({name}): killed"
        remove_tree(rundir, (status.st_dev, status.st_ino))
    except FileNotFoundError:
        # Its session has just ended in the ordinary way.
        return
    except OSError as error:
        yield f"directory {rundir}: cannot remove: {error.strerror}"
    else:
        yield f"directory {rundir}: removed"


def _marked(directory: str, *, kept: bool) -> Iterator[tuple[str, Owner]]:
    with os.scandir(directory) as entries:
        names = [entry.path for entry in entries if entry.name.startswith(("flux-", run_command.PREFIX))]
    for path in sorted(names):
        try:
            check_private(path)
            values = json.loads(_read_ours(f"{path}/{MARKER}"))
            # If the marker file does not say whether the directory is kept, look for a log: only kept directories
            # have one.
            if values.get("kept", os.path.exists(f"{path}/log")) and not kept:
                continue
            if values["rundir"] == path:
                yield path, decode_owner(values)
        except OSError, ValueError, KeyError, TypeError, AttributeError:
            continue


def _read_ours(path: str) -> bytes:
    """Read a file that belongs to our user and is not a link. Raises OSError."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK)) as file:
        if os.fstat(file.fileno()).st_uid != os.geteuid():
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM), path)
        return file.read()


def _kill_processes(rundir: str) -> list[tuple[int, str]]:
    """Kill the brokers, jobs and programs of an abandoned instance. Return their ids and names."""
    names: dict[int, str] = {}
    # The sweep may have been started from a shell that was once attached to this instance.
    spared = set(process_table.ancestors_of(os.getpid()))

    def find() -> list[Process]:
        found = [process for process in find_processes([rundir, f"{rundir}/{LINK}"]) if process.pid not in spared]
        for process in found:
            names.setdefault(process.pid, process_table.name_of(process.pid))
        return found

    end_all(find)
    return list(names.items())

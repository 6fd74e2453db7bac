"""``--flux-sweep``: remove what earlier runs have left: instances that were kept alive, and files after crashes.

A directory is a leftover if its marker file names a session that has ended. A process is a leftover if its
environment names such a directory. Directories that ``--flux-keep`` has kept are removed only on request.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator

import pytest

from pytest_flux.instance.ownership import MARKER, is_running
from pytest_flux.plugin.sharing.registry import Store, kept_directory
from pytest_flux.system.directories import check_private
from pytest_flux.system.process_table import environment_of
from pytest_flux.system.unpatched import open, os, shutil, tempfile

_GRACE = 2.0


def sweep(*, kept: bool = False) -> Iterator[str]:
    """Remove all leftovers, and yield a line about each. With ``kept``, also remove what ``--flux-keep`` has kept.

    Raises UsageError if other users may have written the list of instances.
    """
    yield from _sweep_leftovers(kept=kept)
    store = Store(kept_directory())
    try:
        records = store.records()
    except PermissionError as error:
        raise pytest.UsageError(f"flux: {error.filename}: {error.strerror}") from None
    for record in records:
        yield f"instance at {record.uri}: {'stopped' if record.process() else 'was gone'}"
    store.stop_all()
    shutil.rmtree(kept_directory(), ignore_errors=True)


def _sweep_leftovers(*, kept: bool) -> Iterator[str]:
    for directory in sorted({tempfile.gettempdir(), "/tmp"}):
        for rundir in _orphaned(directory, kept=kept):
            for pid, name in _kill_processes(rundir):
                yield f"process {pid} ({name}): killed"
            shutil.rmtree(rundir, ignore_errors=True)
            yield f"directory {rundir}: removed"


def _orphaned(directory: str, *, kept: bool) -> Iterator[str]:
    with os.scandir(directory) as entries:
        names = [entry.path for entry in entries if entry.name.startswith("flux-")]
    for path in sorted(names):
        try:
            check_private(path)
            values = json.loads(_read_ours(f"{path}/{MARKER}"))
            # If the marker file does not say whether the directory is kept, look for a log: only kept directories
            # have one.
            if values.get("kept", os.path.exists(f"{path}/log")) and not kept:
                continue
            if values["rundir"] == path and not is_running(values["pid"], values["created"]):
                yield path
        except (OSError, ValueError, KeyError, TypeError):
            continue


def _read_ours(path: str) -> bytes:
    """Read a file that belongs to our user and is not a link. Raises OSError."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK)) as file:
        if os.fstat(file.fileno()).st_uid != os.geteuid():
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM), path)
        return file.read()


def _kill_processes(rundir: str) -> list[tuple[int, str]]:
    """Kill brokers and their children: the processes whose environment names this directory's control service."""
    import psutil

    variable = os.fsencode(f"FLUX_START_URI=local://{rundir}/start")
    killed: dict[psutil.Process, str] = {}
    for process in psutil.process_iter():
        try:
            if variable in environment_of(process.pid).split(b"\0") and process.pid != os.getpid():
                killed[process] = process.name()
                process.kill()
        except (psutil.Error, OSError):
            continue
    # Wait, so that none of them writes to the directory while it is being removed.
    psutil.wait_procs(list(killed), timeout=_GRACE)
    return [(process.pid, name) for process, name in killed.items()]

"""Leave a run directory that stays as we have found it.

Tests and jobs write into such a directory too, so a file is not ours merely because it is new. It is ours if

* it is in the scratch directory (``environment/scratch.py``), or recorded there; or
* Flux fixes its place, its name and type are in the table below, and it was not there before.

The *claim* is a file in the scratch directory that lists the names of that table which were there before. Its name
contains a random token, so that a late cleanup, such as the sweeper's, cannot remove the files of the next session.
It is removed last, so that the next session can finish a cleanup that was interrupted.

If ``bin`` exists before the start, the instance leaves it alone, and does not put it on PATH. Nothing cleans up after
a killed broker that was started with ``-Srundir``, and an old flux-core leaves its ``content.sqlite``.
"""

from __future__ import annotations

import re
import stat
from collections.abc import Collection

from pytest_flux.environment import scratch
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol import job_directory
from pytest_flux.system.directories import make_directory, remove_tree
from pytest_flux.system.unpatched import open, os

_SOCKET = r"start|local-\d+|tbon-(fake)?\d+"
# A user may well choose one of these names, so in a shared directory, they are ours only if they are recorded.
_EMBEDDED_SOCKET = r"clock|clock\.s|(owner|spare)-\d+"
_BIN = "bin"
_RECORDED_DIRECTORY = r"flux-(fake-)?[0-9A-Za-z]{6}"

_CLAIM = "claim-"


def make_scratch(rundir: str, token: str) -> None:
    """Create the scratch directory in a run directory that no other session uses. Raises LaunchError, OSError."""
    directory = f"{rundir}/{scratch.NAME}"
    for earlier in _tokens(rundir):
        remove_scratch(rundir, earlier)
    found = [_key(name, status) for name, status in _entries(rundir).items() if _has_flux_name(name)]
    try:
        make_directory(directory)
    except FileExistsError:
        # A session that was killed before it wrote its claim leaves an empty directory.
        if os.path.islink(directory) or not os.path.isdir(directory) or os.listdir(directory):
            raise LaunchError(f"{directory}: the instance needs this name; move it or use another rundir") from None
    try:
        with open(f"{directory}/{_CLAIM}{token}", "xb") as file:
            file.write(os.fsencode("\n".join(found)))
        os.mkdir(f"{directory}/{scratch.OUTSIDE}", 0o700)
        if _BIN in found:
            os.mkdir(f"{directory}/{_BIN}", 0o700)
    except OSError:
        _remove(directory)
        raise


def make_bin_for_real_brokers(rundir: str, prefix: str) -> None:
    """Create ``bin/flux`` for the Flux at ``prefix``, which is empty if it is unknown. Raises OSError.

    A real broker that has to create ``bin`` removes it in the end, with all files that tests and jobs have put there.
    """
    try:
        os.mkdir(f"{rundir}/{_BIN}", 0o755)
    except FileExistsError:
        return
    if prefix:
        os.symlink(os.path.abspath(f"{prefix}/bin/flux"), f"{rundir}/{_BIN}/flux")


def is_superseded(rundir: str, token: str) -> bool:
    """Whether a later session than the one with ``token`` has taken the run directory."""
    return any(each != token for each in _tokens(rundir))


def remove_scratch(rundir: str, token: str) -> None:
    """Remove all files of the session with ``token``, unless that has been done. Raises OSError.

    Several processes may do this at the same time.
    """
    directory, claim = f"{rundir}/{scratch.NAME}", _CLAIM + token
    try:
        with open(f"{directory}/{claim}", "rb") as file:
            found = os.fsdecode(file.read()).split("\n")
    except FileNotFoundError, NotADirectoryError:
        return
    remove_files_of_brokers(rundir, found, _SOCKET)
    paths = [*_job_directories(rundir, found), *_recorded(rundir)]
    paths += [f"{directory}/{name}" for name in _entries(directory) if name != claim]
    problem = None
    for path in paths:
        try:
            _remove(path)
        except OSError as error:
            problem = problem or OSError(error.errno, error.strerror, path)
    if problem is not None and problem.filename.startswith(f"{directory}/"):
        raise problem
    _remove(directory)
    if problem is not None:
        raise problem


def nested_directories(rundir: str, token: str) -> list[tuple[str, tuple[int, int]]]:
    """The location and identity of each nested run directory that :func:`remove_scratch` would remove now."""
    try:
        found = {path: os.lstat(path) for path in _recorded(rundir)}
        if token not in _tokens(rundir):
            return []
    except OSError:
        return []
    return [(path, (status.st_dev, status.st_ino)) for path, status in found.items() if stat.S_ISDIR(status.st_mode)]


def remove_files_of_brokers(
    rundir: str, found: Collection[str] = (), sockets: str = f"{_SOCKET}|{_EMBEDDED_SOCKET}"
) -> None:
    """Remove the ``sockets`` and the `flux` command, except those in ``found``. Raises OSError."""
    for name, status in _entries(rundir).items():
        if _key(name, status) in found:
            continue
        if stat.S_ISSOCK(status.st_mode) and _matches(sockets, name):
            _remove(f"{rundir}/{name}")
        elif name == _BIN and stat.S_ISDIR(status.st_mode):
            from pytest_flux.embedded.broker.boot.rundir import remove_command

            remove_command(f"{rundir}/{name}", with_directory=True)


def _job_directories(rundir: str, found: Collection[str]) -> list[str]:
    return [
        f"{rundir}/{name}"
        for name, status in _entries(rundir).items()
        if name not in found and _matches(job_directory.NAME_PATTERN, name) and _is_private_directory(status)
    ]


def _recorded(rundir: str) -> list[str]:
    links, paths = f"{rundir}/{scratch.NAME}/{scratch.OUTSIDE}", []
    for link in _entries(links):
        try:
            path = os.readlink(f"{links}/{link}")
            status = os.lstat(path)
        except OSError:
            continue
        parent, name = os.path.split(path)
        is_socket = stat.S_ISSOCK(status.st_mode) and parent == rundir
        is_rundir = _matches(_RECORDED_DIRECTORY, name) and _is_private_directory(status)
        if is_socket or (is_rundir and _is_marked(path, rundir)):
            paths.append(path)
    return paths


def _is_marked(path: str, rundir: str) -> bool:
    """Whether a directory confirms its record, which any job could have written, even from a sandbox."""
    try:
        return os.path.samefile(os.readlink(f"{path}/{scratch.MARK}"), rundir)
    except OSError:
        return False


def _tokens(rundir: str) -> list[str]:
    directory = f"{rundir}/{scratch.NAME}"
    names = () if os.path.islink(directory) else _entries(directory)
    return [name.removeprefix(_CLAIM) for name in names if name.startswith(_CLAIM)]


def _has_flux_name(name: str) -> bool:
    return _matches(f"{_BIN}|{_SOCKET}|{job_directory.NAME_PATTERN}", name)


def _key(name: str, status: os.stat_result) -> str:
    """How the claim names a file. Brokers replace a dead socket in their way, and the new one is theirs."""
    return f"{name} {status.st_ino} {status.st_mtime_ns}" if stat.S_ISSOCK(status.st_mode) else name


def _is_private_directory(status: os.stat_result) -> bool:
    return stat.S_ISDIR(status.st_mode) and not status.st_mode & 0o077


def _matches(pattern: str, name: str) -> bool:
    # In an ASCII locale, the name of a job's directory has surrogates.
    return re.fullmatch(pattern, os.fsencode(name).decode(errors="replace"), re.ASCII) is not None


def _entries(directory: str) -> dict[str, os.stat_result]:
    """The files in a directory, without following links. A test may have removed the directory."""
    try:
        names = os.listdir(directory)
    except FileNotFoundError, NotADirectoryError:
        return {}
    entries = {}
    for name in names:
        try:
            entries[name] = os.lstat(f"{directory}/{name}")
        except FileNotFoundError:
            continue
    return entries


def _remove(path: str) -> None:
    try:
        status = os.lstat(path)
        if stat.S_ISDIR(status.st_mode):
            remove_tree(path, (status.st_dev, status.st_ino))
        else:
            os.unlink(path)
    except FileNotFoundError:
        return

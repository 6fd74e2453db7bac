"""Decide which paths a sandbox replaces, keeps and hides."""

from __future__ import annotations

import site
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from pytest_flux import _host
from pytest_flux.sandbox import SandboxError
from pytest_flux.system.package import PACKAGE
from pytest_flux.system.unpatched import os

_TEMPORARY = ("/tmp", "/dev/shm")
_OF_SYSTEM = ("/bin/sh", "/usr/bin/env", "/lib", "/lib64", "/etc/passwd", "/dev/null", "/proc", "/sys")
_PATH_VARIABLES = (
    "PATH",
    "PYTHONPATH",
    "PYTEST_FLUX_LIBRARIES",
    "LD_LIBRARY_PATH",
    "VIRTUAL_ENV",
    "CONDA_PREFIX",
    "HOME",
)
_MODULE_VARIABLES = ("MODULEPATH", "MODULESHOME")


class Policy(NamedTuple):
    """The exceptions to a read-only machine, as absolute paths."""

    private: tuple[str, ...]
    """Directories that start empty, and hide the real ones."""
    writable: tuple[str, ...]
    """Real directories that may be changed."""
    readable: tuple[str, ...]
    """Real files and directories that stay visible even below a private directory."""
    sockets: tuple[str, ...]
    """The sockets of other instances."""
    extended: tuple[str, ...]
    """Read-only directories that keep their real programs, and to which the test can add others."""
    copied: tuple[str, ...]
    """Directories that start as copies of the real ones."""


def has_system_programs(directory: str) -> bool:
    """Whether a directory is /bin or /usr/bin, without whose programs no script would run."""
    return os.path.realpath(directory) in map(os.path.realpath, ("/bin", "/usr/bin"))


def is_within(path: str, directory: str) -> bool:
    """Whether ``path`` is ``directory``, or lies below it. Links are not resolved."""
    return path == directory or path.startswith(directory.rstrip("/") + "/")


def is_within_any(path: str, directories: Iterable[str]) -> bool:
    """Whether ``path`` is one of ``directories``, or lies below one."""
    return any(is_within(path, directory) for directory in directories)


def _contains(directory: str, path: str) -> bool:
    return is_within(os.path.realpath(path), os.path.realpath(directory))


def parse_directories(value: object) -> tuple[str, ...]:
    """Return the directories that a value of ``sandbox=`` names. Raises SandboxError."""
    if value is True:
        return ()
    values = value if isinstance(value, tuple) else (value,)
    directories = []
    for each in values:
        if not isinstance(each, (str, os.PathLike)):
            raise SandboxError("expected the path of a directory, a tuple of paths, True or False")
        path = os.path.expanduser(os.fsdecode(each))
        if not os.path.isabs(path) or "\0" in path:
            raise SandboxError(f"expected an absolute path such as '/p/scratch', got {path!r}")
        directories.append(os.path.normpath("/" + path.lstrip("/")))
    return tuple(directories)


def make_policy(
    directories: tuple[str, ...],
    environ: Mapping[str, str],
    *,
    copied: tuple[str, ...] = (),
    own: Iterable[str] = (),
    inputs: Iterable[str] = (),
    sockets: Iterable[str] = (),
) -> Policy:
    """Return the policy for the site's ``directories`` and the ``copied`` ones. Raises SandboxError.

    The instance writes to its ``own`` directories, and reads its ``inputs``. ``sockets`` belong to other instances.
    """
    extended = tuple({os.path.realpath(each) for each in directories if has_system_programs(each)})
    directories = tuple(each for each in directories if not has_system_programs(each))
    project, of_pytest = _host.current().directories()
    needed = [sys.prefix, sys.base_prefix, sys.executable, PACKAGE, *project]
    writable = [*of_pytest, *map(os.path.abspath, own)]
    for directory in directories:
        _check_private(directory, [*needed, *writable])
    for directory in writable:
        _check_writable(directory, [*needed, *_TEMPORARY])
    private = [*_TEMPORARY, *directories]
    for directory in copied:
        _check_copied(directory, private, writable)
    tmpdir = environ.get("TMPDIR", "")
    if os.path.isabs(tmpdir) and not any(_contains(each, tmpdir) for each in writable):
        # A TMPDIR that cannot be replaced stays read-only.
        with suppress(SandboxError):
            _check_private(tmpdir, [*needed, *copied])
            private.append(tmpdir)
    # The site's real programs may be on PATH, and must stay hidden.
    useful = [path for path in _surroundings(environ) if not any(_contains(each, path) for each in directories)]
    readable = [*needed, site.getusersitepackages(), *map(os.path.abspath, inputs), *useful]
    return Policy(
        tuple(private), tuple(writable), tuple(readable), tuple(_with_other_ranks(sockets)), extended, copied
    )


def _check_private(directory: str, needed: Iterable[str]) -> None:
    if os.path.exists(directory) and not os.path.isdir(directory):
        raise SandboxError(f"{directory} is a file: name its directory")
    hidden = [path for path in _OF_SYSTEM if _contains(directory, path)]
    hidden += [path for path in needed if os.path.realpath(path) == os.path.realpath(directory)]
    if hidden:
        raise SandboxError(f"an empty {directory} would hide {hidden[0]}, which tests need: name a subdirectory")


def _check_copied(directory: str, private: Iterable[str], writable: Iterable[str]) -> None:
    if not os.path.exists(directory):
        raise SandboxError(f"cannot copy {directory}, which does not exist: for an empty directory, use sandbox=")
    if not os.path.isdir(directory):
        raise SandboxError(f"cannot copy {directory}, which is a file: name its directory")
    if not os.access(directory, os.R_OK | os.X_OK):
        raise SandboxError(f"cannot copy {directory}, which you may not read: for an empty directory, use sandbox=")
    if any(_contains(directory, path) for path in _OF_SYSTEM):
        raise SandboxError(f"cannot copy {directory}, which is part of the system: name a subdirectory")
    if os.path.realpath(directory) in map(os.path.realpath, private):
        raise SandboxError(f"{directory} cannot be both empty and a copy: name it once, or copy a subdirectory")
    if os.path.realpath(directory) in map(os.path.realpath, writable):
        raise SandboxError(f"cannot copy {directory}, because the instance writes to it: name a subdirectory")


def _check_writable(directory: str, protected: Iterable[str]) -> None:
    for path in protected:
        if _contains(directory, path):
            raise SandboxError(
                f"the instance writes to {directory}, which would leave {path} unprotected: "
                "give it a directory of its own, such as tmp_path"
            )


def _surroundings(environ: Mapping[str, str]) -> Iterator[str]:
    """The directories in which programs look for their files."""
    with suppress(FileNotFoundError):
        yield os.getcwd()
    yield from filter(os.path.isabs, sys.path)
    for name in (*_PATH_VARIABLES, *_MODULE_VARIABLES):
        yield from filter(os.path.isabs, environ.get(name, "").split(os.pathsep))


def _with_other_ranks(sockets: Iterable[str]) -> Iterator[str]:
    """Those of ``sockets`` that exist, and the other entrances to their instances."""
    for socket in sockets:
        directory, paths = os.path.dirname(socket), {socket}
        with suppress(OSError):
            names = os.listdir(directory)
            paths.update(f"{directory}/{name}" for name in names if name.startswith(("local", "owner", "start")))
        for path in sorted(paths):
            with suppress(OSError):
                if stat.S_ISSOCK(os.stat(path).st_mode):
                    yield path

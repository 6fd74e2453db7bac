"""The place and the name of a new run directory, which depend on the enclosing instance and on the modelled site."""

from __future__ import annotations

import errno
import stat
from collections.abc import Iterator, Mapping

from pytest_flux.environment import scratch
from pytest_flux.environment.site_environ import HOSTS_FILE, RUNDIR_PREFIX
from pytest_flux.protocol import job_directory
from pytest_flux.system.directories import make_directory, should_avoid_as_pattern
from pytest_flux.system.unpatched import os

#: The longest path of a run directory: with ``/local-9999`` and a NUL it fills sockaddr_un.sun_path. flux-core's
#: brokers have the same limit.
MAX_RUNDIR = (104 if os.uname().sysname == "Darwin" else 108) - len("/local-9999") - 1

_NESTED_ROOM = len(f"/{RUNDIR_PREFIX}XXXXXX")
"""The bytes that a run directory inside another one adds to the path."""

_LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
_ATTEMPTS = 100


def temporary_parent(environ: Mapping[str, str], spare: int = 0) -> str:
    """The parent for new run directories: the directory of the enclosing job or instance, else $TMPDIR, else /tmp.

    If an instance is killed with all its processes, it cannot clean up. Its directory is then removed together with
    that of the enclosing job or instance. The job's directory (FLUX_JOB_TMPDIR) is the best place, because it is
    removed when the job ends. If its path is too long for sockets, one of its parent directories may be short enough.
    So the outermost directory must have room for the others. The caller may ask for room for ``spare`` more bytes.
    """
    longest = MAX_RUNDIR - len(f"/{_prefix(environ)}XXXXXX")
    for place in _enclosing(environ):
        if len(os.fsencode(place)) + spare <= longest and _is_ours(place) and not _is_misread(place):
            return place
    # Return an absolute path: programs may change their working directory.
    place = os.path.abspath(environ.get("TMPDIR") or "/tmp")
    has_room = len(os.fsencode(place)) + max(spare, _NESTED_ROOM) <= longest
    if (has_room and not _is_misread(place)) or not os.access("/tmp", os.W_OK):
        return place
    return "/tmp"


def _is_misread(path: str) -> bool:
    """Whether flux-core takes the path for a pattern, or our locale garbles a job id in it, and so the URI."""
    return should_avoid_as_pattern(path) or ("ƒ" not in path and "ƒ".encode() in os.fsencode(path))


def record_nested(path: str, environ: Mapping[str, str]) -> None:
    """Have a new directory in :func:`temporary_parent` removed with an enclosing instance whose rundir stays."""
    parent, job = os.path.dirname(path), environ.get("FLUX_JOB_TMPDIR", "")
    if parent in _enclosing(environ):
        scratch.record(parent, path)
    elif os.path.isabs(job):
        scratch.record(os.path.dirname(job), path)


def _prefix(environ: Mapping[str, str]) -> str:
    return RUNDIR_PREFIX if HOSTS_FILE in environ else "flux-"


def _enclosing(environ: Mapping[str, str]) -> Iterator[str]:
    uri = environ.get("FLUX_START_URI", "")
    rundir = os.path.dirname(uri.removeprefix("local://")) if uri.startswith("local:///") else ""
    for place in (environ.get("FLUX_JOB_TMPDIR", ""), rundir):
        while os.path.isabs(place) and os.path.basename(place).startswith(("flux-", job_directory.PREFIX)):
            yield place
            place = os.path.dirname(place)


def _is_ours(path: str) -> bool:
    """Whether the path is a directory, not a link, that belongs to our user and that others cannot write to."""
    try:
        status = os.lstat(path)
    except OSError:
        return False
    return stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and not status.st_mode & 0o022


def random_suffix() -> str:
    """Six letters and digits, such as mkdtemp(3) chooses."""
    return "".join(_LETTERS[byte % len(_LETTERS)] for byte in os.urandom(6))


def make_temporary_directory(parent: str, prefix: str = "") -> str:
    """Make a new directory ``parent/flux-XXXXXX``, or ``parent/PREFIXXXXXXX``, with mode 0700.

    Raises OSError, which names the path.
    """
    prefix = prefix or _prefix(os.environ)
    path = ""
    for _ in range(_ATTEMPTS):
        path = f"{parent}/{prefix}{random_suffix()}"
        try:
            make_directory(path)
        except FileExistsError:
            continue
        return path
    raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)

"""Provide the ``libpmi.so`` that Open MPI 4 loads from FLUX_PMI_LIBRARY_PATH.

flux-core ships this library compiled. Our wheel is pure Python, so we compile ``libpmi.c`` on first use, and keep the
result in the user's cache. Anyone who builds MPI programs has a C compiler. To spare everyone else the compiler and
the cache, we do this only for jobs that show signs of Open MPI.

The signs are a program that links to Open MPI, ``orted`` on PATH, and any ``OMPI_*`` variable.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import lru_cache

from pytest_flux.embedded.broker.exec.job_path import first_on_path
from pytest_flux.environment import scratch
from pytest_flux.system import open_mpi

_SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "libpmi.c")
_ALWAYS_SET = "OMPI_MCA_btl_vader_backing_directory"
_SESSIONS = "OMPI_MCA_orte_tmpdir_base"
_COMPILE_TIMEOUT = 60


class BuildError(Exception):
    """The library could not be compiled."""


def may_use_open_mpi(command: Sequence[str], environ: Mapping[str, str], cwd: str) -> bool:
    """Whether a job has Open MPI 4 on PATH, configures Open MPI, or runs a program that links to it."""
    # This runs for every job, and searching one string is much faster than testing each name.
    names = "\0".join(("", *environ, "")).replace(f"\0{_ALWAYS_SET}\0", "\0")
    if "\0OMPI_" in names or "\0OPAL_" in names:
        return True
    if first_on_path("orted", environ.get("PATH", os.defpath)) is not None:
        return True
    return open_mpi.find_program(command, environ, cwd) is not None


def variables(environ: Mapping[str, str], rundir: str) -> dict[str, str]:
    """Return the variables that Open MPI 4 needs in addition to a job's ``environ``. Raises BuildError."""
    # Open MPI names its session directory after the host, so brokers on one machine would delete each other's files.
    # In a nested instance, the inherited value is the directory of the enclosing job, so it is replaced too.
    return {"FLUX_PMI_LIBRARY_PATH": _library(rundir, environ.get("PATH", "")), _SESSIONS: environ["FLUX_JOB_TMPDIR"]}


@lru_cache(maxsize=1)
def _library_name() -> str:
    from zlib import crc32

    with open(_SOURCE, "rb") as file:
        # A cluster's home directories are shared by machines of different kinds.
        return f"libpmi-{os.uname().machine}-{crc32(file.read()):08x}.so"


def _library(rundir: str, search_path: str) -> str:
    """Return the path of the library, and compile it if necessary. Raises BuildError.

    If the user's cache is not writable, the library goes into ``rundir``. ``search_path`` is the PATH of the job.
    """
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    for directory in (os.path.join(cache, "pytest-flux"), scratch.directory_of(rundir)):
        path = os.path.abspath(os.path.join(directory, _library_name()))
        if os.path.exists(path):
            return path
        try:
            os.makedirs(directory, mode=0o700, exist_ok=True)
        except OSError:
            continue
        if os.access(directory, os.W_OK):
            _compile(path, search_path)
            return path
    raise BuildError(f"neither {cache} nor {rundir} is writable")


def _compile(path: str, search_path: str) -> None:
    import subprocess

    # Prefer the system's compiler: a test may have put a stand-in for `cc` on PATH.
    search_path = os.defpath + os.pathsep + search_path
    compilers = (first_on_path(name, search_path) for name in ("cc", "gcc", "clang", "mpicc"))
    compiler = next(filter(None, compilers), None)
    if compiler is None:
        raise BuildError("found none of cc, gcc, clang and mpicc on PATH")
    # Other brokers may be compiling at the same time, so publish only a complete file.
    partial = f"{path}.{os.getpid()}"
    command = [compiler, "-shared", "-fPIC", "-o", partial, _SOURCE]
    try:
        done = subprocess.run(
            command,
            env={**os.environ, "PATH": search_path},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_COMPILE_TIMEOUT,
            check=False,
        )
        if done.returncode:
            raise BuildError(f"{compiler} failed: {done.stderr.decode(errors='replace').strip()[-500:]}")
        os.replace(partial, path)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BuildError(str(error)) from None
    finally:
        if os.path.exists(partial):
            os.unlink(partial)

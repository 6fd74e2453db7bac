"""The temporary directories of jobs, ``TMPDIR``, and ``FLUX_JOB_TMPDIR``, of which each shell has one."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any

from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.embedded.broker.exec.unsafe_tmpdir import find_danger
from pytest_flux.environment import machine_tmpdirs, scratch, site_environ
from pytest_flux.environment.temporary_rundir import random_suffix
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes, job_directory
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.system.directories import discard_tree

_MAX_SPARE = 64


def can_enter(directory: str) -> bool:
    """Whether a job can run in a directory. If not, it gets a private one."""
    return os.path.isdir(directory) and os.access(directory, os.X_OK)


def make_tmpdir(jobspec: dict[str, Any], cwd: str | None = None) -> str | None:
    """Create the TMPDIR of a job if necessary, and return its path; None if it is unset or cannot be used.

    ``cwd`` replaces the job's directory. If that is missing, a relative TMPDIR needs a second call, with ``cwd``.
    """
    environ = system_attributes(jobspec).get("environment", {})
    wanted = environ.get("TMPDIR")
    if not isinstance(wanted, str):
        return None
    cwd = cwd or str(system_attributes(jobspec).get("cwd", os.curdir))
    path = os.path.join(cwd, wanted)
    if not os.path.isabs(wanted) and not can_enter(cwd):
        return path
    try:
        if site_environ.has(changes.SAFE_TMPDIR):
            return path if _make_safely(os.path.join(os.path.realpath(cwd), wanted), environ) else None
        if not wanted:
            return None
        # Even a file stays the job's TMPDIR.
        with suppress(FileExistsError):
            os.mkdir(path, 0o700)
    except OSError:
        return None
    return path


def _make_safely(path: str, environ: dict[str, Any]) -> bool:
    """Create a directory unless it is unsafe, and return whether it can be used. Raises OSError."""
    if path.rstrip("/") == "/tmp":
        return True
    exempt, danger = machine_tmpdirs.read(environ) or machine_tmpdirs.read(os.environ), None
    if not os.path.lexists(path):
        danger = find_danger(os.path.dirname(path.rstrip("/")), exempt)
        if danger is None:
            # The shell of another rank may be faster.
            with suppress(FileExistsError):
                os.mkdir(path, 0o700)
    danger = danger or find_danger(path, exempt)
    if danger is not None:
        explain(f"Flux resets a job's TMPDIR={path} to /tmp, because {danger}; use a private directory (mode 700)")
    return danger is None and os.path.isdir(path)


class Directories:
    """Creates and removes the temporary directories. Unused ones are kept for the next job, which saves time."""

    def __init__(self, rundir: str, rank: int) -> None:
        self._rundir = rundir
        self._scratch = scratch.directory_of(rundir)
        self._rank = rank
        self._untouched: dict[str, tuple[int, int]] = {}
        self._spare: list[str] = []
        self._made = 0

    def make(self, job: str, shell: int, tmpdir: str) -> str:
        """Create a directory, in the rundir or, if that fails, in ``tmpdir``. Raises ShellFailure.

        In ``tmpdir``, the name is random even at an older site, so that other users cannot create it in advance.
        """
        random_name = job_directory.make_name(shell, job, random_suffix())
        name = random_name if site_environ.has(changes.SAFE_TMPDIR) else job_directory.make_name(shell, job)
        with suppress(OSError):
            return self._make_in_rundir(f"{self._rundir}/{name}")
        path = f"{tmpdir}/{random_name}"
        try:
            os.mkdir(path, 0o700)
        except OSError as error:
            raise ShellFailure(f"error creating FLUX_JOB_TMPDIR: {error.strerror}") from None
        self._untouched[path] = _state(path)
        return path

    def _make_in_rundir(self, path: str) -> str:
        if self._spare:
            os.rename(self._spare.pop(), path)
        else:
            os.mkdir(path, 0o700)
        self._untouched[path] = _state(path)
        return path

    def remove(self, path: str) -> None:
        """Remove the directory of a job that has ended, with its content."""
        state = self._untouched.pop(path, None)
        try:
            if state is None or state != _state(path):
                discard_tree(path)
            elif path.startswith(self._rundir) and len(self._spare) < _MAX_SPARE:
                self._made += 1
                spare = f"{self._scratch}/.{job_directory.PREFIX}{self._rank}-{self._made}"
                os.rename(path, spare)
                self._spare.append(spare)
            else:
                os.rmdir(path)
        except OSError:
            # `rmdir` fails if a process of the job has just created a file in the directory. `rename` fails if the
            # rundir is being removed.
            discard_tree(path)

    def destroy(self) -> None:
        """Remove the directories that were kept for further jobs."""
        for path in self._spare:
            try:
                os.rmdir(path)
            except OSError:
                discard_tree(path)
        self._spare.clear()


def _state(path: str) -> tuple[int, int]:
    status = os.stat(path)
    return status.st_mtime_ns, status.st_mode

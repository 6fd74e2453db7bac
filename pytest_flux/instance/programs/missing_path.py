"""Notice a job that has no PATH, and so would not have found the program that its stand-in replaces."""

from __future__ import annotations

from contextlib import suppress

from pytest_flux.environment.child_environment import entries
from pytest_flux.environment.login_shell import kept_directories
from pytest_flux.findings import Finding
from pytest_flux.instance.programs.call import Call
from pytest_flux.system.unpatched import os, shutil


def find_missing_path(call: Call) -> Finding | None:
    """Return a finding if the call is the command of a job without PATH, and the default path lacks the program."""
    name, job = call.argv[0], call.job
    if job is None or "/" in name or not _has_default_path(call) or shutil.which(name, path=os.defpath):
        return None
    with suppress(OSError):
        if job.command[0] == name and "PATH" not in job.env:
            fact = f"job {job} has no PATH, so Flux would not find the real {name} (exit code 127)"
            remedy = "add PATH to the job's environment, or run the program by its path"
            return Finding("job-without-path", fact, remedy, job.id)
    return None


def _has_default_path(call: Call) -> bool:
    """Whether PATH has only our directories and the default ones. This check saves most calls a request."""
    return set(entries(call.env, "PATH")) <= {*kept_directories(call.env), *os.defpath.split(os.pathsep)}

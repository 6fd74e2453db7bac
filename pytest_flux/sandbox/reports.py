"""The findings about directories that a job lacks, to which a sandbox is the remedy."""

from __future__ import annotations

import errno

from pytest_flux.findings import Finding, report
from pytest_flux.protocol.fluid import f58
from pytest_flux.sandbox import MIRROR
from pytest_flux.system.unpatched import os

READ_ONLY_REMEDY = (
    "if this is a directory of the site, name it in sandbox=; to keep its content, or if it is a large part of a "
    "copied directory, name it in sandbox_copy="
)


def report_lost_directory(jobid: int, cwd: str, reason: str) -> None:
    """Report that a job shell could not enter the job's directory. ``reason`` is the text of its error number.

    ``embedded/libexec/shell-rc/missing-directory.lua`` has the same messages, so a test gets the finding only once.
    """
    fact = f"job {f58(jobid)} could not enter {cwd} ({reason}), so a cluster would run it in /tmp"
    remedy = ""
    if not cwd:
        remedy = "the name of the directory is empty; look for an unset variable in --cwd"
    elif not os.path.isabs(cwd):
        remedy = "give an absolute path: Flux does not resolve a relative one from the directory of the submission"
    elif reason == os.strerror(errno.ENOENT):
        remedy = "create that directory before the job starts; if it is one of the site's, name it in sandbox="
    report(Finding("ran-in-tmp", fact, remedy, jobid))


def report_protected_output(path: str) -> None:
    """Report that the sandbox has kept a job shell from opening an output file."""
    directory = os.path.dirname(path.removeprefix(MIRROR))
    fact = f"a job could not write its output to {directory}, which is read-only in the sandbox"
    remedy = "name that directory in sandbox_copy=, or submit the job from tmp_path or a directory of sandbox="
    report(Finding("output-protected", fact, remedy))

"""The meaning of a relative ``cwd=`` of ``submit()``.

Flux resolves it from the directory of the brokers, but a test means its own working directory, as in ``run()``. The
two differ after ``monkeypatch.chdir(tmp_path)``. A path stays as given where Flux finds the intended place anyway.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.client.job_directory import directory_of_brokers
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


def resolve_cwd(cwd: str, lifecycle: Lifecycle) -> str:
    """Return the ``cwd`` for a jobspec."""
    # The job shell expands a template, usually to an absolute path.
    if not cwd or os.path.isabs(cwd) or cwd.startswith("{{"):
        return cwd
    try:
        ours = os.getcwd()
    except FileNotFoundError:
        return cwd
    theirs = directory_of_brokers(lifecycle.client, lifecycle.pid)
    if theirs == ours:
        return cwd
    sandbox = lifecycle.run.sandbox
    exists = os.path.isdir if sandbox is None else sandbox.has_directory
    # Keep "..", whose meaning depends on links.
    path = os.path.join(ours, *(part for part in cwd.split("/") if part not in ("", ".")))
    if not exists(path) and (not theirs or exists(os.path.join(theirs, cwd))):
        return cwd
    return path

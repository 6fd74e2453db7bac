"""The directory in which a job runs. Flux resolves a relative ``cwd`` from the directory of the brokers."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.handle import Flux


def job_directory(cwd: str | None, find_base: Callable[[], str]) -> str:
    """The absolute path for the ``cwd`` of a jobspec; empty if it is unknown.

    ``find_base`` returns the directory of the brokers, or an empty string.
    """
    # No job can enter a directory with an empty name.
    if cwd is not None and (not cwd or os.path.isabs(cwd)):
        return cwd
    base = find_base()
    if not base or cwd is None:
        return base
    return os.path.join(base, cwd)


def directory_of_brokers(flux: Flux, pid: int | None = None) -> str:
    """The working directory of a broker; empty if it runs on another host or as another user."""
    if not flux.uri.startswith("local://"):
        return ""
    try:
        return _directory_of(pid or int(flux.getattr("broker.pid")))
    except OSError:
        return ""


def _directory_of(pid: int) -> str:
    # Prefer /proc: psutil would see the file system that a test has patched.
    if os.path.islink(link := f"/proc/{pid}/cwd"):
        return os.readlink(link)
    import psutil

    try:
        return psutil.Process(pid).cwd()
    except psutil.Error:
        return ""

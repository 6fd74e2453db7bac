"""The errors of a ``recovery=`` that leads to no state."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client.releases import ask
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.settings import Settings


def check_restored(settings: Settings, flux: Flux) -> None:
    """Raise LaunchError if a running instance has failed to restore a file that is no archive.

    In recovery mode, flux-core continues after an error of rc1, so that damaged state can be inspected.
    """
    if _is_other_file(settings):
        modules = ask(flux, "module.list", nodeid=0, timeout=settings.timeout)["mods"]
        if not any(module["name"] == "kvs" for module in modules):
            raise LaunchError("nothing was restored")


def _is_other_file(settings: Settings) -> bool:
    if isinstance(settings.recovery, bool) or not settings.recovery or not os.path.isfile(settings.recovery):
        return False
    from pytest_flux.storage.dump_archive import may_be_archive

    return not may_be_archive(os.fspath(settings.recovery))


def recovery_advice(settings: Settings) -> str:
    """A line for the error of a start, if ``recovery=`` leads to no state. The launcher's own errors are Flux's."""
    if not settings.recovery:
        return ""
    if isinstance(settings.recovery, bool):
        path, note = SYSTEM_STATEDIR, "recovery=True opens the state of this machine's system instance"
    elif _is_other_file(settings):
        return f"recovery={os.fspath(settings.recovery)!r} is not an archive; expected a dump or a statedir\n"
    elif not os.path.exists(path := os.fspath(settings.recovery)):
        # The working directory may be gone too.
        with suppress(OSError):
            path = os.path.abspath(path)
        note = f"recovery={os.fspath(settings.recovery)!r}: cannot find {path}"
        # A name with a suffix is meant as a dump. Any other may be a directory that was removed with its instance.
        if os.path.splitext(path)[1]:
            return f"{note}\n"
    else:
        path, note = find_statedir(path), "recovery= takes a dump or a statedir, not a rundir"
    if os.path.isfile(path) or os.path.exists(f"{path}/content.sqlite"):
        return ""
    return f"{note}; to recover an instance of your own, start it with statedir=DIR, then pass recovery=DIR\n"

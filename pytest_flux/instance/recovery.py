"""The errors of a ``recovery=`` that leads to no state, or to damaged state."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client.releases import ask
from pytest_flux.instance.other_releases import report_or_print
from pytest_flux.launcher.recovery.saved_state import check_state, judge_damage
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.settings import Settings
    from pytest_flux.launcher.spec import LaunchSpec


def report_damage(spec: LaunchSpec) -> None:
    """Raise LaunchError for a damaged dump or statedir, or report it if that is allowed. Call before the launch."""
    if finding := check_state(spec):
        report_or_print(finding)


def check_restored(settings: Settings, flux: Flux) -> None:
    """Raise LaunchError if a running instance has failed to restore a file that is no archive.

    In recovery mode, flux-core continues after an error of rc1, so that damaged state can be inspected. If the file
    is an archive that :func:`report_damage` could not examine, judge the damage now.
    """
    if not (path := _recovered_file(settings)):
        return
    from pytest_flux.storage.damage import has_other_format

    is_other_file = _is_other_file(settings)
    if is_other_file or has_other_format(path):
        modules = ask(flux, "module.list", nodeid=0, timeout=settings.timeout)["mods"]
        if any(module["name"] == "kvs" for module in modules):
            return
        if is_other_file:
            raise LaunchError("nothing was restored")
        damage = "Flux has not restored it; see the instance's log"
        if finding := judge_damage(path, damage, is_allowed=settings.allow_damaged):
            report_or_print(finding)


def _recovered_file(settings: Settings) -> str:
    if isinstance(settings.recovery, bool) or not settings.recovery or not os.path.isfile(settings.recovery):
        return ""
    return os.fspath(settings.recovery)


def _is_other_file(settings: Settings) -> bool:
    if not (path := _recovered_file(settings)):
        return False
    from pytest_flux.storage.dump_archive import may_be_archive

    return not may_be_archive(path)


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

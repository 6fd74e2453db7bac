"""Keep file systems that are mounted later, as by an automounter, out of a sandbox.

bubblewrap makes the existing mounts read-only, but its namespace still receives new ones from the machine, and those
are writable (mount_namespaces(7)). No option prevents that, so unshare(1) starts it in a namespace that receives
nothing. In return, the automounted directories that the sandbox needs must be mounted beforehand, and stay mounted.

We mount the project, the working directory, ``$HOME``, Python's directories, those of ``sandbox_copy=``, and those
on ``PATH``, ``LD_LIBRARY_PATH`` and ``MODULEPATH``.

Some machines grant user namespaces only to bubblewrap. There, a
sandbox fails if there is an automounter, and otherwise runs without this protection.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

from pytest_flux.sandbox import SandboxError
from pytest_flux.sandbox.bubblewrap import remedy_for_namespaces
from pytest_flux.sandbox.policy import is_within_any
from pytest_flux.system.optional_features import O_PATH
from pytest_flux.system.unpatched import open, os, shutil, subprocess

_OUR_UNSHARE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "unshare.py")
_MOUNT_TABLE = "/proc/self/mounts"
_WITHOUT_USER_FILES = ("/proc", "/sys", "/boot", "/efi")
"""systemd has automounts here on most machines."""


def isolating_command(bubblewrap: str) -> list[str]:
    """Return the words that start ``bubblewrap`` out of the reach of later mounts.

    A machine may grant namespaces to bubblewrap alone, through its set-uid bit or an AppArmor profile. There, return
    the plain command, or raise SandboxError if the machine has an automounter.
    """
    for command in _candidates(bubblewrap):
        trial = [*command, "--ro-bind", "/", "/", "--dev", "/dev", "--", "/bin/sh", "-c", ":"]
        done = subprocess.run(trial, stdin=subprocess.DEVNULL, capture_output=True, cwd="/", check=False)
        if done.returncode == 0:
            return command
    if points := _automount_points():
        raise SandboxError(
            f"jobs could change real files in {points[0]}, which is automounted, because the sandbox cannot protect "
            f"later mounts on this machine ({os.fsdecode(done.stderr).strip()}); {remedy_for_namespaces()}"
        )
    return [bubblewrap]


def _candidates(bubblewrap: str) -> Iterator[list[str]]:
    # The test's PATH may have a fake.
    if unshare := shutil.which("unshare", path=os.defpath):
        identity = [] if os.getuid() == 0 else ["--map-current-user"]
        yield [unshare, *identity, "--mount", "--propagation", "private", bubblewrap]
    # This is slower, because each run() has to start Python.
    yield [sys.executable, "-IS", _OUR_UNSHARE, bubblewrap]


def keep_mounted(paths: Iterable[str]) -> list[int]:
    """Have the automounter mount ``paths``. Return descriptors that keep it from unmounting them while they are open.

    The automounter cannot see that a sandbox uses a directory.
    """
    points, descriptors = _automount_points(), []
    for path in set(paths):
        if any(is_within_any(name, points) for name in (path, os.path.realpath(path))):
            directory = os.path.dirname(os.path.realpath(path)) if os.path.isfile(path) else path
            # O_PATH triggers an automount only together with O_DIRECTORY (open(2)).
            with suppress(OSError):
                descriptors.append(os.open(directory, O_PATH | os.O_DIRECTORY))
    return descriptors


def _automount_points() -> list[str]:
    with open(_MOUNT_TABLE, "rb") as file:
        rows = [os.fsdecode(line).split(" ") for line in file]
    # The kernel writes a space as \040.
    points = [re.sub(r"\\(\d{3})", lambda match: chr(int(match[1], 8)), row[1]) for row in rows if row[2] == "autofs"]
    return [point for point in points if not is_within_any(point, _WITHOUT_USER_FILES)]

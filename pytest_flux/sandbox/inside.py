"""What brokers and job shells do differently if they run in a sandbox."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from pytest_flux.environment.login_shell import kept_directories
from pytest_flux.environment.stand_ins.links import find_executable
from pytest_flux.environment.stand_ins.stand_in import BY_PATH_SUFFIX
from pytest_flux.sandbox import is_inside
from pytest_flux.system.unpatched import open, os


def is_concealed(pid: int) -> bool:
    """Whether /proc hides the details of a process from us, because it is not in our sandbox."""
    return is_inside() and not os.path.exists(f"/proc/{pid}/root")


def find_original(program: str, environ: Mapping[str, str], cwd: str) -> str | None:
    """The executable of the stand-in of which a task's program is a copy, if any.

    A script may copy or link the file of a stand-in, or put it on PATH. Only the original can run as a large job.
    """
    if not is_inside():
        return None
    places = [""] if "/" in program else environ.get("PATH", os.defpath).split(os.pathsep)
    paths = (os.path.join(cwd, place, program) for place in places)
    copy = next((path for path in paths if os.path.isfile(path) and os.access(path, os.X_OK)), None)
    if copy is None:
        return None
    if (linked := find_executable(copy)) and linked.endswith(BY_PATH_SUFFIX):
        return linked
    for directory in kept_directories(environ):
        with suppress(OSError):
            for name in os.listdir(directory):
                if name.endswith(BY_PATH_SUFFIX) and has_content_of(copy, f"{directory}/{name}"):
                    return f"{directory}/{name}"
    return None


def has_content_of(path: str, original: str) -> bool:
    """Whether a file is a copy of the executable of a stand-in. Raises OSError."""
    # All executables that are links have the same content.
    if os.path.islink(original):
        return False
    with open(original, "rb") as short, open(path, "rb") as file:
        content = short.read()
        return file.read(len(content) + 1) == content

"""The search paths of the programs and jobs of an instance. No other module edits PATH or PYTHONPATH.

An environment is completed in several processes: in pytest, in the `flux` command, in the job shell, and again in
each nested instance. Features therefore arrive in any order. Each calls :func:`contribute`, which finds the place of
a directory from its kind alone, so that every route gives the same result:

PATH
    stand-ins (the newest first), the directory for later ones, our ``ssh``, the commands of fake nodes, the
    instance's `flux`, the user's entries. The commands of the clock come just before the system's ``sleep``.

PYTHONPATH
    our ``sitecustomize``, the bindings, the user's entries.

``variables.py`` lists our own variables, and ``login_shell.py`` carries PATH through a profile. Every `flux` command
imports this module, so it must be cheap to import.
"""

from __future__ import annotations

from pytest_flux.system.package import LIBEXEC, PACKAGE
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping

NODE_COMMANDS = f"{LIBEXEC}/fake-node"
"""The directory with the ``hostname`` command of fake nodes."""

SSH_COMMANDS = f"{LIBEXEC}/ssh"
"""The directory with the commands of ``ssh_guard.py``."""

CLOCK_COMMANDS = f"{LIBEXEC}/clock"
"""The directory with our ``sleep``, ``timeout`` and ``date`` commands."""

STARTUP = f"{PACKAGE}/clock/startup"
"""The directory with our ``sitecustomize``."""

ORDER = {"PATH": ("stand-in", "late", "ssh", "fake node", "flux", "clock"), "PYTHONPATH": ("startup", "bindings")}
"""The kinds of directories on each search path."""

_PATH_OF = {kind: name for name, kinds in ORDER.items() for kind in kinds}

SHELL_RC_PATH = "FLUX_SHELL_RC_PATH"
"""Lists the directories of stand-ins for the job shells of flux-core, and lets us recognize them on PATH."""

LATE_PREFIX = "pytest-flux-late-"
"""The start of the name of a directory on PATH into which later stand-ins are linked."""


def is_for_late_stand_ins(place: str) -> bool:
    """Whether an entry of PATH is such a directory."""
    return place.rpartition("/")[2].startswith(LATE_PREFIX)


def is_in_any_installation(path: str, *ours: str) -> bool:
    """Whether ``path`` is one of ``ours``, which lie in this package, or the same file of another installation.

    Under tox, `flux-start` and pytest come from different installations. The name is no proof of ownership, so never
    use this to decide on a removal.
    """
    return str(path).endswith(tuple(f"/pytest_flux{each.removeprefix(PACKAGE)}" for each in ours)) or path in ours


def entries(environ: Mapping[str, str], name: str) -> list[str]:
    """The directories on a search path."""
    # subprocess also accepts bytes and Path objects as values.
    value = os.fsdecode(environ.get(name, os.defpath if name == "PATH" else "") or "")
    return value.split(os.pathsep) if value else []


def contribute(environ: MutableMapping[str, str], kind: str, *directories: str, moves: bool = True) -> None:
    """Put directories in their place on the search path for ``kind``, before others of the same kind.

    Unless ``moves``, a directory that is already there stays behind the entries that the user has put before it.
    """
    name = _PATH_OF[kind]
    places = entries(environ, name)
    added = dict.fromkeys(each for each in directories if moves or each not in places)
    places = [place for place in places if place not in added]
    if added and (index := _position(kind, places, environ)) is not None:
        places[index:index] = added
    environ[name] = os.pathsep.join(places)


def withdraw(environ: MutableMapping[str, str], kind: str, *directories: str) -> None:
    """Undo :func:`contribute`. If they were its only entries, the variable is removed."""
    name = _PATH_OF[kind]
    places = entries(environ, name)
    removed = set(directories)
    others = [place for place in places if place not in removed]
    if others != places:
        if others:
            environ[name] = os.pathsep.join(others)
        else:
            environ.pop(name, None)


def prefer_called_flux(environ: MutableMapping[str, str], directory: str) -> None:
    """Let the children of a `flux` command find the same one. As in flux-core, PATH changes as little as possible."""
    places, directory = entries(environ, "PATH"), os.path.realpath(directory)
    for index, place in enumerate(places):
        if os.path.realpath(place) == directory:
            return
        if os.access(os.path.join(place, "flux"), os.X_OK):
            places.insert(index, directory)
            break
    else:
        places.append(directory)
    environ["PATH"] = os.pathsep.join(places)


def _position(kind: str, places: list[str], environ: Mapping[str, str]) -> int | None:
    if kind == "clock":
        # A script named `sleep` is the user's fake, and stays first. A PATH without `sleep` does not get one.
        return next((index for index, place in enumerate(places) if _has_system_sleep(place)), None)
    order = ORDER[_PATH_OF[kind]]
    earlier = order[: order.index(kind)]
    if not earlier:
        return 0
    kinds = dict.fromkeys(filter(is_for_late_stand_ins, places), "late")
    kinds |= dict.fromkeys(entries(environ, SHELL_RC_PATH), "stand-in") | {
        SSH_COMMANDS: "ssh",
        NODE_COMMANDS: "fake node",
        STARTUP: "startup",
    }
    return next((index for index, place in enumerate(places) if kinds.get(place) not in earlier), len(places))


def _has_system_sleep(directory: str) -> bool:
    try:
        with open(os.path.join(directory, "sleep"), "rb") as file:
            line = file.readline(256)
    except (OSError, ValueError):
        return False
    # Where coreutils or BusyBox is a single binary, each command may be a script with that interpreter.
    return not line.startswith(b"#!") or b"--coreutils-prog" in line or line.rstrip().endswith(b"/busybox")

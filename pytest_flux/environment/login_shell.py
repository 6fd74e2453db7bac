"""Keep our directories on PATH in login shells.

Many batch scripts start with ``#!/bin/bash -l``, and many profiles set PATH from scratch, so the real program would
run instead of its stand-in. After the profile, a non-interactive bash reads the file named by BASH_ENV. Ours
(``embedded/libexec/login.bash``) puts the directories back, and then reads the user's file.

Lmod's profile replaces BASH_ENV at the first login, and bash has no later hook. But the profile then reads the new
file, which calls ``unalias``. So we export a function of that name, which makes the new file the user's.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, MutableMapping, Sequence

from pytest_flux.environment.child_environment import CLOCK_COMMANDS, NODE_COMMANDS, is_in_any_installation
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import open, os

_DIRECTORIES = "PYTEST_FLUX_PATH"
_USERS_SCRIPT = "PYTEST_FLUX_BASH_ENV"
SCRIPT = f"{LIBEXEC}/login.bash"

_PROFILES = "/etc/profile.d"
_LMOD_HOOK = {
    "BASH_FUNC_unalias%%": (
        '() { if [[ ${BASH_SOURCE[1]-} -ef ${BASH_ENV-} ]]; then export PYTEST_FLUX_BASH_ENV="$BASH_ENV"'
        ' BASH_ENV="${PYTEST_FLUX_LOGIN-$BASH_ENV}"; fi; builtin unalias "$@"; }'
    ),
    "PYTEST_FLUX_LOGIN": SCRIPT,
}
_sets_bash_env: dict[str, bool] = {}
"""Cached for each file in _PROFILES."""
LOGIN_SHELL = r"\b(ba|da|z|k|t?c)?sh +([-+][\w-]+ +((?<=[oO] )\w+ +)?)*(-[a-zA-Z]*l|--login)"
"""The pattern of a command or first line that starts a login shell."""


def kept_directories(environ: Mapping[str, str]) -> list[str]:
    """Return the directories that login shells put back at the front of PATH."""
    return [place for place in environ.get(_DIRECTORIES, "").split(os.pathsep) if place]


def keep_directories(environ: MutableMapping[str, str], directories: Sequence[str]) -> None:
    """Set the directories that login shells put back. If there are none, restore the user's BASH_ENV."""
    if is_in_any_installation(environ.get("BASH_ENV", ""), SCRIPT):
        del environ["BASH_ENV"]
        if _USERS_SCRIPT in environ:
            environ["BASH_ENV"] = environ.pop(_USERS_SCRIPT)
    for name in (_DIRECTORIES, _USERS_SCRIPT):
        environ.pop(name, None)
    if directories:
        if "BASH_ENV" in environ:
            environ[_USERS_SCRIPT] = environ["BASH_ENV"]
        environ.update({"BASH_ENV": SCRIPT, _DIRECTORIES: os.pathsep.join(directories)})


def users_script(environ: Mapping[str, str]) -> str | None:
    """The user's own value of BASH_ENV."""
    if is_in_any_installation(environ.get("BASH_ENV", ""), SCRIPT):
        return environ.get(_USERS_SCRIPT)
    return environ.get("BASH_ENV")


def set_users_script(environ: MutableMapping[str, str], script: str | None) -> None:
    """Change the result of :func:`users_script`."""
    if script != users_script(environ):
        environ.pop("BASH_ENV", None)
        if script is not None:
            environ["BASH_ENV"] = script
        keep_directories(environ, kept_directories(environ))


def keep_our_flux(environ: MutableMapping[str, str]) -> None:
    """As :func:`keep_our_commands`, for the `flux` that is first on PATH."""
    places = environ.get("PATH", "").split(os.pathsep)
    keep_our_commands(environ, next((place for place in places if os.access(f"{place}/flux", os.X_OK)), ""))


def keep_our_commands(environ: MutableMapping[str, str], flux_directory: str) -> None:
    """Keep an instance's `flux`, the commands of fake nodes and of the clock, and stand-ins, in the order of PATH."""
    ours = {*kept_directories(environ), flux_directory, NODE_COMMANDS, CLOCK_COMMANDS}
    places = dict.fromkeys([*environ.get("PATH", "").split(os.pathsep), *kept_directories(environ)])
    keep_directories(environ, [place for place in places if place in ours])


def lmod_hook(argv: Sequence[str], cwd: str) -> dict[str, str]:
    """The variables to add for a command, if it or a script among its words starts a login shell that loads Lmod.

    Other commands must not get them: a tool that writes its environment to a script may fail on a function.
    """
    if not _profile_sets_bash_env():
        return {}
    texts = [" ".join(argv), *(_start_of(os.path.join(cwd, word)) for word in argv)]
    return _LMOD_HOOK if any(re.search(LOGIN_SHELL, text) for text in texts) else {}


def _profile_sets_bash_env() -> bool:
    if not _sets_bash_env and os.access(_PROFILES, os.R_OK):
        _sets_bash_env.update(
            {name: "BASH_ENV=" in _start_of(f"{_PROFILES}/{name}") for name in os.listdir(_PROFILES)}
        )
    return any(_sets_bash_env.values())


def _start_of(path: str) -> str:
    try:
        # Files in /proc have no size, and reading them may block.
        if os.path.isfile(path) and os.path.getsize(path):
            with open(path, "rb") as file:
                return file.read(8192).decode(errors="replace")
    except OSError:
        pass
    return ""

"""Find the user's shell script in the arguments of a subprocess, which no sandbox would confine.

Installed tools such as ``zcat`` and ``mpicc`` are shell scripts too, and only their place tells them apart: an
environment of Python, conda or Spack or, outside the project, ``PATH``, a ``bin`` directory, ``/usr`` or ``/opt``.
A command line for ``sh -c`` is not examined, so ``shell=True`` runs anything.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Sequence

from pytest_flux import _host
from pytest_flux.environment.stand_ins.links import find_executable
from pytest_flux.sandbox.policy import is_within
from pytest_flux.system.unpatched import open, os

_SHELL = r"(a|ba|da|k|mk|z|c|tc)?sh"
_SHEBANG = re.compile(rf"#!(.*[/ \t])?{_SHELL}(\s|$)")
_WRAPPERS = ("env", "nice", "nohup", "setsid", "stdbuf", "time", "timeout")
_OPTIONS_WITH_VALUE = re.compile(r"[-+][a-zA-Z]*[oO]|--rcfile|--init-file")

_PACKAGE = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
_OF_SYSTEM = ("/usr", "/opt", "/etc", "/lib", "/lib64")
_PROGRAM_DIRECTORIES = ("bin", "sbin", "libexec")
_SIGNS_OF_INSTALLATION = ("pyvenv.cfg", "conda-meta", ".spack")


def find_script(words: Sequence[str], cwd: str, search_path: Sequence[str], copied: Iterable[str]) -> str | None:
    """The script that a command runs, unless it is installed. ``copied`` has the directories of ``sandbox_copy=``."""
    script = _script_of(words, cwd, search_path)
    if script is None or find_executable(script) or _is_installed(script, search_path, copied):
        return None
    return os.path.normpath(script)


def _script_of(words: Sequence[str], cwd: str, search_path: Sequence[str]) -> str | None:
    program = _find_program(words[0], cwd, search_path)
    if program is None:
        return None
    name = os.path.basename(program)
    if name in _WRAPPERS:
        # The wrapper's options and assignments come first, and name no programs.
        for index in range(1, len(words)):
            if _find_program(words[index], cwd, search_path):
                return _script_of(words[index:], cwd, search_path)
    if re.fullmatch(_SHELL, name) and (operand := _operand_of_shell(words[1:])):
        path = os.path.join(cwd, operand)
        return path if os.path.isfile(path) else _find_program(operand, cwd, search_path)
    return program if _SHEBANG.match(_first_line(program)) else None


def _find_program(name: str, cwd: str, search_path: Sequence[str]) -> str | None:
    if "/" in name:
        search_path = [""]
    paths = (os.path.join(cwd, directory, name) for directory in search_path)
    return next((path for path in paths if os.path.isfile(path) and os.access(path, os.X_OK)), None)


def _operand_of_shell(arguments: Sequence[str]) -> str | None:
    """The file that a shell runs. There is none with -c and -s, and -n only checks its syntax."""
    words = iter(arguments)
    for word in words:
        if not word.startswith(("-", "+")):
            return word
        if re.match(r"-[a-zA-Z]*[cns]", word):
            return None
        if _OPTIONS_WITH_VALUE.fullmatch(word):
            next(words, None)
    return None


def _first_line(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return os.fsdecode(file.readline(256))
    except OSError:
        return ""


def _is_installed(script: str, search_path: Sequence[str], copied: Iterable[str]) -> bool:
    real = os.path.realpath(script)
    if is_within(real, _PACKAGE):
        return True
    if project := _project_of(real, copied):
        return _is_in_installation(real, project)
    directories = {os.path.realpath(os.path.dirname(script)), os.path.dirname(real)}
    return (
        any(is_within(real, os.path.realpath(prefix)) for prefix in (*_OF_SYSTEM, sys.prefix))
        or any(os.path.basename(directory) in _PROGRAM_DIRECTORIES for directory in directories)
        or any(os.path.realpath(each) in directories for each in search_path if os.path.isabs(each))
    )


def _project_of(real: str, copied: Iterable[str]) -> str | None:
    """The directory of the project that contains a file, if any."""
    roots, temporary = _host.current().directories()
    # pytest's rootdir may be the root or the home directory, and may contain tmp_path.
    projects = {*map(os.path.realpath, roots)} - {"/", os.path.realpath(os.path.expanduser("~"))}
    if any(is_within(real, os.path.realpath(each)) for each in temporary):
        projects.clear()
    projects.update(map(os.path.realpath, copied))
    return max((project for project in projects if is_within(real, project)), key=len, default=None)


def _is_in_installation(real: str, project: str) -> bool:
    """Whether a file belongs to an environment of Python, conda or Spack that lies inside the project."""
    directory = os.path.dirname(real)
    while directory != project:
        if any(os.path.exists(f"{directory}/{name}") for name in _SIGNS_OF_INSTALLATION):
            return True
        directory = os.path.dirname(directory)
    return False

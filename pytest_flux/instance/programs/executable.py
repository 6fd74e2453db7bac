"""The files of a stand-in program.

The executable is a Python script. On a file system that is mounted noexec, it is a link to a shell script in this
package instead, which is slower and loses its identity if it is copied or resolved.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Collection, Iterable, MutableMapping
from contextlib import suppress
from functools import partial

from pytest_flux.environment.shebang import shebang
from pytest_flux.environment.stand_ins import stand_in
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import open, os

_SHELL_RC = f"{LIBEXEC}/stand-in.lua"
_LAUNCHER = f"{LIBEXEC}/stand-in"

_MAIN = """\
import posix, sys
sys.path.append({directory!a})
from stand_in import {function}
posix._exit({function}({address!a}, [{name!a}, *sys.argv[1:]], {signals!a}, may_react={may_react!a}))
"""

# To Python, these lines are a string. A shell runs them, and reads no further. Only bash refuses to return from a
# file that is not sourced.
_FOR_SHELLS = """\
''':'
(return 0 2>/dev/null) || exec "$(printf '{path}')" "$@"
"$(printf '{path}')" "$@"
return
'''
"""


def check_name(name: object) -> str:
    """Return the name or path of a stand-in as a string. A path has a slash. Raises TypeError and ValueError."""
    if isinstance(name, os.PathLike):
        name = os.fsdecode(name)
        # pathlib drops the start of "./solver".
        name = name if "/" in name else f"./{name}"
    if not isinstance(name, str):
        raise TypeError(f"program({name!r}): expected the name or path of an executable, such as 'solver'")
    if os.path.basename(name) in ("", ".", "..") or "\0" in name:
        raise ValueError(f"program({name!r}): not a valid file name")
    if os.path.basename(name) == "flux":
        raise ValueError(f"program({name!r}): the instance needs its own flux command")
    return os.path.expanduser(name) if "/" in name else name


def file_name(name: str) -> str:
    """The name of the executable of the stand-in for a name or a path."""
    return os.path.basename(name) + stand_in.BY_PATH_SUFFIX if "/" in name else name


def write_executable(
    path: str,
    address: str,
    special_ranks: Iterable[int] | None,
    python: str | None = None,
    *,
    signals: Collection[int] = (),
    may_react: bool = False,
) -> None:
    """Write the script that reports to the socket ``address``, and the files that job shells look for.

    ``special_ranks`` is None if every task must run. ``signals`` and ``may_react`` are passed to
    :func:`stand_in.main`.
    """
    directory, name = os.path.split(path)
    os.mkdir(directory)
    python = python or sys.executable
    make_main = partial(
        _MAIN.format,
        directory=os.path.dirname(stand_in.__file__),
        address=address,
        name=name,
        signals=sorted(signals),
        may_react=may_react,
    )
    with open(path, "wb") as file:
        file.write(os.fsencode(_make_script(path, make_main(function="main"), python)))
    with open(path + stand_in.RANKS_SUFFIX, "wb") as file:
        if special_ranks is None:
            file.write(stand_in.ALL_RANKS)
        else:
            file.write(b" ".join(b"%d" % rank for rank in special_ranks))
    with open(path + stand_in.SIGNALS_SUFFIX, "wb") as file:
        file.write(b" ".join(b"%d" % signum for signum in signals))
    # For job shells, and for login.bash, which removes a function of this name.
    with open(f"{directory}/.name", "wb") as file:
        file.write(os.fsencode(name) + b"\n")
    os.symlink(address, path + stand_in.LINK_SUFFIX)
    os.symlink(_SHELL_RC, f"{path}.lua")
    os.chmod(path, 0o700)
    if not os.access(path, os.X_OK):
        _replace_by_link(path, _start_command(python, make_main(function="main_of_link")))


def _replace_by_link(path: str, command: str) -> None:
    with open(path + stand_in.START_SUFFIX, "wb") as file:
        file.write(os.fsencode(f"{command}\n"))
    os.unlink(path)
    os.symlink(_LAUNCHER, path)
    if not os.access(path, os.X_OK):
        directory, name = os.path.split(path)
        raise PermissionError(
            f"program({name!r}): {directory} does not allow executables, and {_LAUNCHER} is not executable either; "
            "change TMPDIR to a short path that allows them"
        )


def _start_command(python: str, main: str) -> str:
    return f'exec {shlex.join([python, "-IS", "-c", main])} "$@"'


def _make_script(path: str, main: str, python: str) -> str:
    """The text of the executable at ``path``, which runs the Python code ``main``."""
    for_shells = ""
    # Only a sandbox gets copies of these. Elsewhere, a `source` that succeeds but sets no variables endangers files.
    if path.endswith(stand_in.BY_PATH_SUFFIX):
        # Octal escapes are valid both in Python and for printf.
        escaped = re.sub(rb"[^\w/.-]", lambda match: b"\\%03o" % ord(match[0]), os.fsencode(path))
        for_shells = _FOR_SHELLS.format(path=escaped.decode())
    if first_line := shebang(python, "-IS"):
        return first_line + for_shells + main
    start = _start_command(python, main)
    if for_shells:
        # A script that sources a copy must not be replaced.
        start = f'[ "$0" -ef {shlex.quote(path)} ] && {start}'
    return f"#!/bin/sh\n{start}\n{for_shells}"


def replace_function(environ: MutableMapping[str, str], path: str) -> None:
    """Keep an exported bash function, such as Lmod's ``module``, from hiding the stand-in at ``path``."""
    directory, name = os.path.split(path)
    variable = f"BASH_FUNC_{name}%%"
    if variable in environ and not _is_wrapper(path, environ[variable], environ.values()):
        # Later tests need the function, so it stays in our own environment, and login.bash removes it in children.
        with suppress(OSError):
            open(f"{directory}/.inherited", "wb").close()
        # A bash that runs as `sh` imports functions, but does not read login.bash.
        if environ is not os.environ:
            del environ[variable]


def _is_wrapper(path: str, body: str, variables: Iterable[str]) -> bool:
    """Whether a function may run the stand-in at ``path``, as with ``command solver`` or ``"$CONDA_EXE"``."""
    name = os.path.basename(path)
    # A module system has no such program, but uses these words in messages and as subcommands.
    call = f"command {name}" if name in ("module", "ml") else name
    return path in body or path in variables or bool(re.search(rf"[^\w./-]{re.escape(call)}[^\w./-]", body))

"""Replace this process by another program, as a C program would."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import NoReturn

from pytest_flux.system.unpatched import os, signal


def execute(program: str, argv: list[str], environ: Mapping[str, str]) -> NoReturn:
    """Execute a program as execvp(3) does, which lets sh run a file without "#!". Raises OSError."""
    # Python ignores these signals. Reset them: otherwise the program would ignore them, too.
    before = {number: signal.signal(number, signal.SIG_DFL) for number in (signal.SIGPIPE, signal.SIGXFSZ)}
    try:
        _execute_first(program, argv, environ)
    finally:
        for number, action in before.items():
            signal.signal(number, action)


def _execute_first(program: str, argv: list[str], environ: Mapping[str, str]) -> NoReturn:
    """Search PATH. ``os.execvpe`` would skip a file without "#!" if a later directory has a program of that name."""
    directories = [""] if "/" in program else os.get_exec_path(environ)
    errors = []
    for directory in directories:
        path = os.path.join(directory, program)
        try:
            os.execve(path, argv, environ)
        except OSError as error:
            if error.errno == errno.ENOEXEC:
                os.execve("/bin/sh", ["/bin/sh", path, *argv[1:]], environ)
            errors.append(error)
    raise next((error for error in errors if error.errno not in (errno.ENOENT, errno.ENOTDIR)), errors[-1])

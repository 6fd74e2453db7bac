"""Replace this process by another program, as a C program would."""

from __future__ import annotations

import errno

from pytest_flux.system.unpatched import os, signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import NoReturn


def execute(program: str, argv: list[str], environ: Mapping[str, str]) -> NoReturn:
    """Execute a program as execvp(3) does, which lets sh run a file without "#!". Raises OSError."""
    # Python ignores these signals. Reset them: otherwise the program would ignore them, too.
    before = {number: signal.signal(number, signal.SIG_DFL) for number in (signal.SIGPIPE, signal.SIGXFSZ)}
    try:
        os.execvpe(program, argv, environ)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        os.execve("/bin/sh", ["/bin/sh", error.filename, *argv[1:]], environ)
    finally:
        for number, action in before.items():
            signal.signal(number, action)

"""The first line of the Python scripts that we write.

They avoid a shell if possible: dash drops variables such as ``BASH_FUNC_module%%``, and all shells add others.
"""

from __future__ import annotations

from pytest_flux.environment.user_debugger import follows_scripts
from pytest_flux.system.unpatched import open, os

# Linux before 5.1 cuts a longer line without an error.
_MAX_LENGTH = 127
_ENV = "/usr/bin/env"


def shebang(python: str, option: str) -> str | None:
    """The line that runs a script with ``python`` and one option; None if only a shell can do that."""
    if not any(letter.isspace() for letter in python):
        line = f"#!{python} {option}\n"
    elif set(python).isdisjoint("\\=\n") and _env_splits_strings():
        escaped = python.replace("'", "\\'")
        line = f"#!{_ENV} -S '{escaped}' {option}\n"
    else:
        return None
    return line if len(os.fsencode(line)) <= _MAX_LENGTH and not follows_scripts() else None


def _env_splits_strings() -> bool:
    """Whether env has ``-S``, which BusyBox and coreutils before 8.30 lack. Running it would delay each broker."""
    try:
        with open(_ENV, "rb") as file:
            return b"split-string" in file.read()
    except OSError:
        return False

"""Tell whether a script has assigned FLUX_URI itself, after ``pytest_flux.start()`` has set it.

The value cannot show that, because scripts usually assign the address that the variable already has. An audit hook
sees every assignment, but also those with which ``mock.patch.dict`` restores a saved environment. So the answer is
kept in a second variable, which is saved and restored along with FLUX_URI.

The hook changes that variable only if it is set. ``patch.dict`` empties the environment and then fills it in order,
so our variable must always come after FLUX_URI: then it is not set yet when FLUX_URI is restored.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache

from pytest_flux.system.unpatched import os

VARIABLE = "PYTEST_FLUX_URI_AUTHOR"

# A child process inherits the variable, but the assignments of its parent are not its own.
BLOCK = f"block-{os.getpid()}"
SCRIPT = f"script-{os.getpid()}"


def read(environ: Mapping[str, str]) -> str | None:
    """BLOCK or SCRIPT, or None if FLUX_URI is older than the instances of this process."""
    author = environ.get(VARIABLE)
    return author if author in (BLOCK, SCRIPT) else None


@cache
def watch() -> None:
    """Notice assignments from now on."""
    sys.addaudithook(_note_assignment)


def _note_assignment(event: str, arguments: tuple[object, ...]) -> None:
    if event == "os.putenv" and arguments[0] == b"FLUX_URI" and read(os.environ) == BLOCK:
        os.environ[VARIABLE] = SCRIPT


@contextmanager
def unchanged() -> Iterator[None]:
    """Let our own code assign FLUX_URI without changing its author."""
    author = os.environ.pop(VARIABLE, None)
    try:
        yield
    finally:
        if author is not None:
            os.environ[VARIABLE] = author

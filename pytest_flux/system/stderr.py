"""Messages on stderr from `flux-start`, and from the programs that run in its place."""

from __future__ import annotations

from pytest_flux.system.current_process import write_all
from pytest_flux.system.unpatched import os


def report(text: str) -> None:
    """Write a message with the prefix ``flux-start: ``."""
    write_error(f"flux-start: {text}\n")


def write_error(lines: str) -> None:
    """Write complete lines to stderr in one piece, because brokers also write to stderr.

    Bytes from arguments are written unchanged. It is not an error if stderr has no reader.
    """
    write_all(2, os.fsencode(lines))

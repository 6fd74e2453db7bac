"""Read text files of users. All commands and services use this module for them."""

from __future__ import annotations

import json
import sys
from typing import Any

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.text import decode_plain_text, decode_verbatim
from pytest_flux.system.unpatched import open, os


def read_text(path: str | os.PathLike[str]) -> str:
    """The text of a file. Raises OSError, ProtocolError."""
    with open(path, "rb") as file:
        return decode_plain_text(file.read(), os.fspath(path))


def read_stdin() -> str:
    """The text on standard input, with its carriage returns, as in flux-core. Raises OSError, ProtocolError."""
    return decode_verbatim(sys.stdin.buffer.read(), "stdin")


def read_input(path: str) -> str:
    """The text of a file, or on standard input for ``-``. Raises OSError, ProtocolError."""
    return read_stdin() if path == "-" else read_text(path)


def note(name: str, text: str) -> None:
    """Print a note to stderr that flux-core reads a file differently."""
    sys.stderr.write(f"{name}: note: {text}\n")


def parse_json(text: str, name: str) -> Any:  # noqa: ANN401 - JSON
    """Decode a JSON file. Raises ProtocolError, with the name of the file and the line."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"{name}: {error}") from None

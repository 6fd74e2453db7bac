"""Read text files of users. All commands and services use this module for them."""

from __future__ import annotations

import json
import sys

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_INPUT
from pytest_flux.protocol.text import decode_plain_text, decode_verbatim
from pytest_flux.system.bounded_input import read_all
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def read_bytes(path: str | os.PathLike[str]) -> bytes:
    """The content of a file. Raises OSError; EFBIG beyond MAX_INPUT."""
    with open(path, "rb") as file:
        return read_all(file, os.fspath(path), MAX_INPUT)


def read_stdin_bytes() -> bytes:
    """All of standard input. Raises OSError; EFBIG beyond MAX_INPUT."""
    return read_all(sys.stdin.buffer, "stdin", MAX_INPUT)


def read_text(path: str | os.PathLike[str]) -> str:
    """The text of a file. Raises OSError, ProtocolError."""
    return decode_plain_text(read_bytes(path), os.fspath(path))


def read_stdin() -> str:
    """The text on standard input, with its carriage returns, as in flux-core. Raises OSError, ProtocolError."""
    return decode_verbatim(read_stdin_bytes(), "stdin")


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

"""Make text encodable. Python decodes arguments and paths that are not UTF-8 to surrogates, which UTF-8 rejects."""

from __future__ import annotations

import re


def escape(text: str) -> str:
    """Write surrogates as ``repr`` does."""
    return text.encode(errors="backslashreplace").decode()


def escape_within(data: object) -> object:
    """Escape the strings in plain data."""
    if type(data) is str:
        return escape(data)
    if type(data) is dict:
        return {escape_within(key): escape_within(value) for key, value in data.items()}
    if type(data) is list or type(data) is tuple:
        return type(data)(map(escape_within, data))
    return data


def without_colors(output: str) -> str:
    """Prepare a program's output for quoting. Its last line may be only the code that resets a colour."""
    # A control sequence of ECMA-48, or the choice of a character set in `tput sgr0`: ESC ( B, or 0x0f in tmux.
    return re.sub(r"\x1b(\[[0-?]*[ -/]*[@-~]|\(B)|\x0f", "", output)

"""Convert the arguments of an ArgumentCommand to values, with the error messages of argparse."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence

from pytest_flux.embedded.commands.arguments import ArgumentParser
from pytest_flux.embedded.commands.command import CommandError, Context
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.json_value import decode_json
from pytest_flux.protocol.options import OptionExit, Options

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TextIO


def invalid(context: Context, name: str, text: str) -> OptionExit:
    """Return the error for a mistake in the argument of an option."""
    parser = context.command.parser()
    assert isinstance(parser, ArgumentParser)
    return parser.invalid(name, text)


def integer(options: Options, context: Context, name: str, default: int) -> int:
    """Return the last argument of an option as a number. Raises OptionExit if any of its arguments is not one."""
    number = default
    for text in options.all(name):
        try:
            number = int(text)
        except ValueError:
            raise invalid(context, name, f"invalid int value: '{text}'") from None
    return number


def positional(options: Options, context: Context, *names: str) -> list[str]:
    """Return the positional arguments; those in ``names`` are required. Raises OptionExit."""
    words = options.arguments
    if missing := names[len(words) :]:
        raise context.command.parser().usage_error(f"the following arguments are required: {', '.join(missing)}")
    return words


def job_ids(words: Sequence[str], context: Context, name: str = "JOBID") -> list[int]:
    """Parse words as job ids. Raises OptionExit."""
    ids = []
    for word in words:
        try:
            ids.append(parse_fluid(word))
        except ValueError:
            raise context.command.parser().usage_error(f"argument {name}: invalid JobID value: '{word}'") from None
    return ids


def queue_names(options: Options) -> list[str]:
    """Return the queues in ``--queue``, without duplicates. An empty name is kept, and matches no queue."""
    return list(dict.fromkeys(name for text in options.all("queue") for name in text.split(",")))


def json_or_text(text: str, *, strict: bool = False) -> Any:  # noqa: ANN401 - JSON
    """Return the value of a JSON text, or the text itself if it is not JSON.

    With ``strict``, NaN and numbers that are too large for the broker count as text, as in Flux's C programs. Flux's
    Python programs send these values as numbers, and the broker refuses them.
    """
    try:
        return decode_json(text, strict=True) if strict else json.loads(text)
    except ValueError:
        return text


def set_dotted(values: dict[str, Any], path: str, value: object, error_message: str) -> None:
    """Set a value in nested objects, by a path with dots. Creates missing objects. Raises CommandError."""
    *parents, last = path.split(".")
    for parent in parents:
        values = values.setdefault(parent, {})
        if not isinstance(values, dict):
            raise CommandError(error_message)
    values[last] = value


def color_is_on(options: Options, context: Context, stream: TextIO | None = None) -> bool:
    """Return whether to print colors, according to ``--color`` and NO_COLOR (no-color.org). Raises OptionExit."""
    when = options.get("color", "never" if os.environ.get("NO_COLOR") else "auto")
    if when is None:
        when = "always"
    if when not in ("auto", "always", "never"):
        raise context.command.parser().usage_error(f"Invalid argument to --color: '{when}'")
    return when == "always" or (when == "auto" and (stream or sys.stdout).isatty())

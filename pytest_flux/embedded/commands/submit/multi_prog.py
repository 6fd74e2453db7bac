"""`flux multi-prog`: run a different program for each task of a job."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.embedded.commands.argument_values import positional
from pytest_flux.embedded.commands.arguments import ArgumentCommand
from pytest_flux.embedded.commands.command import CommandError
from pytest_flux.embedded.commands.programs.env import become
from pytest_flux.embedded.text_file import read_text
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.text import numbered_lines, split_words

if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options


class Line(NamedTuple):
    """A line of the configuration: task ranks (None: all ranks that are in no other line), and a command line."""

    ranks: tuple[int, ...] | None
    words: list[str]

    def command(self, rank: int) -> list[str]:
        """Return the command line for a task: ``%t`` is its rank, ``%o`` its position among the ranks of the line."""
        values = {"%t": str(rank), "%o": str(self.ranks.index(rank) if self.ranks is not None else 0)}
        return [re.sub("%[to]", lambda match: values[match[0]], word) for word in self.words]


def parse_line(text: str, number: int) -> Line | None:
    """Parse a line as a shell does. Return None if it is empty or a comment. Raises ValueError."""
    try:
        words = split_words(text)
    except ValueError as error:
        raise ValueError(f"line {number}: '{text.rstrip()}': {error}") from None
    if len(words) < 2 and (not words or words[0] == "*"):
        return None
    try:
        ranks = None if words[0] == "*" else tuple(decode_site_idset(words[0]))
    except ValueError as error:
        raise ValueError(f"line {number}: invalid idset: {words[0]}{limit_note(error)}") from None
    return Line(ranks, words[1:]) if words[1:] else None


class Configuration:
    """A file that defines the program for each task."""

    def __init__(self, path: str) -> None:
        self._path = path
        text = read_text(path)
        try:
            lines = [parse_line(line, number) for number, line in numbered_lines(text)]
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None
        self._lines = [line for line in lines if line is not None]

    def command(self, rank: int) -> list[str]:
        """Return the command line for a task. Raises ValueError if no line contains its rank."""
        for line in self._lines:
            if line.ranks is not None and rank in line.ranks:
                return line.command(rank)
        for line in reversed(self._lines):
            if line.ranks is None:
                return line.command(rank)
        raise ValueError(f"{self._path}: No matching line for rank {rank}")


def multi_prog(options: Options, context: Context) -> int:
    """Run the configured program for this task, or print the command lines for some ranks."""
    (path,) = positional(options, context, "CONFIG")
    shown = _ranks(options, context)
    configuration = Configuration(path)
    if shown is not None:
        _print(configuration, shown)
        return 0
    try:
        rank = int(os.environ["FLUX_TASK_RANK"])
    except KeyError:
        raise CommandError("FLUX_TASK_RANK not found or invalid") from None
    words = configuration.command(rank)
    raise CommandError(become(words[0], words))


def _ranks(options: Options, context: Context) -> Iterable[int] | None:
    text = options.get("dry-run")
    if text is None:
        return None
    try:
        return decode_site_idset(text)
    except ValueError as error:
        raise context.command.parser().usage_error(
            f"argument -n/--dry-run: invalid IDset value: '{text}'{limit_note(error)}"
        ) from None


def _print(configuration: Configuration, ranks: Iterable[int]) -> None:
    for rank in ranks:
        sys.stdout.write(f"{rank}: {shlex.join(configuration.command(rank))}\n")


COMMANDS = (
    ArgumentCommand(
        "flux-multi-prog",
        multi_prog,
        usage="[OPTIONS] CONFIG",
        summary="Run a different program for each task of a job",
        options=(Option("dry-run", "n", "IDS", usage="Print what these ranks would run"),),
    ),
)

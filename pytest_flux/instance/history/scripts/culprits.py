"""Find the command of a script whose failure bash has recorded.

A record has a line and the text of a command, but neither is always that of the failure. After a function, the text
is that of the last command inside it. In a trap, it stays that of the command before the trap, and lines count from
the start of the trap's own text. The last argument of the command, ``$_``, is right in both cases.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from functools import cache, cached_property
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.instance.history.scripts.expansion import Values, expand, is_known
from pytest_flux.instance.history.scripts.outline import Command, Outline

if TYPE_CHECKING:
    from pytest_flux.instance.history.scripts.records import Failure, Run

BUILTINS = frozenset(
    """
    . : [ [[ alias bg bind break builtin caller cd compgen complete compopt continue declare dirs disown echo enable
    eval exec exit export false fc fg getopts hash help history jobs kill let local logout mapfile popd printf pushd
    pwd read readarray readonly return set shift shopt source suspend test times trap true type typeset ulimit umask
    unalias unset wait
    """.split()
)
"""All but ``command``, which runs a program."""

_CANNOT_RUN = (126, 127)

type _Pipeline = tuple[Command, ...]


class Culprit(NamedTuple):
    """A command in ``outline``. If that is the text of a ``trap`` or ``eval``, this command is its ``host``.

    ``path`` is the file that has the command or its host.
    """

    command: Command
    outline: Outline
    path: str
    host: Command | None = None


def words_of(command: Command, values: Values, functions: Collection[str]) -> list[str]:
    """The program of a command and its arguments; empty for a block, assignment, builtin or function."""
    words = _arguments_of(command, values)
    if words[:1] == ["exec"]:
        del words[0]
    return [] if not words or words[0] in BUILTINS or words[0] in functions or words[0].startswith("((") else words


class Culprits:
    """Finds the commands of one run. ``outline_of`` takes the path of a script, and ``parse`` a text."""

    def __init__(self, run: Run, outline_of: Callable[[str], Outline], parse: Callable[[str], Outline]) -> None:
        self._run = run
        self._outline_of = outline_of
        self._parse = parse
        self._traps_in = cache(self._find_traps)

    @cached_property
    def functions(self) -> set[str]:
        """The names of the functions that the script may call."""
        return {*self._run.functions, *self._parse(self._run.text).functions, *self._libraries.functions}

    @cached_property
    def _libraries(self) -> Outline:
        return self._parse(self._run.libraries)

    @cached_property
    def _has_traps(self) -> bool:
        return bool(self._parse(self._run.text).named("trap") or self._libraries.named("trap"))

    @cached_property
    def may_hide_status(self) -> bool:
        """Whether the script has traps, and none of them starts by reading ``$?``."""
        outlines = self._parse(self._run.text), self._libraries
        starts = [each for _, action in self._traps_in(self._run.path) for each in _first_simple(action)]
        readers = [
            each
            for each in starts
            if "$?" in each.text or any(outline.reads_status(each.name) for outline in outlines)
        ]
        return bool(starts) and not readers

    def of(self, failure: Failure) -> list[Culprit]:
        """The commands that may have failed. There is none if a function or block has only passed on a status."""
        outline = self._outline_of(failure.path)
        if re.match(r"\((?!\()", failure.command):
            subshells = [each for each in outline.at(failure.line) if each.keyword == "(" and not each.function]
            if len(subshells) == len(failure.statuses) == 1:
                return [Culprit(subshells[0], outline, failure.path)]
        function = failure.context.function
        pipelines = [each for each in _pipelines(outline, failure) if each[0].enclosing_function == function]
        recorded = next(iter(self._parse(failure.command).commands), None)
        named = [each for each in pipelines if recorded and recorded.name in (part.name for part in each)]
        exact = [each for each in named if recorded and _squeeze(recorded) in map(_squeeze, each)]
        culprits = _failed_part((exact or named)[0], failure, outline, failure.path) if named else []
        # Bash rewrites some commands, so the text need not be exact. `[[` does not set the last argument.
        is_plausible = exact or _with_last_argument(culprits, failure) or failure.command.startswith("[[")
        if self._has_traps and not (named and is_plausible):
            culprits = self._in_trap(failure, outline, pipelines) or culprits
        return culprits or self._in_eval(failure, pipelines)

    def _in_trap(self, failure: Failure, outline: Outline, pipelines: list[_Pipeline]) -> list[Culprit]:
        """Judge by the last argument, because the failure may be in a function that a trap calls, or in its text."""
        if failure.is_in_subshell and any(re.search(r"\$\((?!\()|`", each[0].text) for each in pipelines):
            return []
        on_line = [each for pipeline in pipelines for each in _failed_part(pipeline, failure, outline, failure.path)]
        on_line = _with_last_argument(on_line, failure)
        if calls := [each for each in on_line if self._is_call(each.command, failure)]:
            return calls
        if on_line and failure.context.function:
            return on_line
        # The shell's message about a missing program has another line number, and would count a second time.
        if failure.status in _CANNOT_RUN:
            return []
        in_text = [
            each._replace(host=trap)
            for path in dict.fromkeys([self._run.path, failure.path])
            for trap, action in self._traps_in(path)
            for pipeline in _pipelines(action, failure)
            for each in _failed_part(pipeline, failure, action, path)
        ]
        return _with_last_argument(in_text, failure)

    def _is_call(self, command: Command, failure: Failure) -> bool:
        return any(name in self.functions for name in _arguments_of(command, failure.context.values)[:1])

    def _find_traps(self, path: str) -> list[tuple[Command, Outline]]:
        """The ``trap`` commands of a file, each with its text."""
        return [
            (trap, self._parse(next((each for each in _arguments_of(trap, {})[1:] if each != "--"), "")))
            for trap in self._outline_of(path).named("trap")
        ]

    def _in_eval(self, failure: Failure, pipelines: list[_Pipeline]) -> list[Culprit]:
        """Bash names the command inside ``eval``. Code that a program has printed is not the script's own."""
        outline = self._parse(failure.command)
        for host, *others in pipelines:
            if host.name == "eval" and not others and not re.search(r"\$\(|`", host.text):
                return [Culprit(each, outline, failure.path, host) for each in outline.commands[:1]]
        return []


def _arguments_of(command: Command, values: Values) -> list[str]:
    if command.keyword or not command.name:
        return []
    return expand(command.words[command.words.index(command.name) :], values)


def _first_simple(outline: Outline) -> list[Command]:
    return [each for each in outline.commands if not each.keyword][:1]


def _pipelines(outline: Outline, failure: Failure) -> list[_Pipeline]:
    """The pipelines on the line of a failure, except those that ERR traps skip or that have another length."""
    pipelines = dict.fromkeys(each.pipeline() for each in outline.at(failure.line) if not each.keyword)
    return [
        each
        for each in pipelines
        if len(each) == len(failure.statuses)
        and each[-1].operator not in ("&&", "&")
        and not outline.is_in_test(each[-1])
    ]


def _failed_part(pipeline: _Pipeline, failure: Failure, outline: Outline, path: str) -> list[Culprit]:
    failed = [each for each, status in zip(pipeline, failure.statuses, strict=True) if status]
    return [Culprit(each, outline, path) for each in failed[-1:]]


def _with_last_argument(culprits: Iterable[Culprit], failure: Failure) -> list[Culprit]:
    """Those that have the recorded last argument, or else those that may have it. A pipeline does not set ``$_``."""
    # A variable that is gone by now may have had a value when the trap was set.
    values = {name: value for name, value in failure.context.values.items() if value is not None}
    certain, possible = [], []
    for each in culprits:
        last = ["", *_arguments_of(each.command, values)][-1]
        if last == failure.context.last_argument:
            certain.append(each)
        elif len(failure.statuses) > 1 or not is_known(last):
            possible.append(each)
    return certain or possible


def _squeeze(command: Command) -> str:
    """Bash prints a command with other blanks than the script has."""
    return command.text.replace(" ", "")

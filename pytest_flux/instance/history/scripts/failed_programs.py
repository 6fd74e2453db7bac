"""Select the recorded failures that plain ``check()`` reports: those of programs that the script needed.

Most commands at which ``set -e`` would stop are ordinary idioms, such as ``read`` at the end of a file. So a failure
counts only if we can tell which program has failed, and nothing in the script suggests that its author expects it.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from itertools import pairwise
from typing import TYPE_CHECKING

from pytest_flux.instance.history.scripts.ordinary_statuses import (
    is_broken_pipe,
    is_ordinary,
    programs_of,
    reports_a_step,
)
from pytest_flux.instance.history.scripts.outline import Command, Outline
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails
    from pytest_flux.instance.history.scripts.records import Failure, Run

_BUILTINS = frozenset(
    """
    . : [ [[ alias bg bind break builtin caller cd compgen complete compopt continue declare dirs disown echo enable
    eval exec exit export false fc fg getopts hash help history jobs kill let local logout mapfile popd printf pushd
    pwd read readarray readonly return set shift shopt source suspend test times trap true type typeset ulimit umask
    unalias unset wait
    """.split()
)
"""All but ``command``, which runs a program."""

SHELL = r"(?:ba|da|z|k|t?c)?sh"

_MAX_DEPTH = 4
"""The number of nested helper scripts through which we follow a status."""

_SOURCE = ("source", ".")
_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)(?::?-(.*))?\}")
_PROGRAM = re.compile(r"(?:.*/)?[\w.+-]+")
_SETS_ERREXIT = re.compile(r" ([-+])(?:[a-zA-Z]*e|[a-zA-Z]*o errexit)")
_REDIRECTION = re.compile(r"(?:(?<!\S)(\d+)|(&))?>(?:[>|]|(&))? ?(\S+)")


class FailedPrograms:
    """The failed programs in the ``runs`` of a job's scripts. The functions take the path of a script."""

    def __init__(
        self, job: JobDetails, runs: list[Run], text_of: Callable[[str], str], outline_of: Callable[[str], Outline]
    ) -> None:
        self._job = job
        self._runs = runs
        self._text_of = text_of
        self._outline_of = outline_of
        self._is_expected = cache(self._find_expectation)
        self._runners = cache(self._find_runners)

    def __iter__(self) -> Iterator[Failure]:
        for run in self._runs:
            for failure in dict.fromkeys(run.failures):
                command = self._culprit(failure)
                # A failure that ends a script is reported as the job, or as the line that has run the script.
                if command is None or ends_script(run, failure, command):
                    continue
                if command.keyword and _has_own_record(run, failure, command):
                    continue
                suspects = self._suspects(command, failure.path)
                if suspects and all(self._counts(failure, each) for each in suspects):
                    yield failure

    def _counts(self, failure: Failure, command: Command) -> bool:
        outline = self._outline_of(failure.path)
        words = self._words(command, outline)
        if not words or self._is_spared(words, failure.status):
            return False
        pipeline = command.pipeline()
        readers = pipeline[pipeline.index(command) + 1 :]
        if any(is_broken_pipe(failure.status, self._words(each, outline)) for each in readers):
            return False
        return not self._is_expected(command, failure.path)

    # -- which program has failed

    def _culprit(self, failure: Failure) -> Command | None:
        """The command whose status bash has recorded; None if that of a function or block may have been passed on."""
        outline = self._outline_of(failure.path)
        if re.match(r"\((?!\()", failure.command):
            subshells = [each for each in outline.at(failure.line) if each.keyword == "(" and not each.function]
            if len(subshells) == len(failure.statuses) == 1:
                return subshells[0]
            return None
        pipelines = list(dict.fromkeys(each.pipeline() for each in outline.at(failure.line) if not each.keyword))
        # ERR traps skip the others.
        pipelines = [
            each
            for each in pipelines
            if len(each) == len(failure.statuses)
            and each[-1].operator not in ("&&", "&")
            and not outline.is_in_test(each[-1])
        ]
        # After a function, bash names the last command inside it.
        recorded = Outline(failure.command).commands[:1]
        named = [each for each in pipelines if recorded and recorded[0].name in (part.name for part in each)]
        if len(named) > 1:
            named = [each for each in named if _squeeze(recorded[0].text) in (_squeeze(part.text) for part in each)]
        elif not named and len(pipelines) == 1 and _may_run_in_trap(outline, pipelines[0][0]):
            # Inside a trap, bash keeps naming the command that has preceded it.
            named = pipelines
        if not named:
            return None
        failed = [each for each, status in zip(named[0], failure.statuses, strict=True) if status]
        return failed[-1] if failed else None

    def _suspects(self, culprit: Command, path: str) -> list[Command]:
        """The culprit itself, or the commands whose status a subshell may have passed on; empty if we cannot tell."""
        if not culprit.keyword:
            return [culprit]
        inside = self._outline_of(path).inside(culprit)
        if any(each.name in ("exit", "exec", "return", "set", *_SOURCE) for each in inside):
            return []
        # The shell reports a failure of these builtins itself.
        return [
            each
            for each in inside
            if each.parent is culprit and each.end_of_chain().following is None and each.name not in ("cd", "echo")
        ]

    def _words(self, command: Command, outline: Outline) -> list[str]:
        """The program and its arguments; empty for another kind of command, or if we cannot know the program."""
        if command.keyword or not command.name:
            return []
        words = command.words[command.words.index(command.name) :]
        if command.name == "exec" and len(words) > 1 and not re.search("[<>]", words[1]):
            del words[0]
        first, *arguments = map(_value_of, words)
        words = [*self._expand(first, outline), *arguments]
        if not words or words[0] in _BUILTINS or not _PROGRAM.fullmatch(words[0]):
            return []
        return [] if words[0] in outline.functions or f"BASH_FUNC_{words[0]}%%" in self._env else words

    @cached_property
    def _env(self) -> dict[str, str]:
        return self._job.env

    def _expand(self, word: str, outline: Outline) -> list[str]:
        """Replace a variable such as ``$SOLVER`` by the words of its only value. Leave any other word as it is."""
        if (match := _VARIABLE.fullmatch(word)) is None:
            return [word]
        name = match[1] or match[2]
        assignments = outline.assignments.get(name, set())
        if len(assignments) > 1:
            return [word]
        if assignments:
            value = _unquote(next(iter(assignments)))
            # As in `SOLVER=${SOLVER:-./solver}`.
            if (match := _VARIABLE.fullmatch(value)) is None or match[2] != name:
                return value.split()
        return (self._env.get(name) or match[3] or word).split()

    # -- whether the status is ordinary, or that of a step

    def _is_spared(self, words: list[str], status: int, depth: int = 0, *, is_certain: bool = True) -> bool:
        """Whether a status is ordinary, or is reported as a step. A helper script may have passed it on."""
        if is_ordinary(words, status):
            return True
        if reports_a_step(words):
            return self._job._current().is_instance and (is_certain or self._may_have_failed_step())
        if depth == _MAX_DEPTH:
            return False
        for command, outline, is_recorded in self._last_commands(words, status):
            inner = self._words(command, outline)
            if inner and self._is_spared(inner, status, depth + 1, is_certain=is_certain and is_recorded):
                return True
        return False

    def _may_have_failed_step(self) -> bool:
        with suppress(FluxError):
            return any(not step._partial_result().succeeded for step in self._job.jobs)
        return True

    def _last_commands(self, words: list[str], status: int) -> Iterator[tuple[Command, Outline, bool]]:
        """Yield the commands with which a helper script may have ended, and whether bash has recorded that."""
        runs = [run for run in self._runs if not run.gap and _names(words, run.path)]
        if not runs:
            outline = Outline(self._unwatched_script(words))
            for each in _possible_ends(outline):
                yield each, outline, False
        for run in runs:
            if run.failures and (last := run.failures[-1]).status == status:
                culprit = self._culprit(last)
                if culprit is not None and ends_script(run, last, culprit):
                    for each in self._suspects(culprit, last.path):
                        yield each, self._outline_of(last.path), True
                    continue
            outline = self._outline_of(run.path)
            for each in _possible_ends(outline):
                # ERR traps skip only these.
                if each.name == "exec" or each.pipeline()[-1].operator == "&&":
                    yield each, outline, False

    def _unwatched_script(self, words: list[str]) -> str:
        """The text of the shell script that a command runs, from a file or from ``-c``; empty if there is none."""
        programs = programs_of(words)
        for index, word in enumerate(words):
            if os.path.basename(word) not in programs:
                continue
            if re.fullmatch(SHELL, os.path.basename(word)):
                arguments = words[index + 1 :]
                for option, text in pairwise(arguments):
                    if re.fullmatch(r"-[a-z]*c[a-z]*", option):
                        return text
                return next(filter(None, map(self._text_of, arguments)), "")
            if "/" in word and re.match(rf"#!.*\b{SHELL}\b", text := self._text_of(word)):
                return text
        return ""

    # -- whether the script expects it

    def _find_expectation(self, command: Command, path: str) -> bool:
        """Whether the command, or a call that leads to it, is tested, is silenced, or follows ``set +e``."""
        reached = [(command, path)]
        seen = set(reached)
        for each, each_path in reached:
            outline = self._outline_of(each_path)
            if outline.is_in_test(each) or _is_silenced(each, outline) or _follows_set_plus_e(each, outline):
                return True
            callers = [caller for caller in self._callers(each, each_path) if caller not in seen]
            seen.update(callers)
            reached += callers
        return False

    def _callers(self, command: Command, path: str) -> Iterator[tuple[Command, str]]:
        """Yield the commands that call the function around a command, or else those that run or source its file."""
        function = next((each.function for each in command.lineage() if each.function), "")
        for other in dict.fromkeys([path, *(run.path for run in self._runs)]):
            if function:
                yield from ((each, other) for each in self._outline_of(other).named(function))
            elif other != path:
                yield from ((each, other) for each in self._runners(other, path))

    def _find_runners(self, script: str, path: str) -> list[Command]:
        """The commands of ``script`` that run or source the file ``path``."""
        return [
            each
            for each in self._outline_of(script).commands
            if (each.name in _SOURCE or each.name not in _BUILTINS) and _names(list(map(_unquote, each.words)), path)
        ]


def _unquote(word: str) -> str:
    return re.sub(r"""["'\\]""", "", word)


def _value_of(word: str) -> str:
    """Remove only the outer quotes, because the word may be a script."""
    with suppress(ValueError):
        return " ".join(shlex.split(word))
    return _unquote(word)


def _squeeze(text: str) -> str:
    """Bash prints a command with other blanks than the script has."""
    return "".join(text.split())


def _names(words: list[str], path: str) -> bool:
    return os.path.basename(path) in map(os.path.basename, words)


def _may_run_in_trap(outline: Outline, command: Command) -> bool:
    """Whether a command is in a function of a script that sets a trap, and that defines all its functions itself."""
    if not outline.named("trap") or any(map(outline.named, _SOURCE)):
        return False
    return any(each.function for each in command.lineage())


def _has_own_record(run: Run, failure: Failure, subshell: Command) -> bool:
    """Whether the failure of a subshell was also recorded inside it, as it is under ``set -E``."""
    return any(
        each.is_in_subshell and each != failure and each.status == failure.status
        for line in range(subshell.first, subshell.last + 1)
        for each in run.failures_at(failure.path, line)
    )


def _possible_ends(outline: Outline) -> list[Command]:
    """The commands whose status a script may exit with."""
    return [
        each
        for each in outline.commands
        if each.name == "exec"
        or (each.operator not in ("|", "|&", "&") and not each.is_condition and _is_last(each.end_of_chain()))
    ]


def ends_script(run: Run, failure: Failure, command: Command) -> bool:
    """Whether a script has exited with the status of a failure."""
    if failure.is_in_subshell:
        return False
    return failure.has_errexit or _is_last(command.pipeline()[-1], is_sourced=failure.path != run.path)


def _is_last(command: Command, *, is_sourced: bool = False) -> bool:
    """Whether a script exits after a command, with its status."""
    for each in command.lineage():
        if each.following is not None:
            return each.following.text == "exit"
        if each.function or each.keyword in ("for", "while", "until"):
            return False
    return not is_sourced


def _follows_set_plus_e(command: Command, outline: Outline) -> bool:
    for each in reversed(outline.named_before("set", command)):
        if signs := _SETS_ERREXIT.findall(each.text):
            return bool(signs[-1] == "+")
    return False


def _is_silenced(command: Command, outline: Outline) -> bool:
    """Whether the stderr of a command is discarded: by itself, by a block around it, or by an earlier ``exec``."""
    discarded: set[str] = set()
    for each in (*outline.named_before("exec", command), *reversed(list(command.lineage()))):
        for number, both, is_copy, target in _REDIRECTION.findall(_unquote(each.text)):
            descriptors = {number or "1"}
            if both or (is_copy and not number and target == os.devnull):
                descriptors = {"1", "2"}
            if target == os.devnull or (is_copy and target in (*discarded, "-")):
                discarded |= descriptors
            else:
                discarded -= descriptors
    return "2" in discarded

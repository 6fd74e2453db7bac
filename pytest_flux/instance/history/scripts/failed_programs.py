"""Select the recorded failures that plain ``check()`` reports: those of programs that the script needed.

A failure counts unless we know that it is ordinary: it is that of a builtin or function, the status is an answer of
the program, or the script shows that its author expects it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from itertools import pairwise
from typing import TYPE_CHECKING

from pytest_flux.instance.history.scripts.culprits import BUILTINS, Culprit, Culprits, words_of
from pytest_flux.instance.history.scripts.endings import ends_script, ends_with_condition, possible_ends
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

SHELL = r"(?:ba|da|z|k|t?c)?sh"

_MAX_DEPTH = 4
"""The number of nested helper scripts through which we follow a status."""

_SOURCE = ("source", ".")
_SETS_ERREXIT = re.compile(r" ([-+])(?:[a-zA-Z]*e|[a-zA-Z]*o errexit)")
_REDIRECTION = re.compile(r"(?:(?<!\S)(\d+)|(&))?>(?:[>|]|(&))? ?(\S+)")


class FailedPrograms:
    """The failed programs in the ``runs`` of a job's scripts. ``main_runs`` are those of the job's own script.

    ``text_of`` and ``outline_of`` take the path of a script, and ``parse`` takes a text.
    """

    def __init__(
        self,
        job: JobDetails,
        runs: list[Run],
        main_runs: list[Run],
        text_of: Callable[[str], str],
        outline_of: Callable[[str], Outline],
        parse: Callable[[str], Outline],
    ) -> None:
        self._job = job
        self._runs = runs
        self._main_runs = main_runs
        self._text_of = text_of
        self._outline_of = outline_of
        self._parse = parse
        self._culprits = {run: Culprits(run, outline_of, parse) for run in runs}
        self._is_expected = cache(self._find_expectation)
        self._runners = cache(self._find_runners)

    def __iter__(self) -> Iterator[Failure]:
        for run in self._runs:
            for failure in dict.fromkeys(run.failures):
                for culprit in self._culprits[run].of(failure):
                    if self._is_reported(run, failure, culprit):
                        line = failure.line if culprit.host is None else culprit.host.first
                        yield failure._replace(path=culprit.path, line=line)
                        break

    def _is_reported(self, run: Run, failure: Failure, culprit: Culprit) -> bool:
        # A failure that ends a script is reported as the job, or as the line that has run the script.
        if ends_script(run, failure, culprit.host or culprit.command) and not self._has_trap_hidden_status(run):
            return False
        if culprit.command.keyword and _has_own_record(run, failure, culprit.command):
            return False
        suspects = [culprit._replace(command=each) for each in _suspects(culprit)]
        return bool(suspects) and all(self._counts(run, failure, each) for each in suspects)

    def _has_trap_hidden_status(self, run: Run) -> bool:
        """Whether the job has succeeded anyway, as after ``trap 'exit 0' EXIT``."""
        is_possible = run in self._main_runs and self._culprits[run].may_hide_status
        return is_possible and self._job._partial_result().succeeded

    def _counts(self, run: Run, failure: Failure, culprit: Culprit) -> bool:
        command, context = culprit.command, failure.context
        words = self._words(run, failure, command)
        if not words or self._is_spared(words, failure.status):
            return False
        pipeline = command.pipeline()
        readers = pipeline[pipeline.index(command) + 1 :]
        if any(is_broken_pipe(failure.status, self._words(run, failure, each)) for each in readers):
            return False
        if culprit.host is not None and _expects(culprit.outline, command):
            return False
        return not self._is_expected(culprit.host or command, culprit.path, context.caller, context.lines)

    def _words(self, run: Run, failure: Failure, command: Command) -> list[str]:
        return words_of(command, failure.context.values, self._culprits[run].functions)

    # -- whether the status is ordinary, or that of a step

    def _is_spared(self, words: list[str], status: int, depth: int = 0, *, is_certain: bool = True) -> bool:
        """Whether a status is ordinary, or is reported as a step. A helper script may have passed it on."""
        if is_ordinary(words, status):
            return True
        if reports_a_step(words):
            return self._job._current().is_instance and (is_certain or self._may_have_failed_step())
        if depth == _MAX_DEPTH:
            return False
        return any(
            inner is None or self._is_spared(inner, status, depth + 1, is_certain=is_certain and is_recorded)
            for inner, is_recorded in self._last_commands(words, status)
            if inner != []
        )

    def _may_have_failed_step(self) -> bool:
        with suppress(FluxError):
            return any(not step._partial_result().succeeded for step in self._job.jobs)
        return True

    def _last_commands(self, words: list[str], status: int) -> Iterator[tuple[list[str] | None, bool]]:
        """Yield the words of each command that may have ended a helper script, and whether bash has recorded that.

        None stands for the condition of ``condition && command``.
        """
        runs = [run for run in self._runs if not run.gap and _names(words, run.path)]
        if not runs:
            outline = self._parse(self._unwatched_script(words))
            if status == 1 and ends_with_condition(outline, None):
                yield None, False
            for each in possible_ends(outline):
                yield words_of(each, {}, outline.functions), False
        for run in runs:
            if run.failures and (last := run.failures[-1]).status == status:
                culprits = self._culprits[run].of(last)
                if ends := [each for each in culprits if ends_script(run, last, each.host or each.command)]:
                    yield from ((self._words(run, last, each), True) for each in _suspects(ends[0]))
                    continue
            outline = self._outline_of(run.path)
            if status == 1 and ends_with_condition(outline, run):
                yield None, False
            for each in possible_ends(outline):
                # ERR traps skip only these.
                if each.name == "exec" or each.pipeline()[-1].operator == "&&":
                    yield words_of(each, {}, self._culprits[run].functions), False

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

    def _find_expectation(self, command: Command, path: str, caller: str, lines: tuple[int, ...]) -> bool:
        """Whether the script expects the failure of a command, or of a call that leads to it. See ``Context``."""
        reached = [(command, path)]
        seen = set(reached)
        for each, each_path in reached:
            outline = self._outline_of(each_path)
            if _expects(outline, each) or (each is not command and _has_expecting_wrapper(outline, each, path)):
                return True
            callers = [found for found in self._callers(each, each_path, caller, lines) if found not in seen]
            seen.update(callers)
            reached += callers
        return False

    def _callers(self, command: Command, path: str, caller: str, lines: tuple[int, ...]) -> list[tuple[Command, str]]:
        """The commands that call the function around a command, or else those that run or source its file."""
        paths = dict.fromkeys(filter(None, [path, caller, *(run.path for run in self._runs)]))
        if not (function := command.enclosing_function):
            return [(each, other) for other in paths if other != path for each in self._runners(other, path)]
        # A function such as `run` may have a call whose failure is expected, and one whose failure is not.
        on_stack = [(each, other) for other in paths for line in lines for each in self._outline_of(other).at(line)]
        return (
            [(each, other) for each, other in on_stack if each.name == function]
            # A wrapper has called the function as "$@".
            or [(each, other) for each, other in on_stack if "$" in each.name]
            or [(each, other) for other in paths for each in self._outline_of(other).named(function)]
        )

    def _find_runners(self, script: str, path: str) -> list[Command]:
        """The commands of ``script`` that run or source the file ``path``."""
        return [
            each
            for each in self._outline_of(script).commands
            if (each.name in _SOURCE or each.name not in BUILTINS) and _names(list(map(_unquote, each.words)), path)
        ]


def _unquote(word: str) -> str:
    return re.sub(r"""["'\\]""", "", word)


def _names(words: list[str], path: str) -> bool:
    return os.path.basename(path) in map(os.path.basename, words)


def _suspects(culprit: Culprit) -> list[Command]:
    """The command itself, or those whose status a subshell may have passed on; empty if we cannot tell."""
    command = culprit.command
    if not command.keyword:
        return [command]
    inside = culprit.outline.inside(command)
    if any(each.name in ("exit", "exec", "return", "set", *_SOURCE) for each in inside):
        return []
    # The shell reports a failure of these builtins itself.
    return [
        each
        for each in inside
        if each.parent is command and each.end_of_chain().following is None and each.name not in ("cd", "echo")
    ]


def _has_own_record(run: Run, failure: Failure, subshell: Command) -> bool:
    """Whether the failure of a subshell was also recorded inside it, as it is under ``set -E``."""
    return any(
        each.is_in_subshell and each != failure and each.status == failure.status
        for line in range(subshell.first, subshell.last + 1)
        for each in run.failures_at(failure.path, line)
    )


def _expects(outline: Outline, command: Command) -> bool:
    """Whether a command is tested, is silenced, or follows ``set +e``."""
    return outline.is_in_test(command) or _is_silenced(command, outline) or _follows_set_plus_e(command, outline)


def _has_expecting_wrapper(outline: Outline, command: Command, script: str) -> bool:
    """Whether a command passes ``script`` to a function that runs it as ``"$@"``, and expects its failure."""
    if command.name not in outline.functions or not _names(list(map(_unquote, command.words)), script):
        return False
    calls = [each for each in outline.inside(outline.functions[command.name]) if _unquote(each.name) == "$@"]
    return bool(calls) and all(_expects(outline, each) for each in calls)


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

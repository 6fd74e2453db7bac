"""Select the recorded failures that plain ``check()`` reports: those of programs that the script needed.

Most commands at which ``set -e`` would stop are ordinary idioms, such as ``read`` at the end of a file. So a failure
counts only if we can tell which program has failed, and nothing in the script suggests that its author expects it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import cache
from typing import TYPE_CHECKING

from pytest_flux.instance.history.scripts.ordinary_statuses import is_ordinary, reports_a_step
from pytest_flux.instance.history.scripts.outline import Command, Outline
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

_SOURCE = ("source", ".")
_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)(?::?-(.*))?\}")
_PROGRAM = re.compile(r"(?:.*/)?[\w.+-]+")
_SETS_ERREXIT = re.compile(r" ([-+])(?:[a-zA-Z]*e|[a-zA-Z]*o errexit)")
_REDIRECTION = re.compile(r"(?:(?<!\S)(\d+)|(&))?>(?:[>|]|(&))? ?(\S+)")


class FailedPrograms:
    """The failed programs in the ``runs`` of a job's scripts. ``outline_of`` takes the path of a script."""

    def __init__(self, job: JobDetails, runs: list[Run], outline_of: Callable[[str], Outline]) -> None:
        self._job = job
        self._runs = runs
        self._outline_of = outline_of
        self._is_expected = cache(self._find_expectation)

    def __iter__(self) -> Iterator[Failure]:
        for run in self._runs:
            for failure in dict.fromkeys(run.failures):
                if (command := self._culprit(failure)) is not None and self._counts(run, failure, command):
                    yield failure

    def _counts(self, run: Run, failure: Failure, command: Command) -> bool:
        words = self._words(command, failure.path)
        if not words or is_ordinary(words, failure.status) or _feeds_head(command):
            return False
        # These are reported in their own right: as a step, as the job, or as the line that has run the script.
        if self._is_step(words, failure.status) or _ends_script(run, failure, command):
            return False
        return not self._is_expected(command, failure.path)

    # -- which program has failed

    def _culprit(self, failure: Failure) -> Command | None:
        """The command whose status bash has recorded; None if that of a function or block may have been passed on."""
        outline = self._outline_of(failure.path)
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

    def _words(self, command: Command, path: str) -> list[str]:
        """The program and its arguments; empty for another kind of command, or if we cannot know the program."""
        if command.keyword or not command.name:
            return []
        outline = self._outline_of(path)
        first, *arguments = map(_unquote, command.words[command.words.index(command.name) :])
        words = [*self._expand(first, outline), *arguments]
        if not words or words[0] in _BUILTINS or not _PROGRAM.fullmatch(words[0]):
            return []
        is_function = any(each.function == words[0] for each in outline.commands)
        return [] if is_function or f"BASH_FUNC_{words[0]}%%" in self._job.env else words

    def _expand(self, word: str, outline: Outline) -> list[str]:
        """Replace a variable such as ``$SOLVER`` by the words of its only value. Leave any other word as it is."""
        if (match := _VARIABLE.fullmatch(word)) is None:
            return [word]
        name = match[1] or match[2]
        assignments = {word for each in outline.commands for word in each.words if word.startswith(f"{name}=")}
        if len(assignments) > 1:
            return [word]
        if assignments:
            value = _unquote(assignments.pop().partition("=")[2])
            # As in `SOLVER=${SOLVER:-./solver}`.
            if (match := _VARIABLE.fullmatch(value)) is None or match[2] != name:
                return value.split()
        return (self._job.env.get(name) or match[3] or word).split()

    def _is_step(self, words: list[str], status: int, depth: int = 0) -> bool:
        """Whether a status is that of a step, which a script that the job has run may have passed on."""
        if reports_a_step(words):
            return self._job._current().is_instance
        for run in self._runs:
            if depth < len(self._runs) and _names(words, run.path) and run.failures:
                last = run.failures[-1]
                command = self._culprit(last)
                if command is not None and last.status == status and _ends_script(run, last, command):
                    inner = self._words(command, last.path)
                    if inner and self._is_step(inner, status, depth + 1):
                        return True
        return False

    # -- whether the script expects it

    def _find_expectation(self, command: Command, path: str) -> bool:
        """Whether the command, or a call that leads to it, is tested, is silenced, or follows ``set +e``."""
        reached = [(command, path)]
        for each, each_path in reached:
            outline = self._outline_of(each_path)
            if outline.is_in_test(each) or _is_silenced(each, outline) or _follows_set_plus_e(each, outline):
                return True
            reached += [caller for caller in self._callers(each, each_path) if caller not in reached]
        return False

    def _callers(self, command: Command, path: str) -> Iterator[tuple[Command, str]]:
        """Yield the commands that call the function around a command, or else those that run or source its file."""
        function = next((each.function for each in command.lineage() if each.function), "")
        for other in dict.fromkeys([path, *(run.path for run in self._runs)]):
            for each in self._outline_of(other).commands:
                if function:
                    is_caller = each.name == function
                else:
                    is_runner = each.name in _SOURCE or each.name not in _BUILTINS
                    is_caller = other != path and is_runner and _names(list(map(_unquote, each.words)), path)
                if is_caller:
                    yield each, other


def _unquote(word: str) -> str:
    return re.sub(r"""["'\\]""", "", word)


def _squeeze(text: str) -> str:
    """Bash prints a command with other blanks than the script has."""
    return "".join(text.split())


def _names(words: list[str], path: str) -> bool:
    return os.path.basename(path) in map(os.path.basename, words)


def _may_run_in_trap(outline: Outline, command: Command) -> bool:
    """Whether a command is in a function of a script that sets a trap, and that defines all its functions itself."""
    names = {each.name for each in outline.commands}
    return "trap" in names and names.isdisjoint(_SOURCE) and any(each.function for each in command.lineage())


def _feeds_head(command: Command) -> bool:
    """A program that ignores SIGPIPE, as Python does, exits with a status of its own when the reader leaves."""
    pipeline = command.pipeline()
    return any(each.name == "head" for each in pipeline[pipeline.index(command) + 1 :])


def _ends_script(run: Run, failure: Failure, command: Command) -> bool:
    """Whether a script has exited with the status of a failure."""
    if failure.is_in_subshell:
        return False
    if failure.has_errexit:
        return True
    for each in command.pipeline()[-1].lineage():
        if each.following is not None:
            return each.following.text == "exit"
        if each.function or each.keyword in ("for", "while", "until"):
            return False
    return failure.path == run.path


def _earlier(command: Command, outline: Outline, name: str) -> list[Command]:
    return [each for each in outline.commands[: outline.commands.index(command)] if each.name == name]


def _follows_set_plus_e(command: Command, outline: Outline) -> bool:
    signs = [sign for each in _earlier(command, outline, "set") for sign in _SETS_ERREXIT.findall(each.text)]
    return signs[-1:] == ["+"]


def _is_silenced(command: Command, outline: Outline) -> bool:
    """Whether the stderr of a command is discarded: by itself, by a block around it, or by an earlier ``exec``."""
    discarded: set[str] = set()
    for each in (*_earlier(command, outline, "exec"), *reversed(list(command.lineage()))):
        for number, both, is_copy, target in _REDIRECTION.findall(_unquote(each.text)):
            descriptors = {number or "1"}
            if both or (is_copy and not number and target == os.devnull):
                descriptors = {"1", "2"}
            if target == os.devnull or (is_copy and target in (*discarded, "-")):
                discarded |= descriptors
            else:
                discarded -= descriptors
    return "2" in discarded

"""Combine the records of a job's scripts with their outlines, to say which failures were handled."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, cached_property, partial
from itertools import pairwise
from typing import TYPE_CHECKING

from pytest_flux.environment.login_shell import keep_directories
from pytest_flux.instance.history.scripts.endings import ERREXIT, ends_script
from pytest_flux.instance.history.scripts.failed_programs import SHELL, FailedPrograms
from pytest_flux.instance.history.scripts.outline import Command, Outline
from pytest_flux.instance.history.scripts.records import Context, InlineShell, Run, Timers
from pytest_flux.instance.history.scripts.timers import RealTimer, find_real_timers
from pytest_flux.instance.history.stderr import lineage
from pytest_flux.protocol import job_directory
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails
    from pytest_flux.instance.history.scripts.records import Failure, Records
    from pytest_flux.instance.history.shell_errors import ShellError

_MAX_SCRIPT = 256 << 10
_MAX_QUOTE = 200
_MAX_EXITS = 3

_BATCH_SCRIPT = re.compile(f".*{job_directory.SCRIPT_PATTERN}")
_SUBSTITUTION = re.compile(r"[$<>]\((?!\()|`")
_ARGUMENTS = re.compile(r"\$\{?[1@*]")
_ARITHMETIC = re.compile(r"\(\(|let ")
"""These commands have status 1 if their result is 0, as in ``((count++))``."""

_SAFE = frozenset(
    {"", ":", "break", "cd", "continue", "declare", "echo", "exit", "export", "local", "popd", "printf", "pushd"}
    | {"readonly", "return", "set", "shift", "trap", "true", "unset"}
)
"""Assignments and builtins that need no watching, because the shell prints a message if they fail."""


class JobScripts:
    """The shell scripts that a job has run, without those of its steps."""

    def __init__(self, job: JobDetails, records: Records) -> None:
        self._job = job
        self._records = records
        self._parse = cache(partial(Outline, reads_status_elsewhere=self._reads_status))
        self._outline_of = cache(self._read_outline)

    @cached_property
    def _shells(self) -> list[Run | InlineShell | Timers]:
        return self._records.of(self._job)

    @cached_property
    def _runs(self) -> list[Run]:
        return [each for each in self._shells if isinstance(each, Run)]

    @cached_property
    def _main(self) -> tuple[str, str] | None:
        """The name and text of the job's batch script, or of the shell script that is its command."""
        if self._job.script is not None:
            return "script", self._job.script
        command = self._job.command
        for index, word in enumerate(command):
            if re.fullmatch(SHELL, os.path.basename(word)):
                arguments = command[index + 1 :]
                for option, text in pairwise(arguments):
                    if re.fullmatch(r"-[a-z]*c[a-z]*", option):
                        return f"{word} -c", text
                path = next((each for each in arguments if self._text_of(each)), word)
                return path, self._text_of(path)
        if command[:2] == ["flux", "broker"]:
            command = [word for word in command[2:] if not word.startswith("-")] or command
        # Stand-ins may be shell scripts too.
        if command[0] in lineage(self._job)[0]._source.stand_ins() or "/" not in command[0]:
            return None
        text = self._text_of(command[0])
        return (command[0], text) if re.match(rf"#!.*\b{SHELL}\b", text) else None

    @cached_property
    def _main_runs(self) -> list[Run]:
        return [run for run in self._runs if self._main is not None and run.text == self._main[1]]

    @cached_property
    def _status_readers(self) -> set[str]:
        """The functions of the scripts and their sourced files that start by reading ``$?``."""
        outlines = map(
            self._parse, {text for run in self._runs if run.libraries for text in (run.text, run.libraries)}
        )
        return {name for outline in outlines for name in outline.functions if outline.reads_status(name)}

    def _reads_status(self, function: str) -> bool:
        return function in self._status_readers

    def _read_outline(self, path: str) -> Outline:
        """The outline of a script as a shell names it."""
        return self._parse(self._text_of(path))

    def _text_of(self, path: str) -> str:
        """The text of a script as a shell names it; empty if we cannot find it."""
        for run in self._runs:
            if run.path == path:
                return run.text
        if _BATCH_SCRIPT.fullmatch(path):
            return self._job.script or ""
        path = os.path.join(self._job._directory, path)
        with suppress(OSError, ValueError):
            if (sandbox := self._job._source.find_sandbox()) is not None:
                path = sandbox.locate(path)
            if os.path.isfile(path) and 0 < os.path.getsize(path) <= _MAX_SCRIPT and not path.startswith("/dev/"):
                with open(path, "rb") as file:
                    return file.read().decode(errors="replace")
        return ""

    def has_failed_at(self, path: str, line: int) -> bool:
        """Whether bash has recorded a failure on this line."""
        return any(run.failures_at(path, line) for run in self._runs)

    def handles(self, error: ShellError) -> bool:
        """Whether the script tests the status of the command that printed an error."""
        if not error.can_be_handled:
            return False
        outline, commands = self._line_of(error)
        sign = rf"(?:^|[ (`]){re.escape(error.builtin)}(?!\w)" if error.builtin else "[<>]"
        suspects = [each for each in commands if re.search(sign, each.text)]
        if error.is_malformed_test:
            # In `if [ $TYPO = 1 ]`, the script expects the answer "no", not an error.
            return bool(suspects) and all(each.end_of_chain().operator == "||" for each in suspects)
        # The outline does not look into substitutions.
        inside = re.compile(rf"{sign}[^;)]*\|\|")
        return bool(suspects) and all(outline.is_handled(each) or inside.search(each.text) for each in suspects)

    def sources(self, error: ShellError) -> bool:
        """Whether the line of an error sources a file. Bash reports a missing one like a missing program."""
        return any(each.name in ("source", ".") for each in self._line_of(error)[1])

    def _line_of(self, error: ShellError) -> tuple[Outline, list[Command]]:
        """The script that an error names, and the commands on its line."""
        is_inline = re.fullmatch(rf"{SHELL}|environment", os.path.basename(error.script))
        if is_inline and self._main is not None and self._main[0].endswith(" -c"):
            outline = self._parse(self._main[1])
        else:
            outline = self._outline_of(error.script)
        # Before 5.1, bash numbers the first line of a command string 0.
        return outline, outline.at(max(error.number, 1))

    def unhandled(self) -> Iterator[tuple[Failure, str]]:
        """Yield each failure that nothing has handled, with a description of its place."""
        is_unhandled = cache(self._is_unhandled)
        # Without its context, each round of a loop has the same failure.
        series = ([each._replace(context=Context()) for each in run.failures] for run in self._runs)
        pairs = (pair for each in series for pair in zip([None, *each], each, strict=False))
        failures = [
            failure
            for previous, failure in dict.fromkeys(pairs)
            if is_unhandled(failure)
            and not (previous and is_unhandled(previous) and self._repeats(previous, failure))
        ]
        return self._with_places(failures)

    def failed_programs(self) -> Iterator[tuple[Failure, str]]:
        """Like :meth:`unhandled`, but only for programs whose failure is not known to be ordinary."""
        readers = self._text_of, self._outline_of, self._parse
        failures = FailedPrograms(self._job, self._runs, self._main_runs, *readers)
        return self._with_places([each for each in failures if not self._is_inherited(each)])

    def _with_places(self, failures: list[Failure]) -> Iterator[tuple[Failure, str]]:
        # Several commands of one line may have failed.
        yield from dict.fromkeys(
            (each._replace(command="", statuses=(), context=Context()), self._place_of(each)) for each in failures
        )

    def _place_of(self, failure: Failure) -> str:
        """Name the line of a failure. If a function runs its arguments, only its call shows the program."""
        outline, context = self._outline_of(failure.path), failure.context
        place = _place(failure.path, outline, failure.line)
        if context.function and any(_ARGUMENTS.search(each.text) for each in outline.at(failure.line)):
            callers, line = self._outline_of(context.caller), context.lines[0]
            if line != failure.line and any(each.name == context.function for each in callers.at(line)):
                return f"{place}, called from {_place(context.caller, callers, line)}"
        return place

    def _is_unhandled(self, failure: Failure) -> bool:
        if self._is_inherited(failure):
            return False
        outline = self._outline_of(failure.path)
        commands = outline.at(failure.line)
        if failure.is_in_subshell and _is_in_substitution(outline, commands):
            return False
        # A line may have several commands, and for most of them we cannot tell which has failed.
        commands = _expressions(outline, failure) or commands
        excused = [each for each in commands if outline.is_status_read(each) or _ARITHMETIC.match(each.text)]
        return not excused or any(_may_fail_unnoticed(outline, each) for each in commands)

    def _repeats(self, previous: Failure, failure: Failure) -> bool:
        """Whether a subshell or function has only passed on the status of its last command."""
        if (previous.path, previous.status) != (failure.path, failure.status):
            return False
        outline = self._outline_of(failure.path)
        commands = outline.at(failure.line)
        for command in outline.at(previous.line)[-1:]:
            for each in command.lineage():
                if each.is_scope and each in commands:
                    return True
                if each.function:
                    return any(call.name == each.function for call in commands)
                if each.following is not None:
                    break
        return False

    def _is_inherited(self, failure: Failure) -> bool:
        """Whether a failure is inside a function of the user's environment, such as ``module``. Its call counts."""
        return failure.path in ("", "environment", self._users_file)

    @cached_property
    def _users_file(self) -> str | None:
        environ = self._job.env
        keep_directories(environ, [])
        return environ.get("BASH_ENV")

    def gaps(self) -> Iterator[str]:
        """Yield the reasons why a command may have failed without a record."""
        if self._main is not None and not self._main_runs:
            name, text = self._main
            is_shell = name.endswith(" -c") or re.match(rf"#!.*\b{SHELL}\b", text)
            # The status of a single command, as with `flux batch --wrap`, is that of the job.
            if not is_shell or len(self._parse(text).commands) > 1:
                need = "it must be a file that bash 4.4 or later runs with the test's environment, and not as sh"
                yield f"{name} was not watched: {need}"
        for run in self._runs:
            outline = self._parse(run.text)
            if run.gap:
                yield f"{_short(run.path)} was not watched: {run.gap}"
            elif not (run.is_deep or run.has_own_trap):
                for command in _hidden_commands(outline):
                    place = _place(run.path, outline, command.first)
                    yield f"{place} is in a function or subshell, which this script shows only under `set -E`"

    def with_own_traps(self) -> list[str]:
        """Name each script that may have replaced our trap. Correct scripts set traps too, so these are no gaps."""
        return [_short(run.path) for run in self._runs if run.has_own_trap]

    def with_unwatched_exit_traps(self) -> list[str]:
        """Name each script that was watched, except for the commands of its EXIT trap."""
        return [_short(run.path) for run in self._runs if run.skips_exit_trap and not run.gap]

    def real_timers(self) -> list[RealTimer]:
        """The timers of the scripts, such as ``$SECONDS``, that would show real time on a virtual clock."""
        records = [each._replace(path=_short(each.path)) for each in self._shells if isinstance(each, Timers)]
        if self._main is not None:
            name, text = self._main
            if _has_timers(name, text) and not any(text.startswith(each.text) for each in records):
                obstacle = "it is not run by bash 4.4 or later with the test's environment, or is run as sh"
                records.append(Timers(name, "", obstacle, text, ""))
        return list(dict.fromkeys(timer for each in dict.fromkeys(records) for timer in find_real_timers(each)))

    def inline_shells(self) -> Iterator[str]:
        """Name each bash without a script file in which a command may have failed without a record."""
        for shell in (each for each in self._shells if isinstance(each, InlineShell)):
            if shell.text is None:
                yield "a bash that read its commands from a here-document or pipe"
            # The job's own command is one of the gaps.
            elif self._main is None or shell.text != self._main[1]:
                names = [each.name for each in self._parse(shell.text).commands]
                # The status of a single program is that of the shell.
                if len(names) > 1 or {"source", ".", "eval", *shell.functions}.intersection(names):
                    yield f"`bash -c {shlex.quote(' '.join(shell.text.split())[:_MAX_QUOTE])}`"

    def place_of_exit(self, status: int, *, may_guess: bool = True) -> str:
        """Say where the job's script has exited with ``status``; empty if we do not know."""
        if self._main is None or self._main[0].endswith(" -c"):
            return ""
        name, outline = self._main[0], self._parse(self._main[1])
        exits = [each for each in outline.commands if re.fullmatch(rf"exit(?: {status}| \D.*)?", each.text)]
        ends = [each for each in outline.commands if each.parent is None][-1:]
        for run in self._main_runs:
            if run.failures and (last := run.failures[-1]).status == status and not last.is_in_subshell:
                is_at_end = last.path == run.path and any(each.first <= last.line for each in ends)
                is_at_end = is_at_end and not any(each.first > last.line for each in exits)
                # An `exit` on a later line may be in another branch.
                commands = self._outline_of(last.path).at(last.line)
                commands = [each for each in commands if not (each.keyword or each.is_condition)]
                if last.has_errexit or is_at_end or (commands and ends_script(run, last, commands[-1])):
                    return f"at {_place(last.path, self._outline_of(last.path), last.line)}"
        # No trap sees `exit`. But under `set -e`, any line that was not watched may have ended the script too.
        has_functions = any(each.function for each in outline.commands)
        is_watched = any(not run.gap and (run.is_deep or not has_functions) for run in self._main_runs)
        if may_guess and (is_watched or (self._main_runs and not ERREXIT.search(self._main[1]))):
            exits += [each for each in ends if each.previous is not None and each.previous.operator == "&&"]
            places = list(dict.fromkeys(_place(name, outline, each.first) for each in exits))
            if 0 < len(places) <= _MAX_EXITS:
                return f"probably at {' or '.join(places)}"
        return ""


def _expressions(outline: Outline, failure: Failure) -> list[Command]:
    """The ``((...))`` or ``[[...]]`` commands that a failure may come from; empty if it comes from another kind.

    Older releases of bash, such as 4.4, give them the line of a block around them.
    """
    if not failure.command.startswith(("((", "[[")):
        return []
    text, places = "".join(failure.command.split()), set(outline.at(failure.line))
    return [each for each in outline.commands if each.text.replace(" ", "") == text and places & set(each.lineage())]


def _is_in_substitution(outline: Outline, commands: list[Command]) -> bool:
    """Whether the only subshells on a line are substitutions. Only the command around them counts."""
    is_forked = any(each.is_forked and each.keyword for each in commands) or any(map(outline.may_be_forked, commands))
    return not is_forked and any(_SUBSTITUTION.search(each.text) for each in commands)


def _may_fail_unnoticed(outline: Outline, command: Command) -> bool:
    """Whether a failure of this simple command would trigger an ERR trap, and have no other effect."""
    is_safe = command.name in _SAFE and (command.name or not _SUBSTITUTION.search(command.text))
    if command.keyword or is_safe or _ARITHMETIC.match(command.text) or command.operator in ("&&", "&", "|", "|&"):
        return False
    return not outline.is_in_test(command)


def _hidden_commands(outline: Outline) -> Iterator[Command]:
    """The commands in functions and subshells whose failure would not show in the status of those."""
    for command in outline.commands:
        is_last = command.name not in ("source", ".")
        for each in command.lineage():
            is_last = is_last and each.keyword not in ("for", "while", "until")
            if each.is_scope:
                break
            is_last = is_last and each.following is None
        else:
            continue
        # Nothing sees the status of a block in the background or before a pipe.
        is_returned = each.operator not in ("&", "|", "|&")
        if (
            _may_fail_unnoticed(outline, command)
            and not (is_returned and (is_last or outline.has_option("e", "errexit", command.first)))
            and not outline.has_option("E", "errtrace", command.first)
        ):
            yield command


def _has_timers(name: str, text: str) -> bool:
    """Whether a job's script is for a Bourne shell. At most sites, even ``sh`` is bash."""
    if name.endswith(" -c"):
        return "csh" not in os.path.basename(name)
    return not text.startswith("#!") or bool(re.match(r"#!.*\b(?:ba|da|z|k)?sh\b", text))


def _short(path: str) -> str:
    return "script" if _BATCH_SCRIPT.fullmatch(path) else path


def _place(path: str, outline: Outline, line: int) -> str:
    """Name a line and quote it. A command that spans lines is named by its first."""
    commands = [each for each in outline.at(line) if not each.keyword]
    first = min((each.first for each in commands), default=line)
    last = max((each.last for each in commands), default=line)
    text = " ".join(each.strip().removesuffix("\\").strip() for each in outline.lines[first - 1 : last])
    return f"line {first} of {_short(path)}" + (f" (`{text[:_MAX_QUOTE]}`)" if text else "")

"""Read the records that ``embedded/libexec/watch.bash`` writes for each run of a bash script in a job.

They lie with the spools of nested instances, in files named ``bash-OWNER-PID``. The owner is the id of a task's job,
or the socket of a batch script's instance. A record has a kind and fields, which each end with a null byte.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.job_archive import nested_uri
from pytest_flux.client.uri import local_uri
from pytest_flux.instance.history.stderr import lineage
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import f58, f58plain
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails

_PREFIX = "bash-"
_FIELDS = {"script": 8, "failure": 12, "unwatched": 4, "timers": 5}


class Context(NamedTuple):
    """The state of a script at a failure.

    ``function`` is empty outside of functions. ``lines`` has the line of each call that has led there, from the
    inside, and ``caller`` is the file of the first. ``variables`` is the encoded form of :attr:`values`.
    """

    function: str = ""
    caller: str = ""
    lines: tuple[int, ...] = ()
    variables: str = ""
    last_argument: str = ""

    @property
    def values(self) -> dict[str, str | None]:
        """The variables that may name a program. None stands for one that is not set."""
        pairs = (each.split(":", 1) for each in self.variables.split("\x1f") if ":" in each)
        return {name: None if value == "''" else _unquote(value)[1:] for name, value in pairs}


class Failure(NamedTuple):
    """A command at which ``set -e`` stops, or would have stopped.

    ``command`` is the start of its text. After a function or a sourced file, it is the last command inside that.
    ``statuses`` has the status of each command of its pipeline.
    """

    path: str
    line: int
    status: int
    has_errexit: bool
    is_in_subshell: bool
    command: str
    statuses: tuple[int, ...]
    context: Context = Context()


@dataclass(eq=False)
class Run:
    """One run of a script. If it ``is_deep``, its functions and subshells were watched too.

    ``gap`` says why the script was not watched, and is empty if it was. If it ``has_own_trap``, a helper function
    may have replaced our trap. If it ``skips_exit_trap``, the commands of its EXIT trap were not watched.
    ``libraries`` is the text of the files that it sources, and ``functions`` are the names of the inherited ones.
    """

    path: str
    job_path: str
    is_deep: bool
    has_own_trap: bool
    gap: str
    text: str
    libraries: str
    functions: list[str]
    skips_exit_trap: bool
    failures: list[Failure]

    def failures_at(self, path: str, line: int) -> list[Failure]:
        """The failures on a line. Ask only when all of them have been read."""
        return self._by_line.get((path, line), [])

    @cached_property
    def _by_line(self) -> dict[tuple[str, int], list[Failure]]:
        found: dict[tuple[str, int], list[Failure]] = {}
        for failure in self.failures:
            found.setdefault((failure.path, failure.line), []).append(failure)
        return found


class InlineShell(NamedTuple):
    """A bash that got its commands from ``-c`` or from its input, and so was not watched.

    ``text`` is the argument of ``-c``, or None. ``functions`` are the names of the functions that it has inherited.
    """

    job_path: str
    text: str | None
    functions: list[str]


class Timers(NamedTuple):
    """A script on a virtual clock that names ``SECONDS`` or a similar variable.

    ``obstacle`` says why these show real time, and is empty if they do not.
    """

    path: str
    job_path: str
    obstacle: str
    text: str
    libraries: str


class Records:
    """The records that are in ``directory`` now."""

    def __init__(self, directory: str | None) -> None:
        self._files: dict[str, list[str]] = {}
        if not directory:
            return
        with suppress(OSError):
            for name in sorted(os.listdir(directory)):
                if owner := owner_of_file(name):
                    self._files.setdefault(owner, []).append(f"{directory}/{name}")

    def of(self, job: JobDetails) -> list[Run | InlineShell | Timers]:
        """The shells of a job, without those in its steps."""
        if not self._files:
            return []
        runs = [run for owner in owners_of(job) for path in self._files.get(owner, ()) for run in _read(path)]
        # Nested instances may use the same ids.
        job_path = "".join(f"/{f58plain(each.id)}" for each in lineage(job))
        return [run for run in runs if not run.job_path or run.job_path.replace("ƒ", "f").endswith(job_path)]


def owner_of_file(name: str) -> str:
    """The owner in the name of a file; empty if bash has not written that file."""
    return name.removeprefix(_PREFIX).rpartition("-")[0] if name.startswith(_PREFIX) else ""


def owners_of(job: JobDetails) -> set[str]:
    """The owners that the records of a job may have."""
    if job._current().is_instance and (uri := nested_uri(decode_eventlog(job._lookup("eventlog")["eventlog"]))):
        return {local_uri(uri).removeprefix("local://").replace("/", "%")}
    return {f58(job.id), f58plain(job.id)}


def _read(path: str) -> Iterator[Run | InlineShell | Timers]:
    failures: list[Failure] = []
    for kind, *values in _records(path):
        if kind == "script":
            script, job_path, depth, gap, text, libraries, functions, skips = values
            failures = []
            flags = depth == "deep", depth == "own-trap"
            yield Run(script, job_path, *flags, gap, text, libraries, functions.split(), bool(skips), failures)
        elif kind == "timers":
            yield Timers(*values)
        elif kind == "unwatched":
            job_path, origin, text, functions = values
            yield InlineShell(job_path, text if origin == "-c" else None, functions.split())
        elif values[1].isdecimal():
            failures.append(_parse_failure(values))


def _parse_failure(values: list[str]) -> Failure:
    script, line, status, options, pipeline, function, caller, lines, variables, level, command, last = values
    # Bash has this name for the top level of a sourced file.
    function = "" if function == "source" else function
    context = Context(function, caller, _numbers(lines), variables, _unquote(last))
    return Failure(script, int(line), int(status), "e" in options, level != "0", command, _numbers(pipeline), context)


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)))


def _unquote(text: str) -> str:
    """Undo the format ``%q`` of bash's ``printf``."""
    if not text.startswith("$'"):
        return "" if text == "''" else re.sub(r"\\(.)", r"\1", text)

    def replace(match: re.Match[bytes]) -> bytes:
        return bytes([int(match[1], 8)]) if len(match[1]) > 1 else {b"n": b"\n", b"t": b"\t"}.get(match[1], match[1])

    return re.sub(rb"\\([0-3][0-7]{2}|.)", replace, text[2:-1].encode()).decode(errors="replace")


def _records(path: str) -> Iterator[list[str]]:
    with suppress(OSError), open(path, "rb") as file:
        fields = iter(file.read().decode(errors="replace").split("\0")[:-1])
        for kind in fields:
            # The last record may still be incomplete.
            if kind in _FIELDS and len(values := list(islice(fields, _FIELDS[kind]))) == _FIELDS[kind]:
                yield [kind, *values]

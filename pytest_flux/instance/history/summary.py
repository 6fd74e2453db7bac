"""Summarize jobs for snapshot tests.

The summary shows what the jobs asked for and how they finished. It leaves out everything that varies between runs
or machines: ids, times, hosts, the inherited environment, and the names of temporary directories. Users keep
snapshots of the short form, so its format must not change; the full form has the rest of the request.
"""

from __future__ import annotations

import difflib
import errno
import re
import shlex
import sys
import textwrap
from collections import ChainMap
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

from pytest_flux.instance.history import environment, options
from pytest_flux.instance.history.stderr import lineage
from pytest_flux.protocol import job_request
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import encode_fluid
from pytest_flux.protocol.job_request import counted
from pytest_flux.protocol.job_state import NAMED_VARIABLES
from pytest_flux.protocol.jobspec import Jobspec, jobspec_counts, system_attributes
from pytest_flux.protocol.pmi import SINGLE_NAME_PREFIX, TEST_NAME_PREFIX
from pytest_flux.system.unpatched import os, tempfile

if TYPE_CHECKING:
    from pytest_flux.instance.history.details import JobDetails

_NAME = r"[\w.+@-]+"
_HEADING = re.compile(r" *#[0-9.]+ ")
_SCRIPT = "{{tmpdir}}/script"
_INSTANCE_NAME = rf"(?<![\w./>-])/(?:{TEST_NAME_PREFIX}|{SINGLE_NAME_PREFIX})[0-9]+(?=/(?:<job|#[0-9]))"
"""The start of FLUX_JOB_ID_PATH, before a masked id. It has a process id, and older releases omit it."""


class Summary(str):
    """The summary of some jobs. It equals a string that differs only in indentation and surrounding blank lines."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return _lines(self) == _lines(other) if isinstance(other, str) else NotImplemented

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__

    def difference(self, expected: str) -> list[str]:
        """Internal: return the lines that differ from ``expected``, each below the heading of its job.

        There is no other context, because pytest shows only the first eight lines unless it is run with ``-vv``.
        """
        old, new = _lines(expected), _lines(self)
        lines: list[str] = []
        for kind, start, end, new_start, new_end in difflib.SequenceMatcher(None, old, new).get_opcodes():
            if kind == "equal":
                continue
            removed, added = old[start:end], new[new_start:new_end]
            heading = next((line for line in reversed(new[:new_start]) if _HEADING.match(line)), None)
            if heading is not None and f" {heading}" not in lines and not _HEADING.match([*removed, *added][0]):
                lines.append(f" {heading}")
            lines += [*(f"-{line}" for line in removed), *(f"+{line}" for line in added)]
        return lines


def _lines(text: str) -> list[str]:
    return [line.rstrip() for line in textwrap.dedent(str(text)).strip("\n").rstrip().split("\n")]


def summarize(jobs: Sequence[JobDetails], base_directory: str | None, *, full: bool) -> Summary:
    """Return the summary of jobs. ``base_directory`` is the parent of ``tmp_path``, if pytest has ``--basetemp``."""
    lines = _describe_all(
        jobs, "#", _current_directory(), _labels_in_instance(jobs) if full else {}, full=full, base=base_directory
    )
    text = "".join(f"{(_show_trailing_space(line) if full else line).rstrip()}\n" for line in lines)
    if full:
        # The remaining ids are those of other instances and other tests.
        text = re.sub(r"(?<![^\W_])ƒ[1-9A-HJ-NP-Za-km-z]+", "<job>", text)
    text = re.sub(_INSTANCE_NAME, "", text)
    return Summary(_mask_paths(text, base_directory, is_numbered=full))


def _labels_in_instance(jobs: Sequence[JobDetails]) -> dict[str, str]:
    """Return labels for the ids of jobs that are not in a slice: their numbers among all jobs of their instance."""
    ids = jobs[0]._source.ids(with_saved=True) if jobs else []
    return {text: f"<job {number}>" for number, jobid in enumerate(ids, 1) for text in _spellings(jobid)}


def _show_trailing_space(line: str) -> str:
    """Escape white space at the end of a line: comparisons ignore it, but a shell does not after a backslash."""
    text = line.rstrip()
    space = line[len(text) :] if text else line.lstrip(" ")
    return line.removesuffix(space) + space.encode("unicode_escape").decode().replace(" ", r"\x20")


def _describe_all(
    jobs: Sequence[JobDetails],
    prefix: str,
    cwd: str | None,
    outer: MutableMapping[str, str],
    *,
    full: bool,
    base: str | None,
) -> Iterator[str]:
    labels = [f"{prefix}{number}" for number in range(1, len(jobs) + 1)]
    own = {text: label for job, label in zip(jobs, labels, strict=True) for text in _spellings(job.id)}
    # Copying the outer ids for each job would take quadratic time.
    ids = ChainMap(own, outer)
    for job, label in zip(jobs, labels, strict=True):
        yield f"{label} {_one_line(_mask_ids(job.name, ids))}: {_outcome(job, full=full)}"
        for line in chain(_describe(job, cwd, ids, full=full, base=base), describe_options(job) if full else ()):
            yield f"    {_mask_ids(line, ids)}"
        try:
            inner = job.jobs
        except FluxError as error:
            if error.errnum != errno.ENODATA:
                raise
            yield "    inner jobs: not archived"
            continue
        for line in _describe_all(inner, f"{label}.", job.cwd, ids, full=full, base=base):
            yield f"    {line}"


def _outcome(job: JobDetails, *, full: bool) -> str:
    # The state of an unfinished job depends on timing, and so does the exit code of a canceled one.
    result = job._current().result
    if result is None:
        return "active"
    parts: list[str] = [result.status]
    if result.status == "FAILED":
        if result.fatal_exception is not None and (full or result.waitstatus == 0):
            parts.append(f"exception {_one_line(result.fatal_exception)}")
        elif result.waitstatus is not None:
            parts.append(f"exit code {result.exit_code}")
    return ", ".join(parts)


def _join(words: Sequence[str], base: str | None) -> str:
    """Like shlex.join(), but a space in a path that will be masked causes no quotes."""

    def quote(word: str) -> str:
        masked = re.sub("<tmp>|<cwd>", "/", _mask_paths(word, base))
        return word if shlex.quote(masked) == masked else shlex.quote(word)

    return " ".join(map(quote, words))


def _describe(
    job: JobDetails, cwd: str | None, ids: Mapping[str, str], *, full: bool, base: str | None
) -> Iterator[str]:
    command, script = job.command, job.script
    if script is None:
        yield from _block("command", _join(command, base))
    else:
        yield from _block("script", script)
        if arguments := script_arguments(job):
            yield from _block("arguments", _join(arguments, base))
        if full and (arguments := command[2 : command.index(_SCRIPT)]):
            yield from _block("broker options", _join(arguments, base))
    yield _one_line(f"request: {describe_request(job)}")
    if job.cwd is not None and job.cwd != cwd:
        yield _one_line(f"cwd: {job.cwd}")
    shown = []
    for each in job.dependencies:
        if full and each.scheme == "begin-time":
            shown.append(options.begin_time(each.partition(":")[2], job._current().t_submit))
        else:
            # A begin time, or the id of a job that is not in the summary, would differ in each run.
            shown.append(each if full or (each.job is not None and str(each.job) in ids) else each.scheme)
    if shown:
        yield _one_line(f"dependencies: {', '.join(shown)}")


def script_arguments(job: JobDetails) -> list[str]:
    """Return the arguments of a batch job's script."""
    return job.command[job.command.index(_SCRIPT) + 1 :]


def describe_request(job: JobDetails) -> str:
    """Describe the resources, queue, bank and time limit that a job has requested."""
    limit = job.time_limit
    request = [
        *_resources(job._current().jobspec, is_instance=_starts_instance(job)),
        job.queue and f"queue {job.queue}",
        job.bank and f"bank {job.bank}",
        limit and f"time limit {format_duration(limit.total_seconds())}",
    ]
    return ", ".join(part for part in request if part)


def describe_options(job: JobDetails) -> Iterator[str]:
    """Yield lines for the options and variables that differ from the defaults."""
    current, outer = job._current(), job._enclosing
    inherited = job._source.inherited_environ() if outer is None else outer.env
    for title, text in options.describe(
        current.jobspec,
        current.submission,
        None if outer is None else outer._current().jobspec,
        is_instance=_starts_instance(job),
    ):
        yield from _block(_one_line(title), text)
    named = system_attributes(current.jobspec).get(NAMED_VARIABLES, ())
    rundirs = [*job._source.rundirs(), *lineage(job)[0]._source.other_rundirs()]
    for change in environment.changes(job.env, inherited, rundirs, named, is_inner=outer is not None):
        yield _one_line(f"env: {change}")


def _starts_instance(job: JobDetails) -> bool:
    return job.command[:2] == ["flux", "broker"]


def _one_line(text: str) -> str:
    """Escape line breaks, so that a user's text cannot pass for another line of the summary."""
    return re.sub(r"[\n-\r\x1c-\x1e\x85\u2028\u2029]", lambda match: repr(match[0])[1:-1], text)


def _block(title: str, text: str) -> list[str]:
    lines = text.rstrip("\n").split("\n")
    return [f"{title}: {lines[0]}"] if len(lines) == 1 else [f"{title}:", *(f"    {line}" for line in lines)]


def _resources(jobspec: Jobspec, *, is_instance: bool) -> Iterator[str]:
    nodes, cores, gpus = job_request.requested(jobspec)
    is_whole = job_request.wants_whole_nodes(jobspec)
    if nodes:
        yield counted(nodes, "whole node" if jobspec_counts(jobspec).exclusive else "node")
    if not is_instance:
        tasks = job_request.task_count(jobspec, nodes, cores)
        # With whole nodes, a count for each core depends on the machine.
        is_known = tasks is not None and (not is_whole or tasks == job_request.task_count(jobspec, nodes, 0))
        yield counted(tasks or 0, "task") if is_known else "tasks by resource"
    if not is_whole:
        yield counted(cores, "core")
    if gpus:
        yield counted(gpus, "GPU")


def _spellings(jobid: int) -> Iterator[str]:
    digits = encode_fluid(jobid, "f58")[1:]
    yield f"ƒ{digits}"
    # The first ids under a virtual clock are small. Their ASCII forms, such as "f2" and "1", mean other things too.
    if jobid >= 1 << 24:
        yield from (f"f{digits}", str(jobid))


def _mask_ids(text: str, ids: Mapping[str, str]) -> str:
    return re.sub(r"(?<![^\W_])(?:[ƒf][0-9A-Za-z]+|[0-9]+)", lambda match: ids.get(match[0], match[0]), text)


def _mask_paths(text: str, base: str | None, *, is_numbered: bool = False) -> str:
    """Replace paths that vary. With ``is_numbered``, further temporary directories are <tmp2>, <tmp3> and so on."""
    directory, cwd = tempfile.gettempdir(), _current_directory()
    temporary = f"(?:{re.escape(directory)}|{re.escape(os.path.realpath(directory))})"
    usual = rf"{temporary}?(?:/{_NAME})*/pytest-of-[^/\s]+/pytest-\d+(?:/popen-gw\d+)?"
    # The order matters: the project may be in a temporary directory, and pytest's directories in the project.
    rules = [
        (re.escape(sys.executable), "python"),
        *([] if base is None else [(f"{re.escape(base)}/{_NAME}", "<tmp>")]),
        (f"{usual}/{_NAME}", "<tmp>"),
        *([] if cwd in (None, "/", directory) else [(re.escape(str(cwd)), "<cwd>")]),
        (f"{temporary}/{_NAME}", "<tmp>"),
    ]
    numbers: dict[str, int] = {}

    def replace(replacement: str, match: re.Match[str]) -> str:
        if _ends_longer_path(match):
            return match[0]
        if is_numbered and replacement == "<tmp>" and (number := numbers.setdefault(match[0], len(numbers) + 1)) > 1:
            return f"<tmp{number}>"
        return replacement

    for pattern, replacement in rules:
        text = re.sub(rf"{pattern}(?![\w.+@-])", partial(replace, replacement), text)
    # Names from the tempfile module end with eight random characters.
    return re.sub(r"(?<=/)tmp[a-z0-9_]{8}(?![a-z0-9_])", "tmpXXXXXXXX", text)


def _ends_longer_path(match: re.Match[str]) -> bool:
    """Whether a path is the end of a longer one. A whole path may follow a short option, as in ``-o/tmp/out``."""
    before = match.string[max(match.start() - 200, 0) : match.start()]
    if re.search(r"<(tmp\d*|cwd)>$", before):
        return True
    # A shell's operators end a word too, but the brackets of our placeholders are no operators.
    word = re.split(r"[\s=:,'\"<>;|&(]", re.sub(r"<(tmp\d*|cwd|job)>", "_", before))[-1]
    return "/" in word.removeprefix("//")


def _current_directory() -> str | None:
    with suppress(FileNotFoundError):
        return os.getcwd()
    return None

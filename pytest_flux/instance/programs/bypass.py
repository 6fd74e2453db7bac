"""Find the jobs that may have run a real program in place of its stand-in."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job

_MAX_SCRIPT = 2**16
_CANNOT_EXECUTE = (126, 127)
_COMMENT = re.compile(r"(^|\s)#.*")


def describe_bypasses(uncalled: Iterable[str], jobs: Iterable[Job]) -> Iterator[str]:
    """Yield a line for each of the ``uncalled`` stand-ins whose name is in the command or script of a started job."""
    names = set(uncalled)
    for job in _started(jobs):
        words = {os.path.basename(word) for word in re.findall(r"[\w.+@/-]+", _text_of(job))}
        if job.status != "COMPLETED":
            # A task's own command finds the stand-in, so this task has not got that far.
            words.difference_update(job.command[:1])
        for name in sorted(names & words):
            way = f"use `flux run {name}` or the stand-in's .path instead of an absolute path or a changed PATH"
            yield f"{name} was never called, although job {job} names it; if the real program ran, {way}"
        names -= words
        if not names:
            return


def _started(jobs: Iterable[Job]) -> Iterator[Job]:
    """The jobs whose shells got as far as starting tasks, including those in nested instances."""
    for job in jobs:
        result = job._so_far()
        has_shell_failed = result.values.get("exception_type") == "exec" and result.returncode not in _CANNOT_EXECUTE
        if job.runtime is not None and not has_shell_failed:
            yield job
            with suppress(OSError):
                yield from _started(job.jobs)


def _text_of(job: Job) -> str:
    """A job's batch script, or its command and the script that it runs, as in ``./run.sh`` or ``sh run.sh``."""
    texts = [job.script or "\n".join(job.command)]
    for word in job.command[:2]:
        if os.path.isfile(path := os.path.join(job.cwd or "", word)):
            with suppress(OSError), open(path, "rb") as file:
                if b"\0" not in (data := file.read(_MAX_SCRIPT)):
                    texts.append(data.decode(errors="replace"))
    return _COMMENT.sub("", "\n".join(texts))

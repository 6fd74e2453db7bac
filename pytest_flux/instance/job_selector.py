"""The arguments that select a job: a Job, an id, a name, or a number that counts from 1."""

from __future__ import annotations

from typing import Any

FIRST_ID = 1 << 24
"""A job id starts with the milliseconds since the instance started (RFC 19), so smaller integers are job numbers."""

TAKE_STEP = "kill(), lose(), preempt() or time_out()"
"""The faults that have the keyword ``step``."""


class IdOfJob(int):
    """An id that remembers the Job that it was taken from, because each instance has jobs with the same ids."""

    job: Any


def job_selector(kind: str, name: str, value: Any) -> int | str:  # noqa: ANN401 - of any type
    """Normalize the argument that names a job or step. Raises TypeError or ValueError if it can never match."""
    found = getattr(value, "id", value)
    if hasattr(value, "_enclosing"):
        if name == "step" and value._enclosing is None:
            raise ValueError(f"{kind}(step={value!r}): this job runs inside no other job; pass it as job=")
        if name != "step" and value._enclosing is not None:
            raise ValueError(
                f"{kind}({name}={value!r}): this job runs inside job {value._enclosing}; select that job or the"
                f" step's hosts, or pass the step as step= to {TAKE_STEP}"
            )
        found = IdOfJob(found)
        found.job = value
    if isinstance(found, str) and found.isascii() and found.isdigit():
        found = int(found)
    text = f"{kind}({name}={value!r}): expected a Job, a job id, a job name, or a job number counting from 1"
    if isinstance(found, bool) or not isinstance(found, (int, str)):
        raise TypeError(text)
    if not found or (isinstance(found, int) and not 0 < found < 1 << 64):
        raise ValueError(text)
    return int(found) if isinstance(found, int) and not isinstance(found, IdOfJob) else found

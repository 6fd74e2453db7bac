"""Read the output of ``flux jobs --json``: one object per line, or a single array of jobs."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from pytest_flux.embedded.traces.job import SHORTEST, TraceJob, checked, has_run
from pytest_flux.protocol.errors import ProtocolError


def parse_flux(lines: Iterable[str]) -> Iterator[TraceJob]:
    """The jobs in the output of ``flux jobs -a --json``, in the order of submission."""
    # flux jobs prints the newest job first. Sort by time, and by id if jobs were submitted at the same moment.
    found: list[tuple[int, TraceJob]] = []
    remaining = iter(enumerate(lines, 1))
    for number, line in remaining:
        if not line.strip():
            continue
        try:
            value = _load(line, remaining)
            jobs = value if isinstance(value, list) else value.get("jobs", [value])
            for values in jobs:
                jobid, job = int(values["id"]), _from_list(values)
                if job is not None:
                    found.append((jobid, checked(job, number)))
        except json.JSONDecodeError as error:
            raise ProtocolError(
                f"line {number + error.lineno - 1}: not JSON: {error.msg}", line[:80].strip()
            ) from None
        except ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError:
            hint = "; for Slurm, export with sacct --parsable2 instead of --json" if '"job_id"' in line else ""
            raise ProtocolError(f"line {number}: not a Flux job{hint}", line[:80].strip()) from None
    return iter([job for _, job in sorted(found, key=lambda each: (each[1].submit, each[0]))])


def _load(line: str, remaining: Iterator[tuple[int, str]]) -> Any:  # noqa: ANN401 - JSON
    """Decode the JSON value in a line. If the value is indented, it extends over all remaining lines."""
    try:
        return _loads(line)
    except json.JSONDecodeError:
        rest = [each for _, each in remaining]
        if not rest or rest[0].startswith("{"):
            # The file has one object a line, and this line is malformed.
            raise
        return _loads(line + "".join(rest))


def _loads(text: str) -> Any:  # noqa: ANN401 - JSON
    # Bytes that are not UTF-8 were read as \xNN, which is not an escape of JSON, so double that backslash.
    return json.loads(re.sub(r"\\\\|\\(?=x)", r"\\\\", text) if "\\x" in text else text)


def _from_list(values: dict[str, Any]) -> TraceJob | None:
    begin, end = float(values.get("t_run") or 0), float(values.get("t_cleanup") or 0)
    has_exception = values.get("exception_occurred") or (values.get("exception") or {}).get("occurred")
    has_completed = values.get("success") or values.get("result") == "COMPLETED"
    if not has_run(begin, end, has_exited=bool(has_completed or (values.get("waitstatus") and not has_exception))):
        return None
    return TraceJob(
        str(values["id"]),
        float(values["t_submit"]),
        max(end - begin, SHORTEST),
        int(values.get("ncores") or values.get("ntasks") or 1),
        float(values.get("duration") or 0.0),
        str(values.get("username") or values.get("userid", "")),
        int(values.get("nnodes") or 0),
        queue=str(values.get("queue") or ""),
    )

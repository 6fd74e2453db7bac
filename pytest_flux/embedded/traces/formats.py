"""The formats of traces: recognize one, and choose its parser.

All parsers skip jobs that never started or ran on no processors. If a trace has both the requested and the allocated
number of processors, they use the requested one, because that is what a scheduler sees; AccaSim and PYSS do the same.
``nodes`` is the number of allocated nodes, since Slurm's ``ReqNodes`` is only a minimum.

Flux job lists are sorted by submit time; the other formats keep their order.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import tzinfo

from pytest_flux.embedded.traces.flux_jobs import parse_flux
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.sacct.columns import parse_header
from pytest_flux.embedded.traces.sacct.jobs import parse_sacct
from pytest_flux.embedded.traces.swf import is_owf, parse_owf, parse_swf
from pytest_flux.protocol.errors import ProtocolError

FORMATS = ("swf", "owf", "sacct", "flux")

# A semicolon after anything but a job's numbers may be the delimiter of a CSV file.
_has_swf_comment = re.compile(r"\s*(?:(?:[-.\d]+\s+){4}[-.\d][-.\d\s]*)?;").match


def parse_trace(lines: Iterable[str], kind: str, timezone: tzinfo | None = None) -> Iterator[TraceJob]:
    """The jobs of a trace in one of the ``FORMATS``. Raises ProtocolError, naming the line, if it is malformed."""
    if kind not in FORMATS:
        raise ProtocolError(f"invalid trace format {kind!r}; valid values: {', '.join(FORMATS)}")
    if kind == "sacct":
        return parse_sacct(lines, timezone)
    if timezone is not None:
        raise ProtocolError(f"a time zone applies only to sacct output, and this trace has the format {kind}")
    return {"swf": parse_swf, "owf": parse_owf, "flux": parse_flux}[kind](lines)


def guess_format(begin: str) -> str:
    """Guess the format of a trace from its first lines."""
    lines = [line for line in begin.splitlines() if not _has_swf_comment(line)]
    # A pasted shell prompt may start with a bracket, too.
    if begin.lstrip().startswith(("{", "[{")) or begin.split(maxsplit=1)[:1] in (["["], ["[]"]):
        return "flux"
    if any("|" in line or "jobid" in line.lower() or parse_header(line) for line in lines):
        return "sacct"
    return "owf" if is_owf(begin) else "swf"

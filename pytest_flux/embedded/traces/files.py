"""Read a trace file, whatever its compression, encoding and format."""

from __future__ import annotations

import gzip
import io
import itertools
import zlib
from collections.abc import Callable, Iterator
from datetime import tzinfo

from pytest_flux.embedded.traces.formats import guess_format, parse_trace
from pytest_flux.embedded.traces.job import TraceJob, UnfitJob
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_TRACE_JOB_LIST, MAX_TRACE_LINE
from pytest_flux.protocol.text import encoding_of
from pytest_flux.system.unpatched import open, os

_BEGIN = 50
"""The number of lines that are read to guess the format. A title may precede the header."""


def read_trace(
    path: str | os.PathLike[str], kind: str | None = None, timezone: tzinfo | None = None
) -> list[TraceJob]:
    """Read a trace, which may be compressed by gzip. Raises OSError, ProtocolError."""
    return list(iterate_trace(path, kind, timezone))


def iterate_trace(
    path: str | os.PathLike[str],
    kind: str | None = None,
    timezone: tzinfo | None = None,
    check_timeout: Callable[[], None] = lambda: None,
) -> Iterator[TraceJob]:
    """Read a trace job by job, and call ``check_timeout`` for each line. Raises OSError, ProtocolError."""
    with open(path, "rb") as start:
        is_compressed = start.peek(2)[:2] == b"\x1f\x8b"
        plain = gzip.GzipFile(fileobj=start) if is_compressed else start
        try:
            # Old traces have other encodings in comments and names. Escaping such bytes keeps the names distinct.
            text = io.TextIOWrapper(plain, encoding=encoding_of(plain.peek(4)), errors="backslashreplace")
            lines = _bounded_lines(text, check_timeout)
            begin = list(itertools.islice(lines, _BEGIN))
            if any("\0" in line for line in begin):
                how = "pass open_dump(path).trace(), or use `flux replay --format=dump`"
                raise ProtocolError(f"this is a binary file, not a trace; for a dump, {how}")
            if kind is None:
                sample = "".join(begin)[:MAX_TRACE_LINE]
                kind = "owf" if os.fspath(path).endswith((".owf", ".owf.gz")) else guess_format(sample)
            for job in parse_trace(itertools.chain(begin, lines), kind, timezone):
                if isinstance(job, UnfitJob):
                    job.problem = f"{os.fspath(path)}: {job.problem}"
                yield job
        except ProtocolError as error:
            raise ProtocolError(f"{os.fspath(path)}: {error}") from None
        except (EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise ProtocolError(f"{os.fspath(path)}: truncated or corrupt gzip file: {error}") from None
        except MemoryError:
            raise ProtocolError(f"{os.fspath(path)}: not enough memory for this trace: export fewer jobs") from None


def _bounded_lines(file: io.TextIOBase, check_timeout: Callable[[], None]) -> Iterator[str]:
    """Yield the lines of a trace. Raises ProtocolError for an overlong line, without reading all of it."""
    for number, line in enumerate(iter(lambda: file.readline(MAX_TRACE_LINE + 1), ""), 1):
        check_timeout()
        limit = MAX_TRACE_LINE
        if len(line) > limit and '"t_submit"' in line:
            # `flux jobs --json` prints all jobs on one line.
            limit = MAX_TRACE_JOB_LIST
            if not line.endswith("\n"):
                line += file.readline(limit + 1 - len(line))
        if len(line) > limit:
            expected = "expected one job on each line (for Slurm, from sacct --parsable2)"
            raise ProtocolError(f"line {number} exceeds the limit of {limit} characters: {expected}", line[:40])
        yield line

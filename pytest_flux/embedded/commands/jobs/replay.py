"""`flux replay`: run the jobs of a trace as mock jobs; the instance's clock skips idle time (not in flux-core)."""

from __future__ import annotations

import contextlib
import errno
import os
import sys

from pytest_flux.embedded.commands.command import Command, CommandError, Context, reason
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.options import Option
from pytest_flux.traces.files import read_trace
from pytest_flux.traces.formats import FORMATS, TraceJob
from pytest_flux.traces.on_instance import replay_on
from pytest_flux.traces.options import ReplayOptions

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TextIO

    from pytest_flux.protocol.options import Options

_DUMP = "dump"


def replay(options: Options, context: Context) -> int:
    """Replay a trace, and print averages such as the mean waiting time."""
    path, kind = options.arguments[0], options.get("format")
    if kind is not None and kind not in (*FORMATS, _DUMP):
        raise CommandError(f"--format={kind}: one of {', '.join((*FORMATS, _DUMP))} is expected")
    how = ReplayOptions(
        first=options.integer("first", 0),
        most=options.integer("count", 0) if options.has("count") else None,
        spacing=_factor(options, "spacing"),
        scaling=_factor(options, "scaling"),
        whole_nodes=options.has("whole-nodes"),
        banks=_bank if options.has("user-banks") else None,
    )
    try:
        how.check()
    except ValueError as error:
        raise CommandError(f"--{error}") from None
    page = options.get("report")
    if page is not None and (os.path.isdir(page) or not os.access(os.path.dirname(os.path.abspath(page)), os.W_OK)):
        raise CommandError(f"--report={page}: no file can be written there")
    try:
        jobs = (
            _read_dump(path, context)
            if kind == _DUMP or (kind is None and _is_dump(path))
            else read_trace(path, kind)
        )
        with contextlib.ExitStack() as stack:
            # Open the CSV file first: if it cannot be written, the command fails before the replay.
            file = _open_table(options.get("csv"), stack)
            result = replay_on(stack.enter_context(context.open()), jobs, how)
            if file is not None:
                result.write_csv(file)
            if page is not None:
                result.write_html(page)
    except FluxError as error:
        hint = " (is this an instance of flux-start --clock=auto?)" if error.errno == errno.ENOSYS else ""
        raise CommandError(f"{reason(error)}{hint}") from None
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}") from None
    except ProtocolError as error:
        raise CommandError(str(error)) from None
    for name, why in zip(result.refused, result.reasons, strict=True):
        context.log(f"job {name} was refused: {why}")
    means = sys.stderr if file is sys.stdout else sys.stdout
    for name, value in result.summary().items():
        means.write(f"{name} {value:.6g}\n")
    return 0


def _open_table(path: str | None, stack: contextlib.ExitStack) -> TextIO | None:
    if path is None or path == "-":
        return sys.stdout if path else None
    return stack.enter_context(open(path, "w", newline="", encoding="utf-8"))


def _is_dump(path: str) -> bool:
    """Whether the path is a statedir, or has the name of an archive."""
    name = os.path.basename(path)
    return os.path.isdir(path) or name.endswith(".tgz") or ".tar" in name


def _read_dump(path: str, context: Context) -> list[TraceJob]:
    from pytest_flux.postmortem.dump import open_dump

    try:
        with open_dump(path) as dump:
            jobs = dump.trace()
            for problem in dump.problems:
                context.log(f"{path}: {problem.removeprefix(f'{path}: ')}")
            return jobs
    except ProtocolError as error:
        raise ProtocolError(f"{path}: {error}") from None


def _bank(user: str) -> str | None:
    return f"user{user}" if user else None


def _factor(options: Options, name: str) -> float:
    text = options.get(name) or "1"
    try:
        value = float(text)
    except ValueError:
        value = 0.0
    if not 0 < value < float("inf"):
        raise CommandError(f"--{name}={text}: a number of more than 0 is expected")
    return value


COMMANDS = (
    Command(
        "flux replay",
        replay,
        nargs=1,
        usage="[OPTIONS] TRACE",
        summary="Run the jobs of a trace as mock jobs, at the times at which they were submitted, and print means."
        " Needs an instance of flux-start --clock=auto. This command is pytest-flux's: flux-core has none.",
        options=(
            Option(
                "format", argument="swf|sacct|flux|dump", usage="Format of the trace (default: what it looks like)"
            ),
            Option("first", argument="N", usage="Leave out the first N jobs"),
            Option("count", argument="N", usage="Replay N jobs (default: all)"),
            Option("spacing", argument="FACTOR", usage="Multiply the time between submissions"),
            Option("scaling", argument="FACTOR", usage="Multiply the number of processors of each job"),
            Option("whole-nodes", usage="A processor of the trace is a node, not a core"),
            Option("user-banks", usage="Submit the jobs of user N to the bank userN, those of unknown users to none"),
            Option("report", argument="FILE", usage="Write a page with utilisation, waiting jobs and the schedule"),
            Option("csv", argument="FILE", usage="Write a table of all jobs (-: to stdout, and the means to stderr)"),
        ),
    ),
)

"""`flux replay`: replay a trace on a simulated cluster, or as mock jobs in the instance (not in flux-core)."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from typing import IO, TYPE_CHECKING, Any

from pytest_flux.client.report.page import NOT_A_REPORT, is_other_file
from pytest_flux.embedded.commands.command import Command, CommandError, Context, reason
from pytest_flux.embedded.traces.destination import check_destination, open_table
from pytest_flux.embedded.traces.files import read_trace
from pytest_flux.embedded.traces.formats import FORMATS
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.on_instance import replay_on
from pytest_flux.embedded.traces.options import ReplayOptions
from pytest_flux.embedded.traces.sacct.local_time import find_timezone
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.embedded.traces.result import Replay
    from pytest_flux.protocol.options import Options

_DUMP = "dump"
_OF_SIMULATION = ("cores", "policy", "depth", "fair-share")


def replay(options: Options, context: Context) -> int:
    """Replay a trace, and print averages such as the mean waiting time."""
    path, kind = options.arguments[0], options.get("format")
    if kind is not None and kind not in (*FORMATS, _DUMP):
        raise CommandError(f"--format={kind}: valid values: {', '.join((*FORMATS, _DUMP))}")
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
        timezone = find_timezone(options.get("timezone"))
        for name in ("csv", "report"):
            check_destination(name, options.get(name) or "", path)
    except ValueError as error:
        raise CommandError(f"--{error}") from None
    for name in _OF_SIMULATION:
        if options.has(name) and not options.has("nodes"):
            raise CommandError(f"--{name} describes a simulated cluster, and requires --nodes")
    if len(set(options.all("policy"))) > 1:
        raise CommandError("--policy was given more than once; run one replay for each policy")
    is_dump = kind == _DUMP or (kind is None and _is_dump(path))
    if is_dump and timezone is not None:
        raise CommandError(f"--timezone applies only to sacct output, and {path} is a dump")
    page = options.get("report")
    if page is not None and (os.path.isdir(page) or not os.access(os.path.dirname(os.path.abspath(page)), os.W_OK)):
        raise CommandError(f"--report={page}: cannot write to that path")
    if page is not None and is_other_file(page):
        raise CommandError(f"--report={page}: {NOT_A_REPORT}")
    try:
        jobs = _read_dump(path, context) if is_dump else read_trace(path, kind, timezone)
        with contextlib.ExitStack() as stack:
            # Open the CSV file first: if it cannot be written, the command fails before the replay.
            file = _open_table(options.get("csv"), stack)
            if options.has("nodes"):
                result = _simulate(jobs, how, options)
            else:
                result = replay_on(stack.enter_context(context.open()), jobs, how)
            result.trace = os.path.basename(os.path.abspath(path))
            _report_rejections(result, options, context)
            if file is not None:
                result.write_csv(file)
            if page is not None:
                result.write_html(page)
    except FluxError as error:
        hint = (
            " (pass --nodes, or start the instance with flux-start --clock=auto)"
            if error.errno == errno.ENOSYS
            else ""
        )
        raise CommandError(f"{reason(error)}{hint}") from None
    except OSError as error:
        if error.filename is None:
            raise CommandError(error.strerror or str(error)) from None
        raise CommandError(f"{error.filename}: {error.strerror}") from None
    means = sys.stderr if file is sys.stdout else sys.stdout
    for name, value in result.summary().items():
        means.write(f"{name} {value:.6g}\n")
    return 0


def _report_rejections(result: Replay, options: Options, context: Context) -> None:
    """Log the rejected jobs. Raises CommandError if there are no others."""
    for name, why in zip(result.refused, result.reasons, strict=True):
        context.log(f"job {name} was rejected: {why}")
    if not result.jobs:
        fix = "pass a larger --nodes or --cores" if options.has("nodes") else "pass --nodes to simulate a larger one"
        raise CommandError(f"every job was rejected by this cluster of {result.processors} processors; {fix}")


def _simulate(jobs: list[TraceJob], how: ReplayOptions, options: Options) -> Replay:
    from pytest_flux.embedded.traces import api

    keywords: dict[str, Any] = how._asdict()
    keywords["count"] = keywords.pop("most")
    try:
        return api.replay(
            jobs,
            options.integer("nodes", 0),
            cores=options.integer("cores", 1),
            policy=options.get("policy") or "easy",
            depth="unlimited" if options.get("depth") in (None, "unlimited") else options.integer("depth", 0),
            priority="fair-share" if options.has("fair-share") else None,
            **keywords,
        )
    except ProtocolError:
        raise
    except ValueError as error:
        raise CommandError(f"--{error}") from None


def _open_table(path: str | None, stack: contextlib.ExitStack) -> IO[str] | None:
    if path is None or path == "-":
        return sys.stdout if path else None
    return stack.enter_context(open_table(path))


def _is_dump(path: str) -> bool:
    """Whether the path is a statedir, or has the name of an archive."""
    name = os.path.basename(path)
    return os.path.isdir(path) or name.endswith(".tgz") or ".tar" in name


def _read_dump(path: str, context: Context) -> list[TraceJob]:
    from pytest_flux.embedded.postmortem import open_dump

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
        raise CommandError(f"--{name}={text}: expected a number > 0")
    return value


COMMANDS = (
    Command(
        "flux replay",
        replay,
        nargs=1,
        usage="[OPTIONS] TRACE",
        summary="Replay a trace and print the mean wait and other statistics. With --nodes, the cluster is"
        " simulated. Otherwise the jobs run as mock jobs in this instance, which needs flux-start --clock=auto."
        " This command is not part of flux-core.",
        options=(
            Option("nodes", argument="N", usage="Simulate a cluster of N nodes"),
            Option("cores", argument="N", usage="Cores per simulated node (default: 1)"),
            Option("policy", argument="fcfs|easy|conservative", usage="Simulated queue policy (default: easy)"),
            Option("depth", argument="N", usage="Consider only N waiting jobs for backfill (default: unlimited)"),
            Option("fair-share", usage="Prefer users with low recent usage in the simulation"),
            Option("format", argument="swf|owf|sacct|flux|dump", usage="Format of the trace (default: detect)"),
            Option("timezone", argument="NAME", usage="Time zone of the dates in sacct output (default: local)"),
            Option("first", argument="N", usage="Skip the first N jobs"),
            Option("count", argument="N", usage="Replay N jobs (default: all)"),
            Option("spacing", argument="FACTOR", usage="Multiply the time between submissions"),
            Option("scaling", argument="FACTOR", usage="Multiply the number of processors of each job"),
            Option("whole-nodes", usage="Give jobs whole nodes instead of cores"),
            Option("user-banks", usage="Submit the jobs of user N to the bank userN"),
            Option("report", argument="FILE", usage="Write an HTML page that plots the replay"),
            Option("csv", argument="FILE", usage="Write all jobs as CSV (-: to stdout, statistics to stderr)"),
        ),
    ),
)

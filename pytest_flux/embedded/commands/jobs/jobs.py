"""`flux jobs`, `flux pgrep` and `flux pkill`: list jobs, find them by name, and cancel the found ones."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator, Sequence
from string import Formatter

from pytest_flux.client import Flux
from pytest_flux.embedded.commands.argument_values import color_is_on, integer, job_ids, positional, queue_names
from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect, warn
from pytest_flux.embedded.commands.command import CommandError, print_error, reason
from pytest_flux.embedded.commands.format import Format, find_format
from pytest_flux.embedded.commands.jobs.instance_record import add_instances
from pytest_flux.embedded.commands.jobs.job_record import JobRecord
from pytest_flux.embedded.commands.jobs.query import FILTERS, Query, fetch, query_of, sum_stats
from pytest_flux.embedded.commands.lost_broker import overlook_lost_broker
from pytest_flux.environment import site_environ, site_options
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58, parse_fluid
from pytest_flux.protocol.json_value import dumps
from pytest_flux.protocol.options import Option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

_START = "{id.f58:>12} ?:{queue:<8.8} +:{username:<8} {name:<10.10+} "
_COUNTS = "{ntasks:>6} {nnodes:>6h} "
_END = "{contextual_time!F:>8h} {contextual_info}"
FORMATS = {
    "default": ("Default flux-jobs format string", f"{_START}{{status_abbrev:>2.2}} {_COUNTS}{_END}"),
    "cute": (
        "Cute flux-jobs format string (default with emojis)",
        f"{_START}{{status_emoji:>5.5}} {_COUNTS}{_END}",
    ),
    "long": (
        "Extended flux-jobs format string",
        f"{_START}{{status:>9.9}} {_COUNTS}{{t_submit!d:%b%d %R::>12}} {{t_remaining!F:>12h}} {_END}",
    ),
    "deps": (
        "Show job urgency, priority, and dependencies",
        "{id.f58:>12} ?:{queue:<8.8} {name:<10.10+} {urgency:<3} {priority:<12} {state:<8.8} {dependencies}",
    ),
    "endreason": (
        "Show why each job ended",
        f"{_START}{{status_abbrev:>2.2}} {{t_inactive!d:%b%d %R::>12h}} {{inactive_reason}}",
    ),
}

HEADINGS = {f"id{form}": "JOBID" for form in ("", *".dec .hex .f58 .f58plain .kvs .dothex .emoji .words".split())}
HEADINGS |= {
    name: name.upper().replace("_", "-") if name == "inactive_reason" else name.upper()
    for name in (
        "state name cwd queue project bank ntasks ncores duration nnodes expiration t_remaining ranks nodelist "
        "success result t_submit t_depend t_priority t_sched t_run t_cleanup t_inactive runtime status annotations "
        "dependencies inactive_reason sched user"
    ).split()
}
HEADINGS |= {f"exception.{name}": f"EXCEPTION-{name.upper()}" for name in ("occurred", "severity", "type", "note")}
HEADINGS |= {
    "userid": "UID",
    "username": "USER",
    "urgency": "URG",
    "priority": "PRI",
    "state_single": "S",
    "state_emoji": "STATE",
    "result_abbrev": "RS",
    "result_emoji": "RESULT",
    "status_abbrev": "ST",
    "status_emoji": "STATUS",
    "waitstatus": "WSTATUS",
    "returncode": "RC",
    "contextual_info": "INFO",
    "contextual_time": "TIME",
    "uri": "URI",
    "uri.local": "URI",
    "instance.stats.total": "NJOBS",
    "instance.utilization": "CORE%",
    "instance.gpu_utilization": "GPU%",
    "instance.progress": "PROG",
}
# The annotations that RFC 27 defines.
for _prefix in ("annotations.sched", "sched"):
    HEADINGS |= {
        f"{_prefix}.t_estimate": "T_ESTIMATE",
        f"{_prefix}.reason_pending": "REASON",
        f"{_prefix}.resource_summary": "RESOURCES",
    }
for _state, _heading in (("up", "UP"), ("down", "DOWN"), ("allocated", "USED"), ("free", "FREE")):
    HEADINGS |= {f"instance.resources.{_state}.{count}": _heading for count in ("ncores", "ngpus", "nnodes")}
HEADINGS |= {f"instance.resources.all.n{kind}": kind.upper() for kind in ("cores", "gpus", "nodes")}


def headings_for(form: str) -> dict[str, str]:
    """Return all headings, and one for each annotation in a format, because annotations can have any name."""
    headings = dict(HEADINGS)
    for _, name, _, _ in Formatter().parse(form):
        if not name or name in headings:
            continue
        first, _, rest = name.partition(".")
        if first == "annotations":
            headings[name] = rest.upper()
        elif first in ("sched", "user"):
            headings[name] = name.upper()
        elif first == "instance":
            headings[name] = rest.upper().removeprefix("RESOURCES.")
    return headings


OPTIONS = (
    Option("a", "a", usage="List jobs in all states"),
    Option("A", "A", usage="List jobs of all users"),
    *FILTERS,
    Option("no-header", "n", usage="Print no header"),
    Option("suppress-header", hidden=True),
    Option("format", "o", "FORMAT", usage="Output format or format name; 'help' lists the names"),
    Option("sort", argument="KEY,...", usage="Sort by these fields"),
    Option(
        "width", "w", "N", optional=True, attached=True, usage="Truncate lines to this width, or to the terminal's"
    ),
    Option("json", usage="Print JSON"),
    Option("from-stdin", hidden=True, usage="Read jobs from stdin, one job-list JSON object per line"),
    Option("color", argument="WHEN", optional=True, usage="Use color: never, always or auto (default)"),
    Option("recursive", "R", usage="Include the jobs of nested instances"),
    Option("level", "L", "N", usage="With -R, limit the depth"),
    Option("recurse-all", usage="With -R, include instances of other users"),
    Option("threads", argument="N", hidden=True),
    Option("stats", usage="Begin with statistics"),
    Option("stats-only", usage="Print statistics only; exit with 1 if no job is active"),
)
_COLORS = {"COMPLETED": "01;32", "FAILED": "01;31", "CANCELED": "37", "TIMEOUT": "01;31"}
_INSTANCE = "01;34"


def jobs(options: Options, context: Context) -> int:
    """List jobs."""
    ids = job_ids(options.arguments, context)
    if options.has("json") and (options.has("stats") or options.has("stats-only")):
        raise CommandError("--json incompatible with --stats or --stats-only")
    form = find_format(options.get("format", "default") or "", FORMATS, "flux-jobs")
    listing = _Listing(options, context, form)
    if options.has("from-stdin"):
        return listing.show(list(_read_records()), ids)
    with connect() as flux:
        return listing.run(flux, ids)


def _read_records() -> Iterator[JobRecord]:
    from pytest_flux.embedded.text_file import read_stdin
    from pytest_flux.protocol.text import numbered_lines

    for number, line in numbered_lines(read_stdin()):
        try:
            record = JobRecord(json.loads(line))
            if not isinstance(record.values.get("state"), int):
                raise TypeError("state must be a number, as in job-list responses")
            yield record
        except (TypeError, ValueError) as error:
            raise CommandError(f"JSON input error: line {number}: {error}") from None


def _counts(stats: dict[str, int]) -> str:
    return (
        f"{stats['running']} running, {stats['successful']} completed, "
        f"{stats['failed']} failed, {stats['pending']} pending"
    )


class _Listing:
    def __init__(self, options: Options, context: Context, form: str) -> None:
        self._names = options.arguments
        self._json = options.has("json")
        self._header = not (options.has("no-header") or options.has("suppress-header") or self._json)
        self._stats = options.has("stats")
        self._stats_only = options.has("stats-only")
        self._color = color_is_on(options, context)
        if options.get("width"):
            self._width = integer(options, context, "width", 0)
        elif options.has("width"):
            self._width = 0
        else:
            self._width = -1
        # Flux checks these numbers even if it does not use them.
        levels = integer(options, context, "level", 9999)
        integer(options, context, "threads", 0)
        self._levels = 0
        self._recurse_all = options.has("recurse-all")
        if options.has("recursive") or self._recurse_all:
            self._levels = levels
        if self._stats_only:
            # Flux neither applies nor checks the other filters.
            integer(options, context, "count", 0)
            self._query = Query()
            self._query.queues = queue_names(options)
        else:
            self._query = query_of(options, context)
        if options.arguments and self._query.filtered and not options.has("recursive"):
            warn(context, "Filtering options ignored with jobid list")
        try:
            self._format = Format(form, headings_for(form))
        except ValueError as error:
            raise ValueError(f"Error in user format: {error}") from None
        if options.get("sort"):
            self._format.set_sort_keys(options.get("sort") or "")
        site_options.check(f"{{{field}}}" for field in self._format.fields)
        fields = list(self._format.fields)
        if self._color:
            fields += ["result", "annotations"]
        if self._levels:
            fields += ["annotations", "status", "userid"]
        self._query.set_fields(fields, everything=self._json)

    def run(self, flux: Flux, ids: list[int]) -> int:
        if self._stats or self._stats_only:
            active = self._print_stats(flux)
            if self._stats_only:
                return 0 if active else 1
        records, errors = fetch(flux, self._query, ids, self._names)
        is_limited = not ids or site_environ.has(changes.TRUNCATED_LISTS)
        truncated = is_limited and self._query.truncate(records)
        add_instances(records, self._format.fields)
        print_error("".join(f"{line}\n" for line in errors))
        return self.show(records, ids, truncated=truncated)

    def show(self, records: list[JobRecord], ids: list[int], *, truncated: bool = False) -> int:
        """Print the jobs. With --recursive, also print the jobs of each instance among them."""
        if ids and not records:
            return 1
        if self._json:
            found = self._as_json(records, self._levels)
            print(dumps(found[0] if len(ids) == 1 else {"jobs": found}))
            return 0
        fitted = self._format.fitted(records, header=self._header)
        if self._header:
            print(fitted.header(self._width))
        self._print(fitted, records, "", self._levels)
        if self._header and truncated:
            sys.stderr.write(f"warning: output truncated at {self._query.count} jobs.\n")
            sys.stderr.write("Use --count to increase returned results or use filters to alter results.\n")
        return 0

    def _print_stats(self, flux: Flux) -> int:
        stats = self._query.stats_of(flux.jobs.stats())
        print(f"{_counts(stats)}, {stats['inactive_purged']} inactive purged")
        return stats["active"]

    def _print(self, form: Format, records: list[JobRecord], path: str, levels: int) -> None:
        form.print(records, header=False, width=self._width, before=self._paint, after=self._unpaint)
        if not levels:
            return
        for record in self._instances(records):
            inner = f"{path}/{f58(record.id)}" if path else f58(record.id)
            print(f"\n{inner}:")
            self._descend(
                record, lambda flux, found, inner=inner: self._print_inner(form, flux, found, inner, levels)
            )

    def _print_inner(self, form: Format, flux: Flux, records: list[JobRecord], path: str, levels: int) -> None:
        if self._stats:
            print(_counts(sum_stats([flux.jobs.stats()])))
        self._print(form, records, path, levels - 1)

    def _instances(self, records: list[JobRecord]) -> list[JobRecord]:
        mine = os.getuid()
        return [
            record
            for record in self._format.sorted(records)
            if isinstance(record, JobRecord)
            and record.uri
            and record.status == "RUN"
            and (self._recurse_all or record.values.get("userid") == mine)
        ]

    def _descend(self, record: JobRecord, use: Any) -> None:  # noqa: ANN401
        """Print the jobs of an instance. Skip it if it cannot be reached or is not ready."""
        try:
            with Flux(record.uri) as flux:
                found, _ = fetch(flux, self._query, [])
                add_instances(found, self._format.fields)
                use(flux, found)
        except OSError, ValueError:
            return

    def _as_json(self, records: list[JobRecord], levels: int) -> list[dict[str, Any]]:
        objects = {record.id: record.json() for record in records}
        if levels:
            for record in self._instances(records):
                self._descend(
                    record, lambda _, found, record=record: objects[record.id].update(jobs=[r.json() for r in found])
                )
        return list(objects.values())

    def _paint(self, item: Any) -> None:  # noqa: ANN401
        color = self._color_of(item)
        if color:
            sys.stdout.write(f"\033[{color}m")

    def _unpaint(self, item: Any) -> None:  # noqa: ANN401
        if self._color_of(item):
            sys.stdout.write("\033[0;0m")

    def _color_of(self, record: JobRecord) -> str:
        if not self._color:
            return ""
        return _COLORS.get(record.result) or (_INSTANCE if record.uri else "")


# `flux pgrep` and `flux pkill` find jobs by name or by a range of ids. `flux pkill` also cancels them.

CHOICE = (
    Option("a", "a", usage="Search jobs in all states"),
    Option("A", "A", usage="Search jobs of all users"),
    *(option for option in FILTERS if option.name in ("filter", "user")),
    Option("queue", "q", "QUEUE,...", hidden=True),
    Option("count", "c", "N", usage="Limit the output to N matches"),
    Option("max-entries", argument="N", usage="Search N jobs at most (default 1000)"),
)
PGREP_OPTIONS = (
    *CHOICE,
    Option("no-header", "n", usage="Print no header"),
    Option("format", "o", "FORMAT", usage="Output format or format name; 'help' lists the names"),
)
_DEFAULT = "{id.f58}"
_FULL = ("full flux-pgrep format string", FORMATS["default"][1])
_FORMATS = {
    "default": ("Default flux-pgrep format string", _DEFAULT),
    "full": _FULL,
    "long": ("Extended flux-pgrep format string", FORMATS["long"][1]),
    "deps": FORMATS["deps"],
}
_SEARCHED = 1000
_PRINTED = 99999


class _Expression:
    """A pattern for the names of jobs, a range of job ids, or both. Raises ValueError."""

    def __init__(self, words: Sequence[str]) -> None:
        self._pattern: re.Pattern[str] | None = None
        self._range: tuple[int, int] | None = None
        for word in words:
            found = _range_of(word)
            if found is not None:
                self._range = found
                continue
            if self._pattern is not None:
                raise ValueError("Only one pattern can be provided")
            try:
                self._pattern = re.compile(word.removeprefix("name:"))
            except re.error as error:
                raise ValueError(str(error)) from None

    def match(self, record: JobRecord) -> bool:
        """Return whether a job matches."""
        if self._pattern is not None and not self._pattern.search(str(record.values.get("name", ""))):
            return False
        return self._range is None or self._range[0] <= record.id <= self._range[1]


def _range_of(word: str) -> tuple[int, int] | None:
    first, dots, last = word.partition("..")
    if ":" in word or not dots:
        return None
    try:
        return parse_fluid(first), parse_fluid(last)
    except ValueError:
        return None


def find(options: Options, context: Context, fields: Sequence[str]) -> list[JobRecord]:
    """Return the jobs that match the expressions. Raises CommandError, OptionExit."""
    try:
        expression = _Expression(options.arguments)
    except ValueError as error:
        raise CommandError(f"expression error: {error}", 2) from None
    query = _query_of(options, context, fields)
    query.count = integer(options, context, "max-entries", _SEARCHED)
    with connect() as flux:
        records, _ = fetch(flux, query, [])
    query.truncate(records)
    count = integer(options, context, "count", _PRINTED)
    if count < 0:
        raise CommandError(f"invalid --count={count}: expected an integer >= 0")
    return [record for record in records if expression.match(record)][:count]


def _query_of(options: Options, context: Context, fields: Sequence[str]) -> Query:
    positional(options, context, "EXPRESSION")
    if options.has("queue"):
        message = "argument -q/--queue: flux-core rejects every value of this option; use `flux jobs -q`"
        raise context.command.parser().usage_error(message)
    query = Query()
    query.set_user(options)
    words = {word for text in options.all("filter") for word in text.split(",")}
    if options.has("a"):
        words |= {"pending", "running", "inactive"}
    query.set_outcomes(words or {"pending", "running"})
    query.set_fields([*fields, "name"])
    return query


def pgrep(options: Options, context: Context) -> int:
    """Print jobs; the exit code is 1 if none matches."""
    form = find_format(options.get("format", "default") or "", _FORMATS, "flux-pgrep")
    try:
        output = Format(form, headings_for(form))
    except ValueError as error:
        raise ValueError(f"Error in user format: {error}") from None
    records = find(options, context, output.fields)
    if not records:
        return 1
    if fields := [field for field in output.fields if field.startswith("instance.")]:
        raise CommandError(f"flux-core's pgrep lacks the field {fields[0]}: pass the ids to `flux jobs`")
    output.print(records, header=not options.has("no-header") and form != _DEFAULT)
    return 0


def pkill(options: Options, context: Context) -> int:
    """Cancel jobs; the exit code is 1 if none matches, or if some cannot be canceled."""
    records = find(options, context, ["state"])
    if not records:
        return 1
    failed = canceled = 0
    with connect() as flux:
        calls = [(record.id, flux.jobs.begin_raise(record.id)) for record in records]
        try:
            for jobid, call in calls:
                try:
                    call.get()
                    canceled += 1
                except FluxError as error:
                    context.log(f"{f58(jobid)}: cancel: [Errno {error.errnum}] {reason(error)}")
                    failed += 1
            if options.has("wait"):
                for jobid, _ in calls:
                    flux.jobs.wait_event(jobid, "clean")
        except ConnectionError as error:
            overlook_lost_broker(context, error, 1 if failed else 0)
    warn(context, f"Canceled {canceled} job{'s' if canceled != 1 else ''}", "INFO")
    return 1 if failed else 0


COMMANDS = (
    ArgumentCommand("flux-jobs", jobs, usage="[OPTIONS] [JOBID ...]", summary="List jobs", options=OPTIONS),
    ArgumentCommand(
        "flux-pgrep",
        pgrep,
        usage="[OPTIONS] EXPRESSION...",
        summary="Find jobs by name or range of ids",
        options=PGREP_OPTIONS,
    ),
    ArgumentCommand(
        "flux-pkill",
        pkill,
        usage="[OPTIONS] EXPRESSION...",
        summary="Cancel jobs by name or range of ids",
        options=(*CHOICE, Option("wait", usage="Wait for the jobs to finish")),
    ),
)

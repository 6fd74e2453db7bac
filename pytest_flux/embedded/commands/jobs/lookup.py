"""`flux job list`, `info` and others: print information about jobs."""

from __future__ import annotations

import errno
import json
import os
import sys

from pytest_flux.client.handle import instance_time
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, print_error, reason
from pytest_flux.embedded.commands.jobs.common import ANY_USER, parse_id, parse_states, user_option
from pytest_flux.embedded.text_file import read_stdin
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import FORMS, encode_fluid, f58, kvs_namespace, parse_fluid
from pytest_flux.protocol.job_state import ACTIVE, INACTIVE, PENDING, RUN, RUNNING, parse_state
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.protocol.text import numbered_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

_COUNT = Option("count", "c", "N", usage="Limit output to N jobs")
LIST_OPTIONS = (
    _COUNT,
    Option("states", "s", "STATES", split=True, usage="List jobs in specific states"),
    Option("user", "u", "USER", usage='Limit output to specific user. Specify "all" for all users.'),
    Option("all-user", "a", usage="List my jobs, regardless of state"),
    Option("all", "A", usage="List jobs for all users, regardless of state"),
)
INACTIVE_OPTIONS = (_COUNT, Option("since", "s", "T", usage="List only jobs that became inactive since this time"))
IDS_OPTIONS = (Option("wait-state", "W", "STATE", usage="Wait until the jobs have reached this state"),)


def list_jobs(options: Options, context: Context) -> int:
    """Print active jobs, or those that the options select."""
    _begin(context, right_number=not options.arguments)
    states = PENDING | RUNNING
    if options.has("all-user") or options.has("all"):
        states = ACTIVE | INACTIVE
    elif options.has("states"):
        states = parse_states(options.all("states"))
    userid = user_option(options)
    if options.has("all"):
        userid = ANY_USER
    # "All users" is sent as -1, as in flux-core.
    constraint = {"and": [{"userid": [-1 if userid == ANY_USER else userid]}, {"states": [states]}]}
    return _print_jobs(context, constraint, options.integer("count", 0), 0.0)


def list_inactive(options: Options, context: Context) -> int:
    """Print inactive jobs."""
    _begin(context, right_number=not options.arguments)
    try:
        since = float(options.text("since", "0"))
    except ValueError:
        raise CommandError("Option 'since' requires a floating point argument") from None
    return _print_jobs(context, {"states": [INACTIVE]}, options.integer("count", 0), since)


def list_ids(options: Options, context: Context) -> int:
    """Print the jobs with these ids."""
    _begin(context, right_number=bool(options.arguments))
    try:
        state = parse_state(options.text("wait-state", "depend"))
    except ValueError:
        raise CommandError("invalid job state specified") from None
    with context.open() as flux:
        requests = [{"id": parse_id(name), "attrs": ["all"], "state": state} for name in options.arguments]
        for call in [flux.rpc("job-list.list-id", request) for request in requests]:
            with explaining("flux job-list.list-d"):
                print(json.dumps(call.get()["job"], ensure_ascii=False))
    return 0


def stats(options: Options, context: Context) -> int:
    """Print the number of jobs by state."""
    with context.open() as flux, explaining("stats"):
        print(flux.rpc("job-list.job-stats").get_text())
    return 0


def _begin(context: Context, *, right_number: bool) -> None:
    if sys.stdout.isatty():
        sys.stderr.write("This is not the command you are looking for. Try flux-jobs(1).\n")
        raise SystemExit(1)
    if not right_number:
        raise context.command.usage_error()


def _print_jobs(context: Context, constraint: dict[str, Any], count: int, since: float) -> int:
    with context.open() as flux, explaining("flux job-list.list"):
        jobs = flux.jobs.list(constraint=constraint, max_entries=count, since=since)
    sys.stdout.writelines(json.dumps(job, ensure_ascii=False) + "\n" for job in jobs)
    return 0


_CURRENT = 2
_INFO_USAGE = """\
Usage: flux job info id key
some useful keys are:
  J                    - signed jobspec
  R                    - allocated resources
  eventlog             - primary job eventlog
  jobspec              - job specification
  guest.exec.eventlog  - execution eventlog
  guest.input          - job input log
  guest.output         - job output log
Use flux job info -h to list available options
"""
INFO_OPTIONS = (
    Option("original", "o", usage='For key "jobspec", return the original submitted jobspec'),
    Option("base", "b", usage='For key "jobspec" or "R", do not apply updates from eventlog'),
)
_MAX_SECONDS = 2**32 - 1


def convert(options: Options, context: Context) -> int:
    """Print job ids in another form."""
    form = options.text("to", "dec")
    words = options.arguments or [word for _, word in numbered_lines(read_stdin())]
    for word in words:
        try:
            jobid = parse_fluid(word)
        except ValueError:
            raise CommandError(f"{word}: malformed input") from None
        if form.lower() not in FORMS:
            raise CommandError(f"Unknown to={form}")
        print(encode_fluid(jobid, form))
    return 0 if words else 1


def info(options: Options, context: Context) -> int:
    """Print a value from the job's directory."""
    if len(options.arguments) != 2:
        print_error(_INFO_USAGE)
        return 1
    name, key = options.arguments
    jobid = parse_id(name)
    with context.open() as flux:
        print(_lookup(flux, jobid, key, options))
    return 0


def _lookup(flux: Flux, jobid: int, key: str, options: Options) -> str:
    if options.has("original") and key == "jobspec":
        try:
            return unwrap_none(flux.jobs.lookup(jobid, "J")["J"])[0].decode("utf-8", "surrogateescape")
        except ValueError as error:
            raise CommandError(f"Failed to unwrap J to get jobspec: {error}") from None
    flags = _CURRENT if key in ("R", "jobspec") and not options.has("base") else 0
    return str(flux.jobs.lookup(jobid, key, flags=flags)[key])


def last(options: Options, context: Context) -> int:
    """Print the ids of the user's latest jobs."""
    text = options.arguments[0] if options.arguments else "[:1]"
    if "[" not in text:
        try:
            text = f"[:{int(text)}]"
        except ValueError:
            raise context.command.usage_error() from None
    with context.open() as flux:
        ids = flux.jobs.last(text)
    if not ids:
        raise CommandError("job history is empty")
    sys.stdout.writelines(f"{f58(jobid)}\n" for jobid in ids)
    return 0


def namespace(options: Options, context: Context) -> int:
    """Print the names of jobs' KVS namespaces."""
    for word in options.arguments or [word for _, word in numbered_lines(read_stdin())]:
        print(kvs_namespace(parse_id(word)))
    return 0


def timeleft(options: Options, context: Context) -> int:
    """Print how much time a job or this instance has left."""
    name = options.arguments[0] if options.arguments else os.environ.get("FLUX_JOB_ID")
    with context.open() as flux:
        expiration = _instance_expiration(flux) if name is None else _job_expiration(flux, name)
        now = instance_time(flux)
    left = float("inf") if expiration == 0 else max(expiration - now, 0.0)
    if options.has("human"):
        from pytest_flux.protocol.duration import format_duration

        print(format_duration(left))
    elif left == float("inf"):
        print(_MAX_SECONDS)
    else:
        print(max(int(left), 1) if left > 0 else 0)
    return 0


def _instance_expiration(flux: Flux) -> float:
    try:
        status = flux.rpc("resource.status", nodeid=0).get()
        return float(status["R"]["execution"].get("expiration", 0.0))
    except FluxError, KeyError:
        raise CommandError("failed to get instance expiration") from None


def _job_expiration(flux: Flux, name: str) -> float:

    try:
        jobid = parse_fluid(name)
    except ValueError:
        raise CommandError(f"failed to parse jobid {name}") from None
    try:
        job = flux.jobs.get(jobid, ("expiration", "state"))
    except FluxError as error:
        if error.errnum == errno.ENOENT:
            raise CommandError(f"{name}: no such jobid") from None
        raise CommandError(f"flux_job_list_id: {name}: {reason(error)}") from None
    if job["state"] & PENDING:
        raise CommandError(f"job {name} has not started")
    # A job that has ended has no time left: return an expiration in the past.
    return float(job.get("expiration", 0.0)) if job["state"] == RUN else 1.0


COMMANDS = (
    Command("flux-job list", list_jobs, usage="[OPTIONS]", options=LIST_OPTIONS, permute=True),
    Command("flux-job list-inactive", list_inactive, usage="[OPTIONS]", options=INACTIVE_OPTIONS, permute=True),
    Command("flux-job list-ids", list_ids, usage="[OPTIONS] ID [ID ...]", options=IDS_OPTIONS, permute=True),
    Command("flux-job stats", stats, usage=""),
    Command(
        "flux-job id",
        convert,
        usage="[OPTIONS] [id ...]",
        options=(Option("to", "t", "dec|kvs|hex|dothex|f58", usage="Convert jobid to specified form"),),
        permute=True,
    ),
    Command("flux-job info", info, usage="id key", options=INFO_OPTIONS, permute=True),
    Command("flux-job last", last, nargs=(0, 1), usage="SLICE"),
    Command("flux-job namespace", namespace, usage="[id ...]"),
    Command(
        "flux-job timeleft",
        timeleft,
        nargs=(0, 1),
        usage="[JOBID]",
        options=(Option("human", "H", usage="Output in Flux Standard Duration instead of seconds."),),
        permute=True,
    ),
)

"""`flux job status`, `wait`, `eventlog` and `wait-event`: wait for jobs and their events."""

from __future__ import annotations

import errno
import os
import sys

from pytest_flux.client.job_follow import (
    CANCEL_TOPIC,
    EXEC,
    INPUT,
    MAIN,
    OUTPUT,
    WAIT_FOR_CREATION,
    JobResult,
    events_of,
    watch_log,
)
from pytest_flux.client.jobs import ANY_JOB
from pytest_flux.embedded.commands.command import COLOR, Command, CommandError, Context, explain, reason, wants_color
from pytest_flux.embedded.commands.event_format import OPTIONS as FORMAT_OPTIONS
from pytest_flux.embedded.commands.event_format import EventFormatter
from pytest_flux.embedded.commands.jobs.common import parse_id
from pytest_flux.embedded.commands.timeouts import wait_for_response
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.wait_status import exit_code

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.protocol.options import Options

STATUS_OPTIONS = (
    Option("verbose", "v", usage="Increase verbosity"),
    Option(
        "exception-exit-code",
        "e",
        "N",
        usage="Exit code for jobs that failed only with an exception (default: 1)",
        group=1,
    ),
    Option("json", "j", usage="Print each job's result as JSON"),
)
WAIT_OPTIONS = (
    Option("all", "a", usage="Wait for all (waitable) jobs"),
    Option("verbose", "v", usage="Emit a line of output for all jobs, not just failing ones"),
)


def status(options: Options, context: Context) -> int:
    """Wait for jobs, and return the highest of their exit codes."""
    names = options.arguments
    verbose, code = options.count("verbose"), 0
    if verbose and len(names) > 1:
        context.inform(f"fetching status for {len(names)} jobs")
    with context.open() as flux:
        watches = [(name, jobid, watch_log(flux, jobid)) for name, jobid in ((n, parse_id(n)) for n in names)]
        results = [(name, _result(name, jobid, rpc, options)) for name, jobid, rpc in watches]
    if verbose and len(names) > 1:
        context.inform("all done.")
    for name, result in results:
        if options.has("json"):
            print(compact(result.json()))
        fatal = result.values.get("exception_severity") == 0
        own = 0 if result.waitstatus is None else exit_code(result.waitstatus)
        code = max(code, own, options.integer("exception-exit-code", 1) if fatal else 0)
        if verbose:
            _describe(context, name, result, own, verbose)
    return code


def _result(name: str, jobid: int, rpc: Rpc, options: Options) -> JobResult:
    result = JobResult(jobid)
    try:
        for answer in rpc:
            for event in events_of(answer):
                result.add(event)
    except FluxError as error:
        if error.errnum == errno.ENOENT and not options.has("json"):
            raise CommandError(f"{name}: No such job") from None
        where = "flux_job_result_get" if options.has("json") else f"{name}: flux_job_wait_status_get"
        raise CommandError(f"{where}: {os.strerror(error.errnum)}") from None
    return result


def _describe(context: Context, name: str, result: JobResult, code: int, verbose: int) -> None:
    if result.waitstatus is not None and os.WIFSIGNALED(result.waitstatus):
        context.inform(f"{name}: job shell died by signal {os.WTERMSIG(result.waitstatus)}")
    elif verbose > 1 or code:
        if result.values.get("exception_severity") == 0:
            context.inform(f"{name}: exception type={result.values['exception_type']}")
        else:
            context.inform(f"{name}: exited with exit code {code}")


def wait(options: Options, context: Context) -> int:
    """Wait for jobs that were submitted as waitable."""
    jobid = parse_id(options.arguments[0]) if options.arguments else ANY_JOB
    if options.arguments and options.has("all"):
        raise CommandError("jobid not supported with --all")
    with context.open() as flux:
        return _wait_all(flux, options) if options.has("all") else _wait_one(flux, jobid, context)


def _wait_all(flux: Flux, options: Options) -> int:
    code = 0
    while True:
        try:
            answer = flux.jobs.wait()
        except FluxError as error:
            if error.errnum == errno.ECHILD:
                return code
            raise CommandError(f"flux_job_wait_get_status: {reason(error)}") from None
        if not answer["success"]:
            sys.stderr.write(f"{f58(answer['id'])}: {answer['errstr']}\n")
            code = 1
        elif options.has("verbose"):
            sys.stderr.write(f"{f58(answer['id'])}: job completed successfully\n")


def _wait_one(flux: Flux, jobid: int, context: Context) -> int:
    try:
        answer = flux.jobs.wait(jobid)
    except FluxError as error:
        if jobid == ANY_JOB and error.errnum == errno.ECHILD:
            # This is how a loop over all jobs ends.
            context.inform(reason(error))
        else:
            context.log(reason(error))
        return 2 if error.errnum == errno.ECHILD else 1
    if jobid == ANY_JOB:
        print(f58(answer["id"]))
    if not answer["success"]:
        context.inform(answer["errstr"])
        return 1
    return 0


_FORMATS = (
    *FORMAT_OPTIONS,
    COLOR,
    Option("path", "p", "PATH", usage="Eventlog to read: exec, output, input, or a key"),
)
EVENTLOG_OPTIONS = (*_FORMATS, Option("follow", "F", usage="Follow the eventlog until it ends"))
WAIT_EVENT_OPTIONS = (
    *_FORMATS,
    Option("timeout", "t", "DURATION", usage="Timeout for each event"),
    Option("match-context", "m", "KEY=VAL", usage="Require this value in the event's context"),
    Option("count", "c", "COUNT", usage="Number of matching events to wait for (default: 1)"),
    Option("quiet", "q", usage="Do not print the event"),
    Option("verbose", "v", usage="Also print the preceding events"),
    Option("waitcreate", "W", usage="Wait for the eventlog to be created"),
)
_PATHS = {"exec": EXEC, "output": OUTPUT, "input": INPUT}
_LAST_EVENTS = {MAIN: "clean", EXEC: "done"}


def eventlog(options: Options, context: Context) -> int:
    """Print the events of a job."""
    name = options.arguments[0]
    if options.has("follow"):
        waiting = _Wait(options, context, name, _LAST_EVENTS.get(_path(options)))
        waiting.verbose, waiting.flags = True, WAIT_FOR_CREATION
        status = waiting.run()
        if _path(options) != MAIN and not site_environ.has(changes.FOLLOWED_EVENTLOGS_END):
            since = changes.FOLLOWED_EVENTLOGS_END.since
            explain(
                f"before flux-core {since}, `flux job eventlog --follow -p {options.get('path')}` always exits with 1"
            )
            raise CommandError("event 'clean' never received")
        return status
    jobid = parse_id(name)
    path = _path(options)
    formatter = _formatter(options, context)
    with context.open() as flux:
        try:
            text = flux.jobs.lookup(jobid, path)[path]
        except FluxError as error:
            text = f"flux_job_eventlog_lookup_get: {os.strerror(error.errnum)}"
            raise _lookup_error(error, name, path, text) from None
    sys.stdout.writelines(formatter.format(event) for event in decode_eventlog(text))
    return 0


def wait_event(options: Options, context: Context) -> int:
    """Wait for an event of a job."""
    waiting = _Wait(options, context, *options.arguments)
    waiting.verbose, waiting.quiet = options.has("verbose"), options.has("quiet")
    waiting.flags = WAIT_FOR_CREATION if options.has("waitcreate") else 0
    waiting.count = options.integer("count", 1)
    if waiting.count <= 0:
        raise CommandError("count must be > 0")
    if options.has("match-context"):
        waiting.key, equals, waiting.value = (options.get("match-context") or "").partition("=")
        if not equals:
            raise CommandError("must specify a context test as key=value")
    waiting.timeout = options.duration("timeout", 0.0) or None
    return waiting.run()


class _Wait:
    """Waits for one event in a job's event log, or for the end of the log."""

    def __init__(self, options: Options, context: Context, name: str, event: str | None) -> None:
        self._context = context
        self._name = name
        self._jobid = parse_id(name)
        self._event = event
        self._path = _path(options)
        self._formatter = _formatter(options, context)
        self._seen = 0
        self.verbose = self.quiet = False
        self.flags = 0
        self.count = 1
        self.key = self.value = ""
        self.timeout: float | None = None

    def run(self) -> int:
        """Wait for the event, and return the exit code. Raises CommandError."""
        with self._context.open() as flux:
            rpc = watch_log(flux, self._jobid, self._path, self.flags)
            while True:
                try:
                    wait_for_response(flux, rpc, self.timeout)
                    answer = rpc.get()
                except TimeoutError:
                    raise CommandError(f"wait-event timeout on event '{self._event}'") from None
                except FluxError as error:
                    if error.errnum == errno.ENODATA:
                        if self._event is None:
                            return 0
                        raise CommandError(f"event '{self._event}' never received") from None
                    text = f"flux_job_event_watch_get: {reason(error)}"
                    raise _lookup_error(error, self._name, self._path, text) from None
                for event in events_of(answer):
                    if self._take(event):
                        rpc.cancel(CANCEL_TOPIC)
                        return 0

    def _take(self, event: Event) -> bool:
        self._formatter.start(event["timestamp"])
        self._seen += self._matches(event)
        found = self._matches(event) and self._seen == self.count
        if not self.quiet if found else self.verbose:
            sys.stdout.write(self._formatter.format(event))
            sys.stdout.flush()
        return found

    def _matches(self, event: Event) -> bool:
        if event["name"] != self._event:
            return False
        if not self.key:
            return True
        context = event.get("context", {})
        if self.key not in context:
            return False
        value = context[self.key]
        return self.value in (value, compact(value))


def _path(options: Options) -> str:
    path = options.text("path", MAIN)
    return _PATHS.get(path, path)


def _formatter(options: Options, context: Context) -> EventFormatter:
    form, times = options.text("format", "text"), options.text("time-format", "raw")
    if options.has("human"):
        form, times = "text", "human"
    if form.lower() not in ("text", "json"):
        raise CommandError(f"invalid format type '{form}'")
    if times.lower() not in ("raw", "iso", "offset", "human", "reltime"):
        raise CommandError(f"invalid time-format type '{times}'")
    times = "human" if times.lower() == "reltime" else times.lower()
    color = wants_color(options, context)
    return EventFormatter(unformatted=form.lower() == "json", timestamps=times, color=color)


def _lookup_error(error: FluxError, name: str, path: str, otherwise: str) -> CommandError:
    if error.errnum != errno.ENOENT:
        return CommandError(otherwise)
    return CommandError(f"job {name} not found" if path == MAIN else f"eventlog path {path} not found")


COMMANDS = (
    Command("flux-job status", status, nargs=(1, None), usage="id [id...]", options=STATUS_OPTIONS, permute=True),
    Command("flux-job wait", wait, nargs=(0, 1), usage="[--all] [id]", options=WAIT_OPTIONS, permute=True),
    Command("flux-job eventlog", eventlog, nargs=1, usage="[OPTIONS] id", options=EVENTLOG_OPTIONS, permute=True),
    Command(
        "flux-job wait-event",
        wait_event,
        nargs=2,
        usage="[OPTIONS] id event",
        options=WAIT_EVENT_OPTIONS,
        permute=True,
    ),
)

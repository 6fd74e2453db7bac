"""`flux run`, `flux submit` and `flux bulksubmit`: submit jobs."""

from __future__ import annotations

import errno
import json
import os
import sys
from itertools import product

from pytest_flux.client.jobs import signed_request, submit_again
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.commands.arguments import connect
from pytest_flux.embedded.commands.command import CommandError, explain, note_error, print_error, reason
from pytest_flux.embedded.commands.lost_broker import overlook_lost_broker
from pytest_flux.embedded.commands.stdio import buffer_stderr, fail_without_readers, outlive_readers
from pytest_flux.embedded.commands.submit.parser import SubmissionCommand
from pytest_flux.embedded.commands.submit.request import (
    BULK,
    COMMON,
    TASKS,
    Request,
    is_idset,
    make_jobspec,
)
from pytest_flux.embedded.commands.submit.watch import Destination, Progress, WatchSession
from pytest_flux.embedded.text_file import read_bytes, read_input, read_stdin_bytes
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import SUBMISSION_FLAGS, URGENCIES
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.options import Option, OptionExit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TextIO

    from pytest_flux.client import Flux, Rpc
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

# Responses are read after this number of requests, so that they do not accumulate while more jobs are submitted.
_TAKE_ANSWERS_AFTER = 64


def submission_flags(request: Request) -> int:
    """Return the submission flags for ``--flags``. Raises ValueError."""
    flags = 0
    for text in request.all("flags"):
        for name in text.split(","):
            if name not in SUBMISSION_FLAGS:
                raise ValueError(f"--flags: Unknown flag {name}")
            flags |= SUBMISSION_FLAGS[name]
    return flags


def urgency_of(request: Request) -> int:
    """Return the urgency for ``--urgency``. Raises ValueError."""
    text = request.text("urgency", "default")
    return URGENCIES[text] if text in URGENCIES else int(text)


def print_jobspec(jobspec: dict[str, Any]) -> None:
    """Print a jobspec, for ``--dry-run``."""
    print(json.dumps(jobspec, ensure_ascii=False))


def submit_one(flux: Flux, request: Request, jobspec: dict[str, Any], context: Context) -> int:
    """Submit one job, and return its id."""
    urgency, flags = urgency_of(request), submission_flags(request)
    context.has_submitted = True
    try:
        return int(_begin_submit(flux, jobspec, urgency, flags).get()["id"])
    except FluxError as error:
        return submit_again(error, flux.uri, jobspec, urgency, flags)


def _begin_submit(flux: Flux, jobspec: dict[str, Any], urgency: int, flags: int) -> Rpc:
    payload = signed_request(jobspec, urgency, flags)
    if pedantic.relied_on:
        # flux-core's command would have made another jobspec, or none. Only ``--flux-verify`` reads this member.
        payload["leniencies"] = sorted(pedantic.relied_on)
    return flux.rpc("job-ingest.submit", payload)


def copies_of(request: Request) -> list[int | None]:
    """Return the numbers in ``--cc`` or ``--bcc``, one for each copy; [None] for a single job. Raises ValueError."""
    if request.get("cc") and request.get("bcc"):
        raise ValueError("specify only one of --cc or --bcc")
    text = request.get("cc") or request.get("bcc")
    if not text:
        return [None]
    try:
        return list(decode_site_idset(text))
    except ValueError as error:
        raise ValueError(f"IDset(): Invalid argument: {text}{limit_note(error)}") from None


class SubmitSession:
    """Submits jobs without waiting for each response, prints their ids, and watches the jobs if asked to."""

    def __init__(self, request: Request, total: int, context: Context) -> None:
        self._context = context
        self._flux: Flux | None = None
        self._logs: dict[str, TextIO] = {}
        self._watch: WatchSession | None = None
        self._outstanding = 0
        self._unanswered = 0
        self._waits = bool(request.get("wait-event"))
        self._watches = request.has("watch")
        self._progress = request.has("progress")
        if self._progress and not sys.stdout.isatty():
            # Like Flux, begin the message with `flux`, not with the command's name.
            sys.stderr.write("flux: WARNING: stdout is not a tty. Ignoring --progress option\n")
            self._progress = False
        self._total = total
        self._request = request
        if not request.has("dry-run"):
            fail_without_readers()
            buffer_stderr()

    def submit(self, request: Request) -> None:
        """Submit a job and its copies. Raises CommandError, ValueError, OSError."""
        for copy in copies_of(request):
            filled = request if copy is None else request.filled(cc=copy)
            jobspec = make_jobspec(filled)
            stdin = filled.get("input")
            if stdin and is_idset(stdin):
                raise CommandError("per-task input not supported for submit")
            if copy is not None and not request.get("bcc"):
                jobspec["attributes"]["system"]["environment"]["FLUX_JOB_CC"] = str(copy)
            destination = self._destination(filled)
            if request.has("dry-run"):
                print_jobspec(jobspec)
                # A dry run ends after the first jobspec.
                raise OptionExit(0, "")
            self._send(filled, jobspec, destination, "" if copy is None else f"cc={copy}: ")

    def _send(self, request: Request, jobspec: dict[str, Any], destination: Destination, label: str) -> None:
        flags, urgency = submission_flags(request), urgency_of(request)
        flux = self._connect()
        rpc = _begin_submit(flux, jobspec, urgency, flags)
        rpc.then(lambda rpc: self._submitted(rpc, request, destination, label))
        self._outstanding += 1
        self._unanswered += 1
        if self._unanswered >= _TAKE_ANSWERS_AFTER:
            self._unanswered = 0
            flux.dispatch(0)

    def _connect(self) -> Flux:
        if self._flux is None:
            self._flux = connect()
            progress = Progress(
                self._total,
                shown=self._progress,
                jobs_per_second=self._request.has("jps"),
                submission_only=not (self._watches or self._waits),
            )
            self._watch = WatchSession(
                self._flux,
                progress,
                watch=self._watches,
                label=self._request.has("label-io"),
                log_status=self._request.has("verbose"),
                log_events=self._request.count("verbose") > 1,
            )
        return self._flux

    def _destination(self, request: Request) -> Destination:
        out: TextIO | None = None
        error: TextIO | None = None
        if request.get("log"):
            out = error = self._open_log(request.get("log") or "")
        if request.get("log-stderr"):
            error = self._open_log(request.get("log-stderr") or "")
        return Destination(out, error)

    def _open_log(self, path: str) -> TextIO:
        if path not in self._logs:
            self._logs[path] = open(path, "w", buffering=1, errors="surrogateescape")  # noqa: SIM115
        return self._logs[path]

    def _submitted(self, rpc: Rpc, request: Request, destination: Destination, label: str) -> None:
        self._outstanding -= 1
        assert self._watch is not None
        try:
            jobid = int(rpc.get()["id"])
        except FluxError as error:
            destination.error(f"{label}[Errno {error.errnum}] {error.text or os.strerror(error.errnum)}\n")
            if error.errnum == errno.ENOSYS:
                # The service that records rejections is not loaded.
                note_error(reason(error))
            self._watch.exit_code = max(self._watch.exit_code, 1)
            self._watch.progress.failed_to_submit()
            return
        if not request.has("quiet"):
            destination.output(f"{f58(jobid)}\n")
        if self._watches or self._waits:
            self._watch.add(jobid, destination, request.get("wait-event") or None)
        else:
            self._watch.progress.submitted()

    def finish(self) -> int:
        """Wait for all responses and, if the options say so, for all jobs. Return the exit code."""
        if self._flux is None or self._watch is None:
            return 0
        self._context.has_submitted = True
        with self._flux:
            try:
                while self._outstanding:
                    self._flux.dispatch(None)
            except ConnectionError as error:
                overlook_lost_broker(self._context, error, self._watch.exit_code)
            else:
                self._watch.run(self._context)
        return self._watch.exit_code

    def __enter__(self) -> SubmitSession:
        return self

    def __exit__(self, *exception: object) -> None:
        for log in self._logs.values():
            log.close()


SUBMIT_OPTIONS = (*COMMON, *TASKS, *BULK)


def submit(options: Options, context: Context) -> int:
    """Submit a job, or several copies. With --wait or --watch, return the highest exit code of the jobs."""
    request = Request.of(options, SUBMIT_OPTIONS)
    total = len(copies_of(request))
    if not total:
        raise ValueError(
            f"the idset {request.get('cc') or request.get('bcc')} is empty, so there is no job to submit"
        )
    with SubmitSession(request, total, context) as session:
        session.submit(request)
        return session.finish()


BULKSUBMIT_OPTIONS = (
    *COMMON,
    *TASKS,
    *BULK,
    Option("shuffle", usage="Submit in random order"),
    Option("sep", argument="STRING", usage="Input separator (default: newline); 'none' splits on whitespace"),
    Option("define", argument="NAME=CODE", usage="Define {0.NAME} as a Python expression of the input x"),
)
_MARK = ":::"


def bulksubmit(options: Options, context: Context) -> int:
    """Submit a job for each combination of inputs."""
    request = Request.of(options, BULKSUBMIT_OPTIONS)
    methods = dict(_method(text) for text in request.all("define"))
    template, lists, links = split_inputs(request.command, _separator(request))
    request.command = template or ["{}"]
    requests = [
        request.filled(inputs, methods, seq=number, seq1=number + 1, cc="{cc}")
        for number, inputs in enumerate(combine(lists, links))
    ]
    if request.has("shuffle"):
        import random

        random.shuffle(requests)
    total = sum(len(copies_of(each)) for each in requests)
    if not total:
        raise ValueError("no jobs provided for bulk submission")
    dry = request.has("dry-run")
    if dry and request.has("progress"):
        print(f"bulksubmit: submitting a total of {total} jobs")
    with SubmitSession(request, total, context) as session:
        for each in requests:
            if dry or request.has("verbose"):
                print(f"bulksubmit: submit {each}")
            if not dry:
                session.submit(each)
        return session.finish()


def _separator(request: Request) -> str | None:
    """Return the separator of inputs; None stands for white space."""
    text = request.get("sep")
    if text is None:
        return "\n"
    separator = text.encode().decode("unicode_escape")
    return None if separator.lower() == "none" else separator


def _method(text: str) -> tuple[str, str]:
    name, equals, code = text.partition("=")
    if not equals:
        raise ValueError(f"--define: '{text}' is not NAME=CODE")
    if "=" in code:
        raise ValueError(f"--define: the code in '{text}' must not contain =")
    try:
        compile(code, name, "eval")
    except SyntaxError as error:
        raise ValueError(f"--define: {name}: {error}") from None
    return name, code


def split_inputs(
    words: list[str], separator: str | None
) -> tuple[list[str], list[list[str]], list[tuple[int, list[str]]]]:
    """Split a command line into the command, its lists of inputs, and the lists that are linked to previous ones.

    ``:::`` begins a list, ``::::`` is followed by a file with inputs, and a ``+`` at the end links the list to the
    previous ones. Linked lists are returned with their positions. If there is no list, the inputs come from stdin.
    """
    starts = [index for index, word in enumerate(words) if word.startswith(_MARK)]
    command = words[: starts[0]] if starts else words
    lists: list[list[str]] = []
    links: list[tuple[int, list[str]]] = []
    for place, start in enumerate(starts):
        end = starts[place + 1] if place + 1 < len(starts) else len(words)
        mark, inputs = words[start], words[start + 1 : end]
        if mark == _MARK + ":+":
            explain(f"`flux bulksubmit` takes the words after {mark} as inputs, not as a file; use :::+ $(cat FILE)")
        elif mark.startswith(_MARK + ":"):
            if not inputs:
                raise ValueError(f"{mark}: missing file name")
            if len(inputs) > 1:
                raise ValueError("Multiple args not allowed after ::::")
            inputs = _read_inputs(inputs[0], separator)
        if mark.endswith("+"):
            if not inputs:
                raise ValueError(f"{mark}: there are no inputs")
            links.append((place, inputs))
        elif inputs:
            lists.append(inputs)
    if not lists:
        lists.append(_read_inputs("-", separator))
    return command, lists, links


def _read_inputs(path: str, separator: str | None) -> list[str]:
    if separator is None or "\0" not in separator:
        text = read_input(path)
    elif path == "-":
        # The output of `find -print0` is not text: it has NULs, and names in any encoding.
        text = os.fsdecode(read_stdin_bytes())
    else:
        text = os.fsdecode(read_bytes(path))
    inputs = [item for item in text.split(separator) if item]
    if any(item.endswith("\r") for item in inputs):
        explain("`flux bulksubmit` keeps the carriage returns of its standard input; pass --sep='\\r\\n'")
    return inputs


def combine(lists: list[list[str]], links: list[tuple[int, list[str]]]) -> list[list[str]]:
    """Return all combinations of the inputs. Inputs of linked lists are repeated as needed."""
    combinations = [list(each) for each in product(*lists)]
    for place, inputs in links:
        for number, combination in enumerate(combinations):
            combination.insert(place, inputs[number % len(inputs)])
    return combinations


RUN_OPTIONS = (
    *COMMON,
    *TASKS,
    Option("wait-event", argument="NAME", usage="Detach at this job event"),
)


def run(options: Options, context: Context) -> int:
    """Submit a job, attach to it, and return its exit code."""
    request = Request.of(options, RUN_OPTIONS)
    jobspec = make_jobspec(request)
    if request.has("dry-run"):
        print_jobspec(jobspec)
        return 0
    submission_flags(request), urgency_of(request)
    with connect() as flux:
        return attach(
            flux, submit_one(flux, request, jobspec, context), request, unbuffered=request.has("unbuffered")
        )


def attach(flux: Flux, jobid: int, request: Request, *, unbuffered: bool = False) -> int:
    """Attach to a new job as `flux job attach` does, and return the exit code."""
    from pytest_flux.embedded.commands.jobs.attach import AttachOptions, AttachSession

    outlive_readers()
    if request.has("verbose"):
        sys.stderr.write(f"jobid: {f58(jobid)}\n")
        sys.stderr.flush()
    how = AttachOptions(f58(jobid))
    how.is_new = True
    how.unbuffered = unbuffered
    how.label = request.has("label-io")
    how.show_events, how.show_exec = request.count("verbose") > 1, request.count("verbose") > 2
    how.wait_event = request.get("wait-event") or how.wait_event
    stdin = request.get("input")
    if stdin and is_idset(stdin):
        how.stdin_ranks = stdin
    try:
        return AttachSession(flux, jobid, how).run()
    except CommandError as error:
        # Begin the error with `flux-job`: in Flux, `flux run` executes `flux job attach` at this point.
        print_error(f"flux-job: {error}\n")
        return error.status


COMMANDS = (
    SubmissionCommand(
        "flux submit",
        submit,
        usage="[OPTIONS...] COMMAND [ARGS...]",
        summary="Submit a job",
        options=SUBMIT_OPTIONS,
    ),
    SubmissionCommand(
        "flux bulksubmit",
        bulksubmit,
        usage="[OPTIONS...] COMMAND [ARGS...]",
        summary="Submit a job for each input",
        options=BULKSUBMIT_OPTIONS,
    ),
    SubmissionCommand(
        "flux run",
        run,
        usage="[OPTIONS...] COMMAND [ARGS...]",
        summary="Run a job and show its output",
        options=RUN_OPTIONS,
    ),
)

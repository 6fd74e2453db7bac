"""`flux batch` and `flux alloc`: start an instance as a job."""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
import time
from collections import namedtuple
from collections.abc import Callable, Sequence

from pytest_flux.client import Flux
from pytest_flux.client import jobspec as make
from pytest_flux.embedded.commands.argument_values import integer, json_or_text, set_dotted
from pytest_flux.embedded.commands.arguments import connect
from pytest_flux.embedded.commands.command import CommandError, explain
from pytest_flux.embedded.commands.lost_broker import overlook_lost_broker
from pytest_flux.embedded.commands.submit.parser import SubmissionCommand
from pytest_flux.embedded.commands.submit.request import (
    COMMON,
    NEST,
    Request,
    apply_options,
    nodes_of,
    without_separator,
)
from pytest_flux.embedded.commands.submit.submit import attach, print_jobspec, submit_one
from pytest_flux.embedded.text_file import read_stdin, read_text
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.json_value import merge_tables
from pytest_flux.protocol.options import Option, OptionExit
from pytest_flux.protocol.text import split_words, with_newlines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.jobspec import Jobspec
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

_DUMP = "flux-{{jobid}}-dump.tgz"

_EXIT_TIMEOUT = 5.0
"""Seconds that ``--bg`` waits for the exit status of an instance that does not answer."""

_NUMBERS = ("nslots", "cores-per-slot", "gpus-per-slot", "nodes", "add-brokers")


def _request(options: Options, context: Context, table: Sequence[Option]) -> Request:
    """Make a request from the options. Raises OptionExit if a numeric option is not a number."""
    for name in _NUMBERS:
        integer(options, context, name, 0)
    return Request.of(options, table)


def _check_arguments(options: Options, context: Context) -> None:
    _config(_request(options, context, NEST))


def make_nested(request: Request, build: Callable[..., Jobspec], **how: Any) -> Jobspec:  # noqa: ANN401
    """Make a jobspec from the common options of batch and alloc. Raises ValueError."""
    slots, nodes, exclusive = request.number("nslots"), nodes_of(request), request.has("exclusive")
    if not slots:
        if not nodes:
            raise ValueError("Number of slots to allocate must be specified")
        slots, exclusive = nodes, True
    config = _config(request)
    brokers = request.number("add-brokers") or 0
    if brokers > 0:
        _add_brokers(request, config := config or {}, brokers, nodes)
    texts = list(request.all("broker-opts"))
    if request.has("dump") and request.get("dump") != "":
        texts.append(f"-Scontent.dump={request.get('dump') or _DUMP}")
    options = [word for text in texts for word in text.split(",")]
    # Unlike `flux submit`, flux-core's `flux batch` and `flux alloc` do not take 0 for the default.
    cores = request.number("cores-per-slot")
    jobspec = build(
        slots=slots,
        cores_per_slot=1 if cores is None else cores,
        gpus_per_task=request.number("gpus-per-slot") or 0,
        nodes=nodes,
        exclusive=exclusive,
        broker_options=[*options, *how.pop("broker_options", ())],
        config=config,
        cwd=request.directory(),
        unbuffered=request.has("unbuffered"),
        queue=request.get("queue"),
        bank=request.get("bank"),
        environment={},
        **how,
    )
    if brokers > 0:
        assert nodes is not None
        jobspec["tasks"][0]["count"] = {"total": nodes + brokers}
        del jobspec["attributes"]["system"]["shell"]["options"]["per-resource"]
    apply_options(jobspec, request)
    return jobspec


def _add_brokers(request: Request, config: dict[str, Any], brokers: int, nodes: int | None) -> None:
    """Add brokers without jobs on the first node, for tests of large instances."""
    if not nodes:
        raise ValueError("--add-brokers may only be specified with -N, --nnodes")
    request.values["taskmap"] = [f"manual:[[0,1,{1 + brokers},1],[1,{nodes - 1},1,1]]"]
    resource = config.setdefault("resource", {})
    if not isinstance(resource, dict):
        raise ValueError(f"--add-brokers: --conf has set resource to {resource!r}, which is not a table")  # noqa: TRY004
    # A single rank is a number in ``--conf=resource.exclude=0``.
    excluded = decode_site_idset(str(resource.get("exclude", "")))
    resource["exclude"] = encode_idset({*excluded, *range(1, brokers + 1)})


def _config(request: Request) -> dict[str, Any] | None:
    """Merge the arguments of ``--conf``, in order. Raises ValueError."""
    config: dict[str, Any] = {}
    for text in request.all("conf"):
        if "\n" in text:
            merge_tables(config, _parse_text(text))
        elif "=" in text:
            path, _, value = text.partition("=")
            set_dotted(config, path, json_or_text(value), f"failed to set {path} to {value}")
        elif text.endswith((".toml", ".json")):
            merge_tables(config, _parse_file(text))
        else:
            merge_tables(config, _parse_file(_find(text)))
    return config if request.has("conf") else None


def _parse_text(text: str) -> dict[str, Any]:
    from pytest_flux.embedded.commands.format import load_toml

    for parse in (json.loads, load_toml):
        try:
            config = parse(text)
        except ValueError:
            continue
        if isinstance(config, dict):
            return config
    raise ValueError("--conf: failed to parse multiline as TOML or JSON")


def _parse_file(path: str) -> dict[str, Any]:
    from pytest_flux.embedded.commands.format import load_file

    try:
        return load_file(path)
    except OSError as error:
        raise ValueError(f"--conf: {error}") from None
    except ValueError as error:
        raise ValueError(f"--conf: parse error: {error}") from None


def _find(name: str) -> str:
    from pytest_flux.embedded.commands.format import config_places

    for place in config_places():
        for suffix in (".toml", ".json"):
            path = os.path.join(place, "flux", "config", name + suffix)
            if os.path.exists(path):
                return path
    raise ValueError(f"--conf: named config '{name}' not found")


BATCH_OPTIONS = (*COMMON, *NEST, Option("wrap", usage="Wrap the arguments or stdin in a script"))
_SHELL = "#!/bin/sh\n"


def batch(options: Options, context: Context) -> int:
    """Submit a script. Options on the command line override those in the script."""
    request = _request(options, context, BATCH_OPTIONS)
    words = without_separator(request.command)
    if options.has_separator and not words and not request.has("wrap"):
        raise CommandError("no script follows `--`; to read the script from standard input, omit `--`")
    if request.command and request.has("wrap"):
        script = " ".join(words) + "\n"
    else:
        name = words[0] if words else "stdin"
        script = read_text(name) if words else with_newlines(read_stdin())
        request = _with_directives(script, name, request, context)
        if options.has_separator:
            explain(f"`flux batch` has -- before {name}, so the script gets its own name as $1; remove the --")
            # flux-core parses its command line again after the directives, and then keeps the separator.
            words = request.command
    if request.has("wrap"):
        script = _SHELL + script
    job_name = request.text("job-name", words[0] if words else "batch")
    jobspec = make_nested(
        request,
        lambda **how: make.batch(script, job_name, words[1:], **how),
        stdin=request.get("input"),
        stdout=request.text("output", "flux-{{id}}.out"),
        stderr=request.get("error"),
        label=request.has("label-io"),
    )
    if request.has("dry-run"):
        print_jobspec(jobspec)
        return 0
    with connect() as flux:
        jobid = submit_one(flux, request, jobspec, context)
    if not request.has("quiet"):
        print(f58(jobid))
    return 0


def _with_directives(script: str, name: str, request: Request, context: Context) -> Request:
    try:
        directives = parse_directives(script)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None
    requests = []
    for directive in directives:
        try:
            options = context.command.parse(directive.words)
            if surplus := " ".join(without_separator(options.arguments)):
                where = f"{name}: line {directive.line}"
                raise ValueError(f"{where}: {surplus!r} is unexpected: quote arguments that contain spaces")
            requests.append(_request(options, context, BATCH_OPTIONS))
        except OptionExit as end:
            failure = f"{context.command.prefix}: argument parsing failed at {name} line {directive.line}"
            raise OptionExit(2, f"{end.text}{failure}\n") from None
    values: dict[str, list[str]] = {}
    flags = dict.fromkeys(request.flags, 0)
    for each in (*requests, request):
        for option, count in each.flags.items():
            flags[option] += count
        for option, texts in each.values.items():
            values[option] = values.get(option, []) + texts
    return Request(values, flags, request.command)


ALLOC_OPTIONS = (
    *COMMON,
    *NEST,
    Option("verbose", "v", usage="Increase verbosity on stderr; may be repeated"),
    Option("bg", usage="Print the job id and return once the instance is ready"),
)


def alloc(options: Options, context: Context) -> int:
    """Start an instance. Then attach to it, or with --bg, wait until it is ready."""
    request = _request(options, context, ALLOC_OPTIONS)
    background = request.has("bg")
    extra = ("-Sbroker.rc2_none=1",) if background and not request.command else ()
    jobspec = make_nested(
        request,
        lambda **how: make.nested(request.command, **how),
        name=request.get("job-name"),
        broker_options=extra,
    )
    if background:
        make.set_option(jobspec, "pty.capture", 1)
    elif sys.stdin.isatty():
        make.set_option(jobspec, "pty.interactive", 1)
    if request.has("dry-run"):
        print_jobspec(jobspec)
        return 0
    with connect() as flux:
        jobid = submit_one(flux, request, jobspec, context)
        if background:
            return _wait_until_ready(flux, jobid, request, context)
        return attach(flux, jobid, request)


def _wait_until_ready(flux: Flux, jobid: int, request: Request, context: Context) -> int:
    name, verbose, zero = f58(jobid), request.has("verbose"), 0.0
    if verbose:
        _log(name, 0.0, "waiting for resources")
    try:
        for event in flux.jobs.watch(jobid):
            zero = zero or event["timestamp"]
            if verbose and event["name"] == "alloc":
                _log(name, event["timestamp"] - zero, "resources allocated")
            if event["name"] == "memo" and "uri" in event["context"]:
                if verbose:
                    _log(name, event["timestamp"] - zero, "waiting for instance")
                try:
                    _wait_for_instance(event["context"]["uri"], name)
                except CommandError:
                    # Without flux-core's slow rc1, an instance can finish a short command before we connect.
                    if not _finishes_successfully(flux, jobid):
                        raise
                if verbose:
                    _log(name, time.time() - zero, "ready")
                print(name)
                return 0
    except KeyboardInterrupt:
        sys.stderr.write(f"\r{name}: Interrupt: canceling job\n")
        flux.jobs.cancel(jobid)
        return 1
    except ConnectionError as error:
        if error.filename != flux.uri:
            raise
        overlook_lost_broker(context, error)
        print(name)
        return 0
    # The job ended before the instance was ready. Print the job's output to stderr, because it explains the error.
    sys.stdout.flush()
    os.dup2(2, 1)
    attach(flux, jobid, request)
    raise CommandError(f"{name}: unexpectedly exited")


def _finishes_successfully(flux: Flux, jobid: int) -> bool:
    try:
        return not flux.jobs.wait_event(jobid, "finish", timeout=_EXIT_TIMEOUT)["context"]["status"]
    except LookupError, TimeoutError:
        return False


def _wait_for_instance(uri: str, name: str) -> None:
    from pytest_flux.client.uri import local_uri

    if os.environ.get("FLUX_URI_RESOLVE_LOCAL"):
        uri = local_uri(uri)
    try:
        instance = Flux(uri)
    except (OSError, ValueError) as error:
        raise CommandError(f"Unable to connect to {name}: {error}") from None
    with instance:
        try:
            instance.rpc("state-machine.wait").get()
        except OSError:
            raise CommandError(f"{name}: instance startup failed") from None


def _log(name: str, seconds: float, text: str) -> None:
    sys.stderr.write(f"{name}: {seconds:6.3f}s: {text}\n")
    sys.stderr.flush()


COMMANDS = (
    SubmissionCommand(
        "flux batch",
        batch,
        usage="[OPTIONS...] [SCRIPT] [ARGS...]",
        summary="Submit a script to run in a new instance",
        options=BATCH_OPTIONS,
        check=_check_arguments,
    ),
    SubmissionCommand(
        "flux alloc",
        alloc,
        usage="[OPTIONS...] COMMAND [ARGS...]",
        summary="Start an instance as a job",
        options=ALLOC_OPTIONS,
        check=_check_arguments,
    ),
)


# Batch scripts can contain options: the directives of RFC 36, lines such as ``# flux: -N4 --queue=debug``.

_TAGS = ("flux:", "FLUX:")
_MISSPELT = r"\s*[^\w\s]+\s*((?i:flux):\s*|FLUX\s+)--?\w"
"""Comments that look like directives, but flux-core ignores them: ``#Flux: -n1``, ``#FLUX -n1``."""
_TRIPLE = ('"""', "'''")

_ONE_SENTINEL = """\
All directives in a file must use the same sentinel.

If you're trying to disable this directive, place a comment
character AFTER the sentinel, not in the prefix:

  {} # {}

The '#' character comments out the rest of the line, making
this directive a no-op while maintaining the same sentinel."""


class Directive(namedtuple("Directive", "line words")):
    """One directive: the number of its line, and its words."""

    __slots__ = ()
    line: int
    words: list[str]


def parse_directives(text: str) -> list[Directive]:
    """Return the directives in a script. Raises ValueError with the line's number."""
    parser = _Parser()
    for number, line in enumerate(text.split("\n"), start=1):
        parser.take(number, line)
    return [directive for directive in parser.directives if directive.words]


class _Parser:
    """Parses a script. All directives begin in the same way and form one block; triple quotes can span lines."""

    def __init__(self) -> None:
        self.directives: list[Directive] = []
        self._sentinel: str | None = None
        self._prefix = ""
        self._over_since = 0
        self._quote = ""
        self._quote_line = 0
        self._quoted: list[str] = []
        self._indent = ""

    def take(self, number: int, line: str) -> None:
        prefix = _prefix_of_flux(line)
        if prefix is None or not line.startswith(_TAGS, len(prefix)):
            if prefix and not prefix.isspace():
                _reject_misspelt(number, line)
            self._other_line(number, line)
            return
        name, colon, value = line.removeprefix(prefix).partition(":")
        tag = name + colon
        if self._over_since:
            raise ValueError(
                f"line {number}: orphan '{tag}' detected: directives disabled after line {self._over_since}"
            )
        value = _escape_quotes(number, value)
        if self._sentinel is None:
            self._sentinel, self._prefix = prefix + tag, prefix
        elif prefix + tag != self._sentinel:
            changed = f"line {number}: sentinel changed from '{self._sentinel}' to '{prefix + tag}'"
            raise ValueError(f"{changed}\n\n{_ONE_SENTINEL.format(self._sentinel, value.lstrip())}")
        if self._quote:
            self._continue_quote(value)
            return
        if value.endswith(_TRIPLE):
            self._begin_quote(number, value)
        elif value.strip():
            self._add(number, value)

    def _other_line(self, number: int, line: str) -> None:
        if self._quote:
            where = f"line {self._quote_line}: `{self._quoted[0]}{self._quote}'"
            raise ValueError(f"line {number}: unterminated multi-line quote at {where}")
        if self._sentinel is not None and line.strip() and not line.startswith(self._prefix.rstrip()):
            self._over_since = self._over_since or number - 1

    def _begin_quote(self, number: int, value: str) -> None:
        self._quote, self._quote_line = value[-3:], number
        self._indent = value[: len(value) - len(value.lstrip())]
        # Remove the indentation, but keep the space before the quotes, because it separates words.
        self._quoted = [value[:-3].lstrip()]

    def _continue_quote(self, value: str) -> None:
        closes = value.endswith(self._quote)
        self._quoted.append((value[:-3] if closes else value).removeprefix(self._indent))
        if closes:
            head, *lines = self._quoted
            self._quote = ""
            self._add(self._quote_line, head + shlex.quote("\n".join(lines)))

    def _add(self, number: int, value: str) -> None:
        try:
            words = split_words(value)
        except ValueError as error:
            raise ValueError(f"line {number}: {value.strip()}: {error}") from None
        if words and not words[0].startswith("-"):
            raise ValueError(f"line {number}: Unknown directive: {value}")
        self.directives.append(Directive(number, words))


def _prefix_of_flux(line: str) -> str | None:
    """The text before the first word of a line, if that word starts with "flux" in any case."""
    match = re.match(r"(\W*)flux", line, re.IGNORECASE)
    return match[1] if match else None


def _reject_misspelt(number: int, line: str) -> None:
    if re.match(_MISSPELT, line):
        raise ValueError(f"line {number}: not a directive, which begins with 'flux:' or 'FLUX:': {line.strip()}")


def _escape_quotes(number: int, value: str) -> str:
    """Replace triple-quoted texts by the same texts in shell quotes. Raises ValueError if a quote is not closed."""
    if value.count('"') + value.count("'") < 3:
        return value
    if any((count := value.count(quote)) and count % 2 == 0 for quote in _TRIPLE):
        return re.sub(r"([\"']{3})(.*)\1", lambda match: shlex.quote(match[2]), value)
    if re.search(r"[\"']{3}.", value):
        raise ValueError(f"line {number}: unclosed triple quote: {value.strip()}")
    return value

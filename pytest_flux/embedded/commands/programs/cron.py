"""`flux cron`: run commands at intervals, at dates and after events."""

from __future__ import annotations

import errno
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client.handle import own_time, present_time
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explain, reason
from pytest_flux.embedded.text_file import read_stdin
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Run
    from pytest_flux.protocol.options import Options


Entry = dict[str, Any]

_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_SETTINGS = ("timeout", "rank", "repeat", "task-history-count", "stop-on-failure")
_LINE = "{:>6} {:<15} {:<8} {:>9} {:>18}  {:<18}"


def parse_time(text: str) -> float:
    """Parse a number of seconds, or a number with another unit. Raises CommandError."""
    unit = text[-1:].lower()
    number = text[:-1] if unit in _UNITS else text
    if not number.replace(".", "", 1).isdecimal():
        raise CommandError(f"Invalid duration '{text}'")
    return float(number) * _UNITS.get(unit, 1)


def _time(options: Options, name: str) -> float | None:
    text = options.get(name)
    return None if text is None else parse_time(text)


def _number(text: str | None) -> float | None:
    """Return the number in a text; None if the text is not a number."""
    try:
        value = float(text or "")
    except ValueError:
        return None
    return int(value) if value.is_integer() else value


def _count(options: Options, name: str) -> float | None:
    text = options.get(name)
    value = _number(text)
    if value is None and text is not None:
        raise CommandError(f"--{name}={text}: expected a number")
    return value


def _settings(text: str) -> dict[str, float]:
    """Return the members that ``--options`` adds to the request. Raises CommandError."""
    settings = {}
    for setting in filter(None, text.split(",")):
        key, _, number = setting.partition("=")
        value = _number(number)
        if key not in _SETTINGS or value is None:
            raise CommandError(
                f"--options={setting}: expected NAME=NUMBER, where NAME is one of {', '.join(_SETTINGS)}"
            )
        settings[key] = value
    return settings


def _call(context: Context, topic: str, request: dict[str, Any]) -> dict[str, Any]:
    with context.open() as flux:
        try:
            return flux.rpc(topic, request, nodeid=0).get()
        except FluxError as error:
            # flux-core's command does not show the text of this error.
            raise CommandError(os.strerror(errno.EPERM) if error.errnum == errno.EPERM else reason(error)) from None


def _create(options: Options, context: Context, kind: str, arguments: dict[str, Any], words: list[str]) -> Entry:
    """Create an entry, and return its description."""
    command = " ".join(words)
    if not command.strip():
        raise CommandError("COMMAND is empty")
    named = {name: options.get(name) for name in ("name", "working-dir") if name in options.names}
    request: dict[str, Any] = {
        "type": kind,
        "args": {name: value for name, value in arguments.items() if value is not None},
        "command": command,
        "name": named.get("name") or command.split()[0],
        "cwd": named.get("working-dir"),
        "repeat": 1 if arguments.get("year") is not None else None,
    }
    if "count" in options.names:
        request["repeat"] = _count(options, "count")
    if options.has("preserve-env"):
        request["environ"] = dict(os.environ)
    request |= _settings(options.get("options") or "")
    return _call(context, "cron.create", {name: value for name, value in request.items() if value is not None})


def _tell(context: Context, text: str) -> None:
    print(f"{context.command.name}: {text}")


def interval(options: Options, context: Context) -> int:
    """Run a command at intervals."""
    if len(options.arguments) < 2:
        raise CommandError("INTERVAL and COMMAND required")
    first, *words = options.arguments
    arguments = {"interval": parse_time(first), "after": _time(options, "after")}
    _tell(context, f"cron-{_create(options, context, 'interval', arguments, words)['id']} created")
    return 0


def event(options: Options, context: Context) -> int:
    """Run a command after events."""
    if len(options.arguments) < 2:
        raise CommandError("TOPIC and COMMAND args are required")
    topic, *words = options.arguments
    arguments = {
        "topic": topic,
        "nth": _count(options, "nth"),
        "after": _count(options, "after"),
        "min_interval": _time(options, "min-interval"),
    }
    _tell(context, f"cron-{_create(options, context, 'event', arguments, words)['id']} created")
    return 0


def at(options: Options, context: Context) -> int:
    """Run a command once, at a date."""
    if len(options.arguments) < 2:
        raise CommandError("TIME and COMMAND args are required")
    text, *words = options.arguments
    when = time.localtime(_parse_date(text, context))
    arguments = {
        "second": when.tm_sec,
        "minute": when.tm_min,
        "hour": when.tm_hour,
        "mday": when.tm_mday,
        "month": when.tm_mon - 1,
        "year": when.tm_year - 1900,
    }
    _tell_date(context, _create(options, context, "datetime", arguments, words))
    return 0


def _parse_date(text: str, context: Context) -> float:
    """Parse a date with date(1), like flux-core, and return the time. Raises CommandError."""
    done = subprocess.run(["date", "+%s", f"--date={text}"], stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise CommandError("Failed to parse datetime arg")
    with context.open() as flux:
        present = own_time(flux)
    return int(done.stdout) if present is None else _date_from(text, present)


def _date_from(text: str, present: float) -> float:
    """Parse a date for an instance that has its own clock; ``present`` is the instance's time.

    Use touch(1), because it counts "tomorrow" from the time of a file, which can be set to ``present``. date(1)
    understands the same texts, but counts from the system's time.
    """
    # Prefer the system's program: a test may have put a stand-in on PATH.
    environ = {**os.environ, "PATH": os.pathsep.join([os.defpath, *os.get_exec_path()])}
    with tempfile.NamedTemporaryFile() as file:
        os.utime(file.name, (present, present))
        subprocess.run(["touch", "-r", file.name, f"--date={text}", file.name], env=environ, check=True)
        return os.stat(file.name).st_mtime


def _tell_date(context: Context, entry: Entry) -> None:
    """Print when an entry runs. Raises CommandError if it never does, because its dates are past or do not exist."""
    due = entry["typedata"]["next_wakeup"]
    try:
        date = time.ctime(due)
    except OverflowError:  # If an entry never runs, the broker returns a time too large for a date, as in flux-core.
        raise CommandError(f"cron-{entry['id']} is stopped: its time is past, or will never come") from None
    _tell(context, f"cron-{entry['id']} created: scheduled in {due - present_time():.3f}s at {date}")


def tab(options: Options, context: Context) -> int:
    """Create an entry for each line of a crontab."""
    if options.arguments and options.arguments[0] != "-":
        name = options.arguments[0]
        explain(f"`flux cron tab` ignores its argument {name}, and reads stdin; write `flux cron tab <{name}`")
    for line in parse_crontab(read_stdin()):
        try:
            entry = _create(options, context, "datetime", {"second": 0, **line.fields}, [line.command])
        except CommandError as error:
            raise CommandError(f"{' '.join(line.fields.values())}: {error}") from None
        _tell_date(context, entry)
    return 0


_FIELDS = ("minute", "hour", "mday", "month", "weekday")


class Line(NamedTuple):
    """A line of a crontab."""

    fields: dict[str, str]
    command: str


def parse_crontab(text: str) -> Iterator[Line]:
    """Yield the lines of a crontab. Raises CommandError for one that cannot be read, after the earlier ones."""
    for line in _split_lines(text):
        if not line.strip() or line.lstrip().startswith("#"):
            explain("`flux cron tab` rejects empty lines and lines that are comments; remove them")
            raise CommandError(f"Failed to process crontab line: {line}")
        # flux-core treats everything after the last # as a comment, even within quotes.
        before, mark, _ = line.rpartition("#")
        words = (before if mark else line).split(None, len(_FIELDS))
        if len(words) <= len(_FIELDS):
            raise CommandError(f"Failed to process crontab line: {line}")
        command = words.pop().rstrip(" \t")
        if mark and (before[-1:].strip() or not _is_whole(command)):
            raise CommandError(
                "flux-core treats the last # as the start of a comment: move the command into a script"
            )
        yield Line(dict(zip(_FIELDS, words, strict=True)), command)


def _split_lines(text: str) -> list[str]:
    """Unlike ``splitlines()``, keep carriage returns, which flux-core takes as part of the command."""
    return text.removesuffix("\n").split("\n") if text else []


def _is_whole(command: str) -> bool:
    try:
        shlex.split(command)
    except ValueError:
        return False
    return True


# -- entries


def list_entries(options: Options, context: Context) -> int:
    """Print the entries."""
    print(_LINE.format("ID", "CMD/NAME", "STATE", "#RUNS", "LASTRUN", "STATUS"))
    for entry in _call(context, "cron.list", {})["entries"]:
        count = str(entry["stats"]["count"]) + (f"/{entry['repeat']}" if entry["repeat"] > 0 else "")
        state = "Stopped" if entry["stopped"] else "Active"
        print(_LINE.format(entry["id"], entry["name"], state, count, *_last_run(entry)))
    return 0


def _last_run(entry: Entry) -> tuple[str, str]:
    """Return when an entry last ran, and the result."""
    if not entry["tasks"]:
        return "None", "None"
    started = next((task["start-time"] for task in entry["tasks"][:2] if "start-time" in task), None)
    task = entry["tasks"][0]
    status = {"Exited": "Success"}.get(task["state"], task["state"])
    if status == "Failed":
        status = "Exec-Error" if task["code"] == 127 else f"Failed:rc={task['code']}"
    return "None" if started is None else _ago(started), status


def _ago(when: float) -> str:
    """Return how long ago a time was, in flux-core's words."""
    seconds = present_time() - when
    minutes, hours, days = seconds / 60, seconds / 3600, seconds / 86400
    for limit, text in (
        (0.0, "in the future"),
        (2.0, "a second ago"),
        (90.0, f"{int(seconds + 0.5)} seconds ago"),
        (120.0, "a minute ago"),
        (5400.0, f"{int(minutes + 0.5)} minutes ago"),
        (36 * 3600.0, f"{hours:.1f} hours ago"),
        (14 * 86400.0, f"{days:.1f} days ago"),
        (70 * 86400.0, f"{int(days + 3) // 7} weeks ago"),
        (365 * 86400.0, f"{int(days + 15) // 30} months ago"),
    ):
        if seconds < limit:
            return text
    return f"{days / 365:.1f} years ago"


def _for(seconds: float) -> str:
    for unit in "dhm":
        if seconds > _UNITS[unit]:
            return f"{seconds / _UNITS[unit]:.3f}{unit}"
    return f"{seconds:.3f}s" if seconds > 1 else f"{seconds * 1000:.2f}ms"


def _ids(options: Options, context: Context) -> list[tuple[str, float | None]]:
    if not options.arguments:
        raise context.command.usage_error()
    return [(word, _number(word)) for word in options.arguments]


def delete(options: Options, context: Context) -> int:
    """Delete entries."""
    for word, number in _ids(options, context):
        entry = _call(context, "cron.delete", {"id": number, "kill": options.has("kill")})
        text = ""
        if entry["tasks"]:
            task = entry["tasks"][0]
            started, ended = task.get("start-time", 0.0), task.get("end-time")
            text = f" still running. Started {_ago(started)}"
            if ended is not None:
                text = f" last ran {_ago(ended)} for {_for(ended - started)}"
        print(f"Removed cron-{word}: {entry['name']}{text}")
    return 0


def stop(options: Options, context: Context) -> int:
    """Stop entries."""
    for word, number in _ids(options, context):
        _call(context, "cron.stop", {"id": number})
        print(f"Stopped cron-{word}")
    return 0


def start(options: Options, context: Context) -> int:
    """Start entries that were stopped."""
    for word, number in _ids(options, context):
        _call(context, "cron.start", {"id": number})
        print(f"Started cron-{word}")
    return 0


def dump(options: Options, context: Context) -> int:
    """Print one or all values of an entry."""
    number = _number(options.arguments[0]) if options.arguments else None
    if number is None:
        raise CommandError("ID argument required")
    for entry in _call(context, "cron.list", {})["entries"]:
        if entry["id"] == number:
            for key, value in _values(entry):
                if not options.has("key"):
                    print(f"{key} = {_lua(value, quoted=True)}")
                elif options.get("key") == key:
                    print(_lua(value))
            return 0
    raise CommandError(f"cron-{number}: No such cron entry found")


def _values(entry: Entry) -> Iterator[tuple[str, object]]:
    for key, value in entry.items():
        if key == "tasks":
            for number, task in enumerate(value, 1):
                yield from ((f"task.{number}.{name}", each) for name, each in task.items())
        elif isinstance(value, dict):
            yield from ((f"{key}.{name}", each) for name, each in value.items())
        else:
            yield key, value


def _lua(value: object, *, quoted: bool = False) -> str:
    """Format a value as Lua does."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return f"{value:.14g}" + (".0" if value.is_integer() else "")
    return f'"{value}"' if quoted and isinstance(value, str) else str(value)


def sync(options: Options, context: Context) -> int:
    """Print or set the event that tasks wait for before they start."""
    request: dict[str, Any] = {}
    if options.has("disable"):
        request["disable"] = True
    elif options.arguments:
        request["topic"] = options.arguments[0]
    if options.has("epsilon"):
        request["sync_epsilon"] = _time(options, "epsilon")
    answer = _call(context, "cron.sync", request)
    if answer.get("sync_disabled"):
        _tell(context, "sync disabled.")
    else:
        _tell(context, f'sync to event "{answer["sync_event"]}" epsilon={answer["sync_epsilon"]:.3f}s.')
    return 0


_COUNT = Option("count", "c", "N", usage="Run the command at most N times")
_NAME = Option("name", "N", "NAME", usage="The entry's name (default: the command's)")
_RUN = (
    Option("options", "o", "LIST", usage=f"Further options, as NAME=NUMBER,...: {', '.join(_SETTINGS)}"),
    Option("preserve-env", "E", usage="Use the current environment instead of the broker's"),
    Option("working-dir", "d", "DIR", usage="Run it in this directory, not the broker's"),
)


def _command(
    name: str, run: Run, *, usage: str = "[OPTIONS]", summary: str, options: tuple[Option, ...] = ()
) -> Command:
    """Return a subcommand whose error messages begin with its full name."""
    program = f"flux-cron {name}"
    return Command(program, run, usage=usage, summary=summary, options=options, prefix=program)


COMMANDS = (
    Command(
        "flux-cron",
        summary="Run commands at intervals, at given times or on events",
        subcommands=(
            _command(
                "interval",
                interval,
                usage="[OPTIONS] INTERVAL COMMAND",
                summary="Run COMMAND every INTERVAL",
                options=(_COUNT, _NAME, Option("after", "a", "TIME", usage="Delay the first run by TIME"), *_RUN),
            ),
            _command(
                "event",
                event,
                usage="[OPTIONS] TOPIC COMMAND",
                summary="Run COMMAND on events",
                options=(
                    Option("nth", "n", "N", usage="Run on every Nth event"),
                    Option("after", "a", "N", usage="Delay the first run by N events"),
                    Option("min-interval", "i", "TIME", usage="Minimum interval between runs"),
                    _COUNT,
                    _NAME,
                    *_RUN,
                ),
            ),
            _command("tab", tab, usage="[OPTIONS] [FILE]", summary="Read a crontab, or stdin", options=_RUN),
            _command("at", at, usage="[OPTIONS] TIME COMMAND", summary="Run COMMAND once, at TIME", options=_RUN),
            _command("list", list_entries, summary="List the entries"),
            _command(
                "delete",
                delete,
                usage="[OPTIONS] ID...",
                summary="Delete entries",
                options=(Option("kill", "k", usage="Kill running tasks"),),
            ),
            _command("stop", stop, usage="ID...", summary="Stop entries"),
            _command("start", start, usage="ID...", summary="Start entries that were stopped"),
            _command(
                "dump",
                dump,
                usage="[OPTIONS] ID",
                summary="Print the details of an entry",
                options=(Option("key", "k", "KEY", usage="Print this value only"),),
            ),
            _command(
                "sync",
                sync,
                usage="[OPTIONS] [TOPIC]",
                summary="Synchronize tasks with an event",
                options=(
                    Option("disable", "d", usage="Disable synchronization"),
                    Option("epsilon", "e", "TIME", usage="Run tasks immediately within this time after the event"),
                ),
            ),
        ),
    ),
)

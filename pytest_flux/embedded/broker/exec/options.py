"""Check the options of the job shell: ``attributes.system.shell.options`` of a jobspec (flux-shell-options(7))."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Sequence
from typing import Any, NamedTuple

from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import unpack, value_at
from pytest_flux.protocol.size import parse_size

OUTPUT_LIMIT = 1 << 30
"""The most bytes of one stream of a job that the KVS stores (flux-core's SINGLEUSER_OUTPUT_LIMIT)."""

GUEST_OUTPUT_LIMIT = 10 << 20
"""The default of that limit for the job of a guest (MULTIUSER_OUTPUT_LIMIT)."""

INPUT_LIMIT = 10 << 20
_MAX_INPUT_LIMIT = 32 << 20
_BATCH_TIMEOUT = 0.5

_DEFAULT_EXIT_TIMEOUT = 30.0
_LOW_MARK, _HIGH_MARK = 100, 1000
_FLUX_SHELL_ONLY = {"initrc": str, "userrc": object, "stop-tasks-in-exec": int}
"""The options that need flux-core's shell, each with its type. That shell ignores a value of another type."""


FATAL, ERROR, WARNING, NOTICE, DEBUG, TRACE = 0, 3, 4, 5, 6, 7
"""Levels of a shell's log messages (RFC 24)."""

Message = tuple[int, str, str]
"""A log message: level, text, and the component of the shell that has written it, or ""."""


class ShellFailure(Exception):
    """A shell cannot continue. The text is written to the job's output, and becomes the note of the exception.

    ``code`` is the shell's exit code. ``wait_status`` is that of the failed task, if there is one. ``messages`` are
    logged before the text.
    """

    def __init__(
        self,
        text: str,
        code: int = 1,
        *,
        component: str = "",
        wait_status: int | None = None,
        messages: Sequence[Message] = (),
    ) -> None:
        super().__init__(text)
        self.text = text
        self.code = code
        self.component = component
        self.wait_status = wait_status
        self.messages = messages


class UnreadableJobspec(ShellFailure):
    """A failure so early that flux-core's shell only exits, without raising a job exception."""


def plugin_failure(
    plugin: str, *messages: Message, reason: str = "shell_init: No such file or directory"
) -> ShellFailure:
    """The error of flux-core's shell if one of its plugins cannot be initialized."""
    return ShellFailure(reason, messages=(*messages, (ERROR, f"plugin '{plugin}': shell.init failed", "")))


def expect(value: object, kind: type, plugin: str, *messages: Message) -> None:
    """Refuse a value that does not have the type ``kind``, in flux-core's words. Raises ShellFailure."""
    try:
        unpack({"value": value}, {"value": kind})
    except ProtocolError as error:
        raise plugin_failure(plugin, (ERROR, f"shell_getopt: unpack error: {error}", ""), *messages) from None


def failure_of(error: Exception) -> ShellFailure:
    """Convert an exception to a ShellFailure.

    A jobspec may have invalid values that no check finds. Where they are used, they may cause any exception, which
    must end only this job.
    """
    if isinstance(error, ShellFailure):
        return error
    return ShellFailure(str(error) if isinstance(error, ProtocolError) else f"error parsing jobspec: {error!r}")


class OutputOptions(NamedTuple):
    """The destination of a stream. ``path`` is the template for a file's path, or None for the KVS."""

    path: str | None
    label: bool
    by_line: bool
    append: bool


class SignalOptions(NamedTuple):
    """The signal that a job gets ``timeleft`` seconds before its time limit."""

    signum: int
    timeleft: float


def shell_options(jobspec: dict[str, Any]) -> dict[str, Any]:
    """The shell options of a jobspec, which are not checked yet."""
    options = value_at(jobspec["attributes"].get("system", {}).get("shell"), "options")
    return options if isinstance(options, dict) else {}


def check_options(options: dict[str, Any], size: int, shell: int = 0) -> list[Message]:
    """Refuse invalid options, and those that only flux-core's shell supports. Raises ShellFailure.

    ``size`` is the number of shells, ``shell`` the index of this one. Return the messages that this shell must log.
    """
    for name, kind in _FLUX_SHELL_ONLY.items():
        if not isinstance(options.get(name), kind):
            continue
        # A Lua script reads `userrc`, and 0 is true in Lua.
        if is_set(options, name) or (name == "userrc" and type(options.get(name)) is int):
            raise ShellFailure(f"{name}: this option needs flux-core: embedded brokers have no job shell to extend")
    if value_at(options, "hwloc", "xmlfile") not in (None, 0):
        raise ShellFailure("hwloc.xmlfile: this option needs flux-core: embedded brokers do not have hwloc")
    _check_input(options)
    output_limit(options)
    seconds = value_at(options, "output", "batch-timeout")
    if seconds is not None:
        expect(seconds, float, "output", (ERROR, "invalid output.batch-timeout option", "output.kvs"))
    if isinstance(seconds, (int, float)) and seconds < 0:
        raise plugin_failure("output", (ERROR, f"invalid output.batch-timeout option: {seconds}", "output.kvs"))
    timeout = options.get("rexec-shutdown-timeout")
    if timeout is not None:
        wrong = f"invalid rexec-shutdown-timeout: {os.strerror(errno.EINVAL)}"
        expect(timeout, str, "rexec", (ERROR, wrong, "rexec"))
    if timeout is not None and _seconds(timeout) is None:
        text = f"failed to parse rexec-shutdown-timeout: {os.strerror(errno.EINVAL)}"
        raise plugin_failure("rexec", (ERROR, text, "rexec"), reason="shell_init")
    output_marks(options)
    about_pmi = _check_pmi(options, size)
    return _check_output(options) + (about_pmi if shell == 0 else [])


def _check_output(options: dict[str, Any]) -> list[Message]:
    messages: list[Message] = []
    mode = value_at(options, "output", "mode")
    if isinstance(mode, str) and mode not in ("append", "truncate") and _has_file(options):
        messages.append((WARNING, f"ignoring invalid output.mode={mode}", "output.task"))
    kinds = [value_at(options, "output", stream, "buffer", "type") for stream in ("stdout", "stderr")]
    return messages + [
        (ERROR, f"invalid buffer type specified: {kind}", "output.config")
        for kind in kinds
        if isinstance(kind, str) and kind.lower() not in ("none", "line")
    ]


def _has_file(options: dict[str, Any]) -> bool:
    return any(value_at(options, "output", stream, "path") is not None for stream in ("stdout", "stderr"))


def _check_input(options: dict[str, Any]) -> None:
    kind = value_at(options, "input", "stdin", "type")
    if kind is not None:
        expect(kind, str, "input.service")
        if kind not in ("service", "file"):
            raise plugin_failure("input.service", (ERROR, f"input.stdin.type={kind} invalid", "input.service"))
    input_limit(options)
    batch_timeout(options)


def _check_pmi(options: dict[str, Any], size: int) -> list[Message]:
    if not isinstance(options.get("pmi", ""), str):
        raise plugin_failure("pmi-simple", (ERROR, "pmi shell option must be a string", "pmi-simple"))
    pmi = options.get("pmi-simple")
    if not isinstance(pmi, dict):
        return []
    kinds: dict[str, type] = {"kvs": str, "exchange": dict, "nomap": int}
    if site_environ.has(changes.PMI_GROUPS):
        kinds["version"] = object
    try:
        unpack(pmi, kinds)
        unpack(pmi.get("exchange", {}), {"k": int})
    except ProtocolError as error:
        raise plugin_failure("pmi-simple", (ERROR, f"option error: {error}", "pmi-simple")) from None
    pmi_subversion(options)
    kvs = pmi.get("kvs", "exchange")
    if kvs != "exchange" and (kvs != "native" or site_environ.has(changes.NO_NATIVE_PMI_KVS)):
        raise plugin_failure("pmi-simple", (ERROR, f"Unknown kvs implementation {kvs}", "pmi-simple"))
    fanout = value_at(pmi, "exchange", "k")
    if not isinstance(fanout, int) or fanout <= 0 or kvs != "exchange":
        return []
    if fanout > size:
        return [(WARNING, f"requested exchange fanout too large, using k={size}", "pmi-simple")]
    return [(WARNING, f"using k={fanout}", "pmi-simple")]


def pmi_subversion(options: dict[str, Any]) -> int:
    """The highest subversion of PMI 1 that tasks may use. Raises ShellFailure."""
    # The command line gives a number, and a configuration file may give a string.
    version = str(options.get("pmi-simple", {}).get("version", "1.2"))
    if version not in ("1.1", "1.2"):
        message = f"option error: version must be 1.1 or 1.2, not {version}"
        raise plugin_failure("pmi-simple", (ERROR, message, "pmi-simple"))
    return int(version.removeprefix("1."))


def is_set(options: dict[str, Any], name: str) -> bool:
    """Whether an option is present and not 0."""
    return options.get(name, 0) not in (0, None, False)


def verbosity(options: dict[str, Any]) -> int:
    """The option ``verbose``: 1 logs messages of the level DEBUG, 2 also those of TRACE."""
    value = options.get("verbose", 0)
    return value if isinstance(value, int) else 0


def exit_timeout(options: dict[str, Any]) -> float | None:
    """How many seconds tasks may continue after the first one has ended; None means without limit."""
    value = options.get("exit-timeout", _DEFAULT_EXIT_TIMEOUT)
    if isinstance(value, str) and value.lower() == "none":
        return None
    seconds = _seconds(value)
    if seconds is None:
        text = "exit-timeout is not a valid Flux Standard Duration"
        raise plugin_failure("task-exit", (ERROR, text, "task-exit"))
    return None if seconds == float("inf") else seconds


def _seconds(value: object) -> float | None:
    if isinstance(value, str):
        try:
            return parse_duration(value)
        except ProtocolError:
            return None
    if isinstance(value, (int, float)) and not isinstance(value, bool) and value >= 0:
        return float(value)
    return None


def signal_options(options: dict[str, Any]) -> SignalOptions | None:
    """The option ``signal``. The default is USR1, one minute before the time limit."""
    value = options.get("signal", 0)
    if value == 0:
        return None
    table = {} if isinstance(value, int) else value
    try:
        unpack(table, {"signum": int}, strict=False)
    except ProtocolError as error:
        raise _signal_failure(f"error in shell `signal' option: {error}") from None
    signum, timeleft = table.get("signum", signal.SIGUSR1.value), table.get("timeleft")
    # flux-core ignores a value of any other type.
    seconds = _seconds(timeleft) if type(timeleft) in (str, int, float) else 60.0
    if seconds is None:
        raise _signal_failure(f"signal.timeleft={timeleft} is invalid")
    return SignalOptions(signum, seconds) if seconds > 0 else None


def _signal_failure(text: str) -> ShellFailure:
    return plugin_failure("signal", (ERROR, text, "signal"))


def output_options(options: dict[str, Any]) -> tuple[OutputOptions, OutputOptions]:
    """The options of standard output and standard error.

    By default, standard error has the options of standard output, but is unbuffered.
    """
    output = options.get("output")
    append = value_at(output, "mode") == "append"
    out = _stream_options("stdout", value_at(output, "stdout"), OutputOptions(None, False, True, append))
    err = _stream_options("stderr", value_at(output, "stderr"), out._replace(by_line=False))
    return out, err


def output_marks(options: dict[str, Any]) -> tuple[int, int]:
    """The low and high water marks for output on the way to the leading shell. Raises ShellFailure."""
    chosen = []
    for name, default in (("lwm", _LOW_MARK), ("hwm", _HIGH_MARK)):
        value = value_at(options, "output", "client", name)
        if value is not None:
            expect(value, int, "output", (ERROR, "failed to read stdout output options", "output.config"))
        chosen.append(value if isinstance(value, int) else default)
    low, high = chosen
    if low < 0 or low >= high:
        text = "invalid client.lwm and/or client.hwm specified"
        raise plugin_failure("output", (ERROR, text, "output.config"))
    return low, high


def _stream_options(stream: str, value: object, default: OutputOptions) -> OutputOptions:
    if not isinstance(value, dict):
        return default
    path, label, kind = value.get("path"), value.get("label"), value_at(value, "buffer", "type")
    unreadable = (ERROR, f"failed to read {stream} output options", "output.config")
    for text in (path, value.get("type"), kind):
        if text is not None:
            expect(text, str, "output", unreadable)
    if label is not None:
        expect(label, bool, "output", unreadable)
    chosen = default._replace(
        path=path if path is not None else default.path,
        label=label if label is not None else default.label,
        by_line=str(kind).lower() != "none" if kind is not None else default.by_line,
    )
    return chosen._replace(path=None) if value.get("type") == "kvs" else chosen


def output_limit(options: dict[str, Any], default: int = OUTPUT_LIMIT) -> int:
    """The maximum size of each output stream in the KVS, in bytes. Raises ShellFailure."""
    value = value_at(options, "output", "limit")
    size = default if value is None else _size(value)
    if size is None:
        raise plugin_failure("output", (NOTICE, f"Invalid KVS output.limit={value}", "output.kvs"))
    return size


def input_limit(options: dict[str, Any]) -> tuple[int, str]:
    """The maximum size of a job's input in the KVS: in bytes, and as text for errors. Raises ShellFailure."""
    value = value_at(options, "input", "limit")
    if value is None:
        return INPUT_LIMIT, "10M"
    size = _size(value, _MAX_INPUT_LIMIT)
    if size is None:
        raise plugin_failure(
            "input.service",
            (NOTICE, f"Invalid KVS input.limit={value}", "input.util"),
            (ERROR, "failed to initialize input ctx", "input.util"),
        )
    return size, str(value)


def batch_timeout(options: dict[str, Any]) -> float:
    """The time, in seconds, to collect input before it is written to the KVS. Raises ShellFailure."""
    value = value_at(options, "input", "batch-timeout")
    if value is None:
        return _BATCH_TIMEOUT
    if isinstance(value, bool) or not isinstance(value, (int, float)) or value < 0:
        text = f"invalid input.batch-timeout option: {os.strerror(errno.EINVAL)}"
        failed = (ERROR, "failed to initialize input ctx", "input.util")
        raise plugin_failure("input.service", (ERROR, text, "input.util"), failed)
    return float(value)


def _size(value: object, largest: int = OUTPUT_LIMIT) -> int | None:
    """Read a number of bytes, given as a number or as a text such as ``10M``. None if it is invalid."""
    if isinstance(value, int) and not isinstance(value, bool) and 0 < value <= largest:
        return value
    size = parse_size(value) if isinstance(value, str) else None
    return size if size and size <= largest else None


def reads_file(options: dict[str, Any]) -> bool:
    """Whether the tasks read their input from a file, instead of from clients."""
    return bool(value_at(options, "input", "stdin", "type") == "file")

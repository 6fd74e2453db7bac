"""The shell option ``stage-in``: copy archives (`flux archive create`) into a directory where tasks find them.

flux-core's shell reads the KVS and the content store, and writes the files itself (src/shell/stage-in.c). That can
take long. So here, the shell's process runs `flux archive extract` for one archive after another, as the job's user
could do. The broker does not wait for it, and a file system that hangs delays only this job.
"""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.exec.options import (
    DEBUG,
    ERROR,
    TRACE,
    WARNING,
    Message,
    ShellFailure,
    plugin_failure,
)
from pytest_flux.embedded.broker.exec.shell_process import ShellProcess, send_signal
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import unpack
from pytest_flux.protocol.wait_status import exit_code
from pytest_flux.reactor.pipe import PipeReader
from pytest_flux.reactor.program import STDERR, Program
from pytest_flux.reactor.reactor import Reactor

_PLUGIN = "stage-in"
_KEYS: dict[str, type] = {"names": str, "tags": str, "pattern": str, "destination": str}


class StageIn(NamedTuple):
    """The archives that a shell copies, a ``pattern`` that selects files in them, and the target directory."""

    names: tuple[str, ...]
    pattern: str | None
    directory: str


def _failure(text: str) -> ShellFailure:
    if text.endswith(os.strerror(errno.EPERM)):
        return plugin_failure(_PLUGIN, (ERROR, text, _PLUGIN), reason="shell_init")
    return plugin_failure(_PLUGIN, (ERROR, text, _PLUGIN))


def stage_in_options(options: dict[str, Any], shell: int, tmpdir: str) -> tuple[StageIn | None, list[Message]]:
    """The ``stage-in`` settings for this shell, or None if it copies nothing; and the messages to log.

    Raises ShellFailure if the option is invalid.
    """
    # In flux-core, even the value 0 turns the option on.
    if _PLUGIN not in options:
        return None, []
    table = options[_PLUGIN] if isinstance(options[_PLUGIN], dict) else {}
    messages: list[Message] = []
    try:
        unpack(table, _KEYS)
    except ProtocolError as error:
        raise _failure(f"Error parsing stage_in shell option: {error}") from None
    if "tags" in table and not shell:
        text = "Setting stage-in.names to the value of deprecated option stage-in.tags."
        messages.append((WARNING, text, _PLUGIN))
    names = table.get("tags", table.get("names", "")).split(",")
    where, colon, path = table.get("destination", "").partition(":")
    if colon and where not in ("local", "global"):
        raise _failure("destination prefix must be local: or global:")
    if colon and where == "global" and shell:
        return None, messages
    chosen = tuple(name for name in names if name) or ("main",)
    return StageIn(chosen, table.get("pattern"), (path if colon else where) or tmpdir), messages


class Staging:
    """Runs `flux archive extract` for each archive, then calls ``done``, with the error if there was one.

    Relative destinations are relative to ``cwd``, the job's directory. ``log`` is called with messages: if
    ``verbose`` is 2 or more, with the name of each file.
    """

    def __init__(
        self,
        reactor: Reactor,
        process: ShellProcess,
        flux: str,
        environ: dict[str, str],
        cwd: str,
        wanted: StageIn,
        log: Callable[[int, str, str], None],
        verbose: int,
        done: Callable[[ShellFailure | None], None],
    ) -> None:
        self._reactor = reactor
        self._process = process
        self._flux = flux
        self._environ = environ
        self._cwd = cwd
        self._wanted = wanted
        self._log = log
        self._verbose = verbose
        self._done = done
        self._pid = 0
        self._is_over = False
        self._status: int | None = None
        self._reader: PipeReader | None = None
        self._text = b""

    def start(self) -> None:
        """Start with the first archive."""
        if self._verbose:
            self._log(DEBUG, f"=> {self._wanted.directory}", _PLUGIN)
        self._next(iter(self._wanted.names))

    def close(self) -> None:
        """Stop the running program. ``done`` is not called."""
        self._is_over = True
        if self._pid and self._status is None:
            send_signal(self._pid, signal.SIGKILL, to_group=True)
        if self._reader is not None:
            self._reader.close()

    def _end(self, failure: ShellFailure | None) -> None:
        if not self._is_over:
            self._is_over = True
            self._done(failure)

    def _next(self, names: Iterator[str]) -> None:
        name = next(names, None)
        if name is None:
            self._end(None)
            return
        wanted = self._wanted
        pattern = () if wanted.pattern is None else (wanted.pattern,)
        options = ("--overwrite", "-v", "-n", name, "-C", wanted.directory)
        argv = (self._flux, "archive", "extract", *options, "--", *pattern)
        self._status, self._text, self._pid = None, b"", 0
        ours, theirs = os.pipe()

        def read(data: bytes) -> None:
            self._text += data
            if not data:
                self._check(names)

        def exited(status: int) -> None:
            self._status = status
            self._check(names)

        def started(pid: int, errnum: int) -> None:
            self._pid = pid
            if errnum:
                self._end(_failure(f"{self._flux}: {os.strerror(errnum)}"))
            elif self._is_over:
                self.close()

        self._reader = PipeReader(self._reactor, ours, read)
        program = Program(argv, self._environ, self._cwd, 0)
        self._process.spawn(program, None, {STDERR: theirs}, None, started, exited)

    def _check(self, names: Iterator[str]) -> None:
        """Continue with the next archive if the program has ended and all its output has been read."""
        if self._status is None or self._reader is None or self._reader.is_open or self._is_over:
            return
        lines = self._text.decode(errors="replace").splitlines()
        if code := exit_code(self._status):
            text = lines[-1].partition(": ")[2] if lines else f"exit code {code}"
            if text.startswith("KVS lookup "):
                key, _, reason = text.removeprefix("KVS lookup ").partition(": ")
                text = f"could not lookup {key} in primary KVS namespace: {reason}"
            self._end(_failure(text))
            return
        if self._verbose > 1:
            for line in lines:
                self._log(TRACE, line, _PLUGIN)
        self._next(names)

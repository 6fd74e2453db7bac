"""Processes that run the user's plugins for completing and checking jobspecs (flux-config-ingest(5)).

In flux-core, Python worker processes load all such plugins, and get a line for each job. Here, the plugins that come
with flux-core are functions of the broker (pipeline.py), which need no process. A worker is needed only if the
configuration names other plugins, or has arguments for them. This worker also runs flux-core's plugins of the same
kind (frobnicators or validators).
"""

from __future__ import annotations

import errno
import json
import os
import sys
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.defaults import environ
from pytest_flux.embedded.broker.lifecycle.runat import owner_uri, program_environ
from pytest_flux.reactor.program import Process
from pytest_flux.system.package import LIBEXEC

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.reactor.reactor import Reactor


Answered = Callable[[dict[str, Any]], None]

_PROGRAM = f"{LIBEXEC}/job-worker"
_GONE = {"errnum": errno.EPROTO, "errstr": "Unrecoverable error: worker unexpectedly exited"}

_MOST_SHOWN = 100
"""The most bytes of an invalid line that an error shows."""


class IngestWorker:
    """One worker process. It is started for the first request, and restarted if it has ended.

    ``kind`` is "frobnicator" or "validator"; ``arguments`` is the command line.
    """

    def __init__(self, reactor: Reactor, attributes: Attributes, kind: str, arguments: list[str]) -> None:
        self._arguments = arguments
        self._reactor = reactor
        self._attributes = attributes
        self._kind = kind
        self._process: Process | None = None
        self._waiting: deque[Answered] = deque()
        self._partial_line = b""

    @property
    def is_idle(self) -> bool:
        """Whether all requests have been answered."""
        return not self._waiting

    def ask(self, job: dict[str, Any], answered: Answered) -> None:
        """Send ``{jobspec, userid, urgency, flags}``; ``answered`` gets ``{errnum, errstr?, data?}``."""
        if self._process is None:
            try:
                self._process = self._start()
            except OSError as error:
                answered({"errnum": error.errno, "errstr": f"the {self._kind} cannot start: {error.strerror}"})
                return
        self._waiting.append(answered)
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(job).encode() + b"\n")

    def _start(self) -> Process:
        attributes = self._attributes
        base = {**os.environ, **environ(attributes.get("rundir") or "", os.environ)}
        return Process(
            self._reactor,
            [sys.executable, _PROGRAM, self._kind, *self._arguments],
            environ=program_environ(base, owner_uri(attributes), attributes.get("jobid")),
            on_stdin=lambda _: None,
            on_stdout=self._read,
            ended=self._ended,
        )

    def _read(self, data: bytes) -> None:
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            answer = _decode(line)
            if answer is None:
                # A plugin has printed this line, so it is unclear which requests the next lines answer. End this
                # process. The next request starts a new process.
                written = line[:_MOST_SHOWN].decode("utf-8", "replace")
                text = f"{written!r} on standard output is not a valid response: plugins must print to sys.stderr"
                self._stop({"errnum": errno.EINVAL, "errstr": f"{self._kind}: {text}"})
                return
            if self._waiting:
                self._reactor.call(self._waiting.popleft(), answer)

    def _ended(self, _: int) -> None:
        self._answer_all(_GONE)

    def _answer_all(self, answer: dict[str, Any]) -> None:
        self._process, self._partial_line = None, b""
        waiting, self._waiting = self._waiting, deque()
        for answered in waiting:
            self._reactor.call(answered, answer)

    def _stop(self, answer: dict[str, Any]) -> None:
        if self._process is not None:
            self._process.destroy()
            self._answer_all(answer)

    def destroy(self) -> None:
        """End the process, and answer all waiting requests with an error."""
        self._stop(_GONE)


def _decode(line: bytes) -> dict[str, Any] | None:
    """Decode an answer; None if the line is not an answer, but other output of a plugin."""
    try:
        answer = json.loads(line)
    except ValueError, RecursionError:
        return None
    return answer if isinstance(answer, dict) and isinstance(answer.get("errnum"), int) else None

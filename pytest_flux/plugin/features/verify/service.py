"""One real Flux judges the submissions of the whole run. Workers of pytest-xdist ask their controller for verdicts.

A worker waits for the answer, so that its test is failed while the instance and its evidence still exist.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from json import dumps, loads
from typing import Any, NamedTuple

import pytest

from pytest_flux.instance.errors import InstanceError
from pytest_flux.launcher import forkserver
from pytest_flux.plugin.features.verify.submissions import Recording
from pytest_flux.plugin.features.verify.verdict import Verdict
from pytest_flux.plugin.features.verify.verifier import Verifier
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.current import is_forked
from pytest_flux.protocol.job_request import counted
from pytest_flux.system.pipes import NoSigpipe
from pytest_flux.system.unpatched import time

_CHANNEL = "flux_verify"
_MOST_SHOWN = 10
_PROGRESS_INTERVAL = 5.0


class Result(NamedTuple):
    """The verdicts on the submissions of one phase of a test. ``unchecked`` has a reason for each such request."""

    failure: str
    unchecked: list[str]
    agreeing: int = 0
    disagreeing: int = 0
    has_compared: bool = False


class Service:
    """A plugin that provides verdicts in any process of the run. Its constructor raises UsageError."""

    def __init__(self, config: pytest.Config, make_verifier: Callable[[], Verifier]) -> None:
        self._config, self._make_verifier = config, make_verifier
        self._channel = getattr(config, "workerinput", {}).pop(_CHANNEL, None)
        self.verifier = make_verifier() if self._channel is None else None
        # execnet has a thread for each worker.
        self._lock = threading.Lock()
        self._is_closed = False

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
        """Give a worker a channel for its questions."""
        channel = node.workerinput[_CHANNEL] = pytest_private.gateway_of(node).newchannel()
        channel.setcallback(partial(self._answer, channel))

    def _answer(self, channel: Any, question: str) -> None:  # noqa: ANN401 - of execnet
        answer = dumps(self.verify(*loads(question)))
        # The worker may have crashed meanwhile.
        with NoSigpipe():
            channel.send(answer)

    def verify(self, test: str, recording: Recording) -> Result:
        """Wait for the verdicts on the submissions of a test."""
        if is_forked(self._config):
            # This process can use neither the connections of its parent nor its channel.
            verifier = self._make_verifier()
            try:
                return self._judge(verifier, test, recording)
            finally:
                verifier.close()
        if self.verifier is None:
            self._channel.send(dumps([test, recording]))
            return Result(*loads(self._channel.receive()))
        with self._lock:
            return self._judge(self.verifier, test, recording)

    def _judge(self, verifier: Verifier, test: str, recording: Recording) -> Result:
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        total, shown = sum(map(len, recording.values())), time.monotonic()
        pending, verdicts = verifier.verify(recording), []
        forkserver.keep()
        try:
            while not self._is_closed and (verdict := next(pending, None)):
                verdicts.append(verdict)
                if terminal is not None and len(verdicts) < total and time.monotonic() - shown >= _PROGRESS_INTERVAL:
                    terminal.write_line(f"flux: verifying {test}: {len(verdicts)} of {total} requests")
                    terminal.flush()
                    shown = time.monotonic()
        except (InstanceError, OSError) as error:
            verifier.close()
            failure = f"flux: cannot verify the requests with {verifier.name}: {error}"
            return Result(failure, ["the verification failed"] * total)
        return _summarize(verdicts, verifier.name)

    def pytest_keyboard_interrupt(self) -> None:
        """Do not keep the workers waiting."""
        self._is_closed = True

    @pytest.hookimpl(tryfirst=True)
    def pytest_unconfigure(self) -> None:
        """Kill the instances, before their fork server is stopped."""
        self._is_closed = True
        if self.verifier is not None:
            with self._lock:
                self.verifier.close()


def _summarize(verdicts: list[tuple[str, Verdict]], name: str) -> Result:
    found: dict[str, list[str]] = {}
    unchecked = []
    for job, verdict in verdicts:
        if verdict.disagreement:
            found.setdefault(verdict.disagreement, []).append(job)
        elif verdict.unchecked:
            unchecked.append(verdict.unchecked)
    count = sum(map(len, found.values()))
    texts = []
    for text, jobs in found.items():
        heading = jobs[0]
        if len(jobs) > 1:
            heading += f" and {len(jobs) - 1} more"
        texts.append(f"{heading}:\n{text}")
    title = f"flux: {name} disagrees about {counted(count, 'request')}"
    return Result(
        failure="\n\n".join([title, *texts[:_MOST_SHOWN]]) if found else "",
        unchecked=unchecked,
        agreeing=len(verdicts) - len(unchecked) - count,
        disagreeing=count,
        has_compared=any(verdict.is_compared for _, verdict in verdicts),
    )

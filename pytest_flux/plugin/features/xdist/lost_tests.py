"""End a run whose workers' job has ended early, and name the tests that were lost with it.

That happens if a node is lost, for example. The run then fails.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any

import pytest

from pytest_flux.plugin.session import pytest_private

_MOST_NAMED = 20


class LostTests:
    """A plugin for the controller. ``explain_end`` returns why a dead worker has no successor, if so."""

    def __init__(self, explain_end: Callable[[], str]) -> None:
        self._explain_end = explain_end
        self._reason = ""
        self._collected: Sequence[str] = ()
        self._finished: set[str] = set()

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        """Record the tests of the run."""
        self._collected = ids

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        """Record that a test has its result."""
        self._finished.add(nodeid)

    def pytest_testnodedown(self, node: Any, error: object) -> None:  # noqa: ANN401 - of pytest-xdist
        """If the job has ended, keep pytest-xdist from replacing the worker. It reports the worker's current test."""
        if error is None or self._reason or pytest_private.worker_output(node) is not None:
            return
        self._reason = self._explain_end()
        if self._reason:
            pytest_private.stop_workers(node.config)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        """Fail the run, even if no test was running when the job ended."""
        result = yield
        if self._reason:
            pytest_private.fail_session(session, "--flux-workers: the workers were lost")
        return result

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        """Say what happened to the job, and which tests did not finish."""
        if not self._reason:
            return
        terminalreporter.section("flux: lost workers", red=True)
        terminalreporter.line(self._reason)
        lost = [nodeid for nodeid in self._collected if nodeid not in self._finished]
        if len(lost) > _MOST_NAMED and config.getoption("verbose") <= 0:
            lost[_MOST_NAMED:] = [f"{len(lost) - _MOST_NAMED} more (-v lists them)"]
        for nodeid in lost:
            terminalreporter.line(f"did not finish: {nodeid}")

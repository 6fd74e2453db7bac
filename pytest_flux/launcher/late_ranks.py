"""Explain why nothing happens when rank 0 waits for ranks that ``--test-start-mode=leader`` has not started."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.idset import encode_idset
from pytest_flux.system.stderr import report

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.query import BrokerQuery
    from pytest_flux.launcher.spec import LaunchSpec
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

# The seconds between the start of rank 0 and the first check, and between checks while it is still starting.
_INTERVAL = 5.0
_STATES_BEFORE_QUORUM = ("none", "load-builtins", "join", "config-sync", "init")
_QUESTIONS: tuple[tuple[str, dict[str, Any]], ...] = (("state-machine.get", {}), ("attr.get", {"name": "size"}))


class LateRanks:
    """Reports once for each start of rank 0 that it is waiting. ``is_in_pmi`` says whether it is bootstrapping."""

    def __init__(
        self, reactor: Reactor, spec: LaunchSpec, engine: Engine, rundir: str, is_in_pmi: Callable[[], bool]
    ) -> None:
        self._reactor = reactor
        self._spec = spec
        self._engine = engine
        self._rundir = rundir
        self._is_in_pmi = is_in_pmi
        self._size = spec.size or 1
        self._unstarted = set(range(self._size))
        self._timer: Timer | None = None
        self._query: BrokerQuery | None = None

    def started(self, rank: int) -> None:
        """Handle the start of a broker."""
        self._unstarted.discard(rank)
        if rank == 0 and self._spec.start_mode == "leader":
            self._check_later()

    def cancel(self) -> None:
        """Stop watching, because rank 0 has ended or is being stopped."""
        if self._timer is not None:
            self._timer.cancel()
        if self._query is not None:
            self._query.cancel()
            self._query = None

    def _check_later(self) -> None:
        self._timer = self._reactor.call_later(_INTERVAL, self._check)

    def _check(self) -> None:
        from pytest_flux.launcher.query import BrokerQuery

        if not self._unstarted:
            self.cancel()
            return
        if self._is_in_pmi():
            self.cancel()
            self._report_pmi()
            return
        self._check_later()
        # Only the broker knows whether it has enough ranks: its configuration may give the instance another size.
        if self._query is None and self._lacks_quorum(self._size):
            path = f"{self._rundir}/local-0"
            self._query = BrokerQuery(self._reactor, path, _QUESTIONS, self._take, interval=0.1)

    def _lacks_quorum(self, size: int) -> bool:
        from pytest_flux.launcher.bootstrap_config import configured_quorum

        return self._size - len(self._unstarted) < min(size, configured_quorum(self._spec))

    def _take(self, answers: list[dict[str, Any]]) -> None:
        self._query = None
        if not answers or answers[0].get("state") in _STATES_BEFORE_QUORUM:
            return
        self.cancel()
        # A broker that needs no other rank passes through this state too.
        if answers[0].get("state") == "quorum" and self._lacks_quorum(int(answers[1]["value"])):
            self._report("for its quorum", "pass -Sbroker.quorum=1")

    def _report_pmi(self) -> None:
        from pytest_flux.launcher.bootstrap_config import can_generate_table

        if can_generate_table(self._spec, self._engine, self._rundir):
            self._report("in PMI", "pass -Sbroker.quorum=1")
        else:
            remedy = "use -Sbroker.quorum=1 with your own [bootstrap] table (see docs/architecture/launcher.rst)"
            self._report("in PMI", remedy)

    def _report(self, how: str, remedy: str) -> None:
        report(
            f"rank 0 is waiting {how}, and nobody has started rank {encode_idset(self._unstarted)}: "
            f"send start.run to local://{self._rundir}/start, or {remedy}"
        )

"""After a signal, the brokers of a nested instance stay in the state "run" until its steps have reacted.

A signal for a batch job reaches all its brokers, its script and the script's ``flux run``, which passes the signal on
to the step. flux-core's brokers take so long to shut down that the step dies of this signal first. Ours would be gone
before that, so the step would blame a node failure, or be cancelled. Therefore:

* A rank above 0 stays while a job runs on it or on one of its descendants.
* On a virtual clock, rank 0 stays while a job runs and a client in its process group is waiting, because that client
  has got the signal too. On the real clock, its cleanup commands leave enough time.

The limits are in real time. They are well below the default kill timeout, and further signals do not extend them.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from pytest_flux.protocol.idset import encode_idset
from pytest_flux.system.process_table import group_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.reactor import Reactor

_LIMIT_OF_RANK_0 = 1.0

_LIMIT_OF_OTHERS = 2.0
"""This is longer, so that rank 0 cancels a step that ignores the signal before the step loses a node."""


class StepWait:
    """Delays the cleanup of one broker. ``clients`` returns the process ids of the clients with open requests."""

    def __init__(
        self, reactor: Reactor, router: Router, clients: Callable[[], list[int]], halt_queues: Callable[[], None]
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._clients = clients
        self._halt_queues = halt_queues
        self._proceed: Callable[[], None] | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the cleanup is being delayed."""
        return self._proceed is not None

    def begin(self, proceed: Callable[[], None]) -> None:
        """Call ``proceed`` when the broker may leave. Do nothing if it is already waiting."""
        if self.is_waiting:
            return
        self._proceed = proceed
        rank = self._router.rank
        if rank > 0:
            self._reactor.call_later(_LIMIT_OF_OTHERS, self._end)
            subtree = encode_idset([rank, *self._router.topology.descendants(rank)])
            self._router.rpc("job-manager.vacant", {"ranks": subtree}, lambda _: self._end())
        elif self._reactor.clock.is_virtual and self._has_signalled_clients():
            self._reactor.call_later(_LIMIT_OF_RANK_0, self._end)
            self._halt_queues()
            self._router.rpc("job-manager.idle", None, lambda _: self._end())
        else:
            self._end()

    def check_clients(self) -> None:
        """Called when a client has disconnected."""
        if self.is_waiting and self._router.rank == 0 and not self._has_signalled_clients():
            self._end()

    def _has_signalled_clients(self) -> bool:
        return os.getpgrp() in map(group_of, self._clients())

    def _end(self) -> None:
        proceed, self._proceed = self._proceed, None
        if proceed is not None:
            proceed()

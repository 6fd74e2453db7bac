"""After a signal, the brokers of a nested instance stay in the state "run" until its steps have reacted.

A signal for a batch job reaches all its brokers, its script and the script's ``flux run``, which passes the signal on
to the step. flux-core's brokers take so long to shut down that the step dies of this signal first. Ours would be gone
before that, so the step would blame a node failure, or be cancelled. Therefore:

* A rank above 0 stays while a job runs on it or on one of its descendants.
* On a virtual clock, rank 0 stays for the jobs that were running at the signal, as long as a client in its process
  group, which has got the signal too, is waiting. On the real clock, its cleanup commands leave enough time.

The limits are in real time. They are well below the default kill timeout, and further signals do not extend them.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.job_state import RUNNING
from pytest_flux.system.process_table import group_of

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.reactor.reactor import Reactor

_LIMIT_OF_RANK_0 = 0.6

_LIMIT_OF_OTHERS = 0.8
"""This is longer, so that rank 0 cancels a step that ignores the signal before the step loses a node.

It is still short: on flux-core, a handler on such a node often fails to finish in 0.5 s, and never finishes in 1.5 s.
"""


class StepWait:
    """Delays the cleanup of one broker.

    ``clients`` returns the process ids of the clients with open requests, and ``manager`` the job manager, if any.
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        clients: Callable[[], list[int]],
        manager: Callable[[], JobManager | None],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._clients = clients
        self._manager = manager
        self._steps: list[Job] = []
        self._proceed: Callable[[], None] | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the cleanup is being delayed."""
        return self._proceed is not None

    def note_signal(self) -> None:
        """Remember the steps that a signal can reach. One that starts later would never react to it."""
        manager = self._manager()
        if manager is not None and self._reactor.clock.is_virtual:
            self._steps = [job for job in manager.table.active.values() if job.state & RUNNING]

    def begin(self, proceed: Callable[[], None]) -> None:
        """Call ``proceed`` when the broker may leave. Do nothing if it is already waiting."""
        if self.is_waiting:
            return
        self._proceed = proceed
        rank, manager = self._router.rank, self._manager()
        if rank > 0:
            self._reactor.call_later(_LIMIT_OF_OTHERS, self._end)
            subtree = encode_idset([rank, *self._router.topology.descendants(rank)])
            self._router.rpc("job-manager.vacant", {"ranks": subtree}, lambda _: self._end())
        elif manager is not None and self._has_signalled_steps():
            self._reactor.call_later(_LIMIT_OF_RANK_0, self._end)
            manager.queues.halt()
            manager.table.on_retire.append(lambda _: self._reactor.call_soon(self.check))
        else:
            self._end()

    def check(self) -> None:
        """Called when a job has finished or a client has disconnected."""
        if self.is_waiting and self._router.rank == 0 and not self._has_signalled_steps():
            self._end()

    def _has_signalled_steps(self) -> bool:
        return any(job.state & RUNNING for job in self._steps) and os.getpgrp() in map(group_of, self._clients())

    def _end(self) -> None:
        proceed, self._proceed = self._proceed, None
        if proceed is not None:
            proceed()

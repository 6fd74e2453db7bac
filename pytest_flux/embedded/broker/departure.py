"""After a warning signal, the departing nodes of a nested instance stay schedulable until its script has reacted.

USR1 or USR2 for a batch job shuts down all its brokers but rank 0. flux-core's brokers take longer to leave than a
trap takes to submit a step. The scheduler may therefore choose a departing node, as Fluxion does, and the step fails.
Our brokers leave about as fast as a command starts, so the result would vary. Rank 0 therefore fixes the order:

* The scheduler learns of the departure only when the brokers have gone and the script is blocked, or when a step has
  failed because of it. Virtual time stands still meanwhile.
* A step that was submitted after the signal never starts on a departing node, however short it is.

The other nodes of a condensed instance have no brokers, so rank 0 switches them off itself, once the signal handlers
of the steps are blocked too.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.clock.holds import WAITING
from pytest_flux.clock.inspection.activity import ProcessWatch
from pytest_flux.embedded.broker.activity import Activity
from pytest_flux.protocol.idset import decode_idset, encode_idset

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.services.groups import GroupsService
    from pytest_flux.embedded.broker.subsystems import Subsystems
    from pytest_flux.reactor.reactor import Reactor

_PAUSE = 0.025
_QUIET_LOOKS = 2
"""A request of the script may still be on its way to the scheduler at the first look."""

_MOST_CPU = 1.0
"""A script that computes for this many seconds would find the nodes of flux-core gone. Load does not affect this."""

_LIMIT = 5.0
"""The longest delay in real seconds, for a script whose work is spread over many short processes."""


class Departure:
    """Rank 0's view of the other ranks' departure. ``script`` is the process id of the initial program."""

    def __init__(
        self, reactor: Reactor, router: Router, groups: GroupsService, subsystems: Subsystems, script: int
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._groups = groups
        self._subsystems = subsystems
        self._activity = Activity(subsystems.existing)
        self._script = script
        self._departing = subsystems.manager.waits.departing
        self._without_broker = range(router.size, router.apparent_size)
        self._departing.update(self._without_broker)
        self._last_before = self._activity.newest_job()
        self._has_failed_step = False
        self._reaction: _Reaction | None = None
        subsystems.executor.find_departing = self._find_departing
        # The signal may reach another rank later.
        subsystems.manager.waits.on_departure = self.delay

    @property
    def is_delayed(self) -> bool:
        """Whether the scheduler may still be unaware of a departure."""
        return self._reaction is not None

    def delay(self) -> None:
        """Keep the nodes that are online now schedulable until the script has reacted."""
        if self._reaction is None and not self._has_failed_step:
            self._reaction = _Reaction(self._roots, self._reactor.monotonic)
            self._subsystems.inventory.override_online(self._online())
            self._reactor.call_later(_PAUSE, self._look)

    def _roots(self) -> list[int]:
        if self._without_broker:
            return [self._script, *self._activity.shell_pids(spare=False)]
        return [self._script]

    def _online(self) -> set[int]:
        return set(decode_idset(self._groups.members("broker.online")))

    def _look(self) -> None:
        assert self._reaction is not None
        have_left = self._departing.isdisjoint(self._online())
        is_settled = have_left and self._activity.is_settled
        if (have_left and self._has_failed_step) or self._reaction.is_over(is_settled=is_settled):
            self._reaction = None
            self._subsystems.inventory.override_online(None)
            if self._without_broker:
                self._router.rpc("resource.fake-power", {"ranks": encode_idset(self._without_broker), "on": False})
        else:
            self._reactor.call_later(_PAUSE, self._look)

    def _find_departing(self, job_id: int, ranks: list[int]) -> list[int]:
        if job_id <= self._last_before:
            return []
        found = [rank for rank in ranks if rank in self._departing]
        if found and self.is_delayed:
            # On flux-core, the nodes have gone by the time the script can try again.
            self._has_failed_step = True
            self._subsystems.inventory.override_online(self._online() - self._departing)
        return found


class _Reaction:
    """Watches the trees of processes below ``roots``, until they are blocked or have had enough time."""

    def __init__(self, roots: Callable[[], list[int]], now: Callable[[], float]) -> None:
        self._roots = roots
        self._now = now
        self._deadline = now() + _LIMIT
        self._quiet_looks = 0
        self._watch = ProcessWatch()
        self._watch.look(roots(), (), ())
        self._cpu_before = dict(self._watch.cpu)

    def is_over(self, *, is_settled: bool) -> bool:
        """Look again. Unless the instance ``is_settled``, it may be about to wake the script."""
        holds = self._watch.look(self._roots(), (), ())
        if is_settled and all(hold.kind == WAITING for hold in holds):
            self._quiet_looks += 1
        else:
            self._quiet_looks = 0
        used = sum(cpu - self._cpu_before.get(pid, 0.0) for pid, cpu in self._watch.cpu.items())
        return self._quiet_looks >= _QUIET_LOOKS or used > _MOST_CPU or self._now() > self._deadline

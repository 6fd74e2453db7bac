"""Connect a new broker with the checks of its settings, and with the races."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.boot.recovery import is_recovery
from pytest_flux.embedded.broker.core.rejected_tables import check_tables
from pytest_flux.embedded.broker.races.default_tracker import DefaultRaces
from pytest_flux.embedded.initial_program import initial_program, shell
from pytest_flux.embedded.pedantic.ignored import check_start
from pytest_flux.findings.pitfalls import explain
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.broker import Broker
    from pytest_flux.embedded.broker.races.tracker import Races
    from pytest_flux.protocol.message import Message


def checked_initial_program(command: Sequence[str]) -> list[str]:
    """The argv of the initial program. flux-core gives one word with white space to a shell, even if it is a path."""
    argv = initial_program(command)
    if len(command) != 1 or argv[:2] == [shell(), "-c"]:
        return argv
    # The directory of a batch script depends on this machine's TMPDIR, which says nothing about the tested code.
    chosen = command[0].removeprefix(os.environ.get("FLUX_JOB_TMPDIR", ""))
    has_space = any(character.isspace() for character in chosen)
    if has_space:
        explain(
            f"a shell splits {command[0]!r}, the only word of an instance's command; quote it, or add an argument"
        )
        return [shell(), "-c", command[0]]
    return argv


def attach(broker: Broker) -> None:
    """On rank 0, check the settings and start the races. Raises FluxError."""
    router = broker.router
    if router.rank > 0:
        return
    check_start(broker.attributes.get, broker.config)
    if not is_recovery(broker.attributes):
        check_tables(broker.config, {})
    tracker: Races
    if pedantic.is_enabled():
        from pytest_flux.embedded.broker.races.pedantic_tracker import PedanticRaces

        tracker = PedanticRaces(broker.reactor, router, broker.open_requests, broker.pid_of)
        broker.overlay.tracers.append(tracker.kvs.sent)
    elif broker.attributes.get("instance-level") == "0":
        tracker = DefaultRaces(broker.reactor, router, broker.open_requests, broker.requester_of)
    else:
        # Every step of every batch job would pay for the races.
        return
    races.active = tracker
    postpones = router.on_request

    def on_request(message: Message) -> bool:
        # A request that a virtual clock postpones comes here again, and must only be counted once.
        if postpones is not None and postpones(message):
            return True
        # The plugin's watch for stuck tests must not count as a client that polls.
        return tracker.refuse_if_early(message) if broker.is_from_observer(message) else tracker.intercept(message)

    router.on_request = on_request

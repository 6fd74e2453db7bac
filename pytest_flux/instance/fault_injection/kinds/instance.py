"""Faults of the instance as a whole."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from pytest_flux.clock.clock import Delay, seconds_of
from pytest_flux.clock.driving.patches import expect_late_answers, outlive
from pytest_flux.instance.fault_injection.base import Fault, Lasting
from pytest_flux.instance.fault_injection.target import Instance
from pytest_flux.system.unpatched import signal


@dataclass(frozen=True, kw_only=True, repr=False)
class disconnect(Fault):  # noqa: N801
    """All clients lose their connection to rank 0. They can reconnect immediately. Jobs continue.

    This needs embedded brokers.
    """

    needs_embedded = True
    is_default = False

    def begin(self, flux: Instance) -> None:
        """Close the connections of all clients, except those of the plugin."""
        self.ask_embedded(flux, "connector-local.disconnect-all")


@dataclass(frozen=True, kw_only=True, repr=False)
class outage(Lasting):  # noqa: N801
    """Flux is unreachable: the tested code loses its connections to rank 0, and new connections are refused.

    This affects the programs that the test starts, including those of ``run()``, and Flux's Python bindings,
    including ``handle()``. It does not affect the instance's other methods, Job objects, ``owner.run()``, other ranks
    or nested instances. Jobs can still connect, except for daemons that are no longer descendants of rank 0's broker.

    This needs embedded brokers.
    """

    needs_embedded = True
    needs_jobs = False
    is_default = False

    def validate(self, flux: Instance) -> None:
        """Have rank 0 open the plugin's socket now, so that the outage cannot catch the plugin while it connects."""
        self.ask_embedded(flux, "connector-local.prepare-outage")

    def begin(self, flux: Instance) -> None:
        """Make rank 0 disconnect and refuse the tested code."""
        self.ask_embedded(flux, "connector-local.outage", {"down": True})

    def end(self, flux: Instance, others: Sequence[outage]) -> None:
        """Make rank 0 accept connections again, unless another outage still lasts."""
        if not others:
            self.ask_embedded(flux, "connector-local.outage", {"down": False})


@dataclass(frozen=True, kw_only=True, repr=False)
class slow(Lasting):  # noqa: N801
    """Rank 0 delays each response to a client. ``by`` is the delay, in the time of the instance.

    Responses to the plugin itself are not delayed. This needs embedded brokers.
    """

    by: Delay = "30s"

    needs_embedded = True
    needs_jobs = False

    def begin(self, flux: Instance) -> None:
        """Make rank 0 delay its answers."""
        self.ask_embedded(flux, "connector-local.slow", {"seconds": seconds_of(self.by)})
        expect_late_answers(flux.uri, is_late=True)

    def end(self, flux: Instance, others: Sequence[slow]) -> None:
        """Make rank 0 answer without delay again, or with that of the latest fault that still lasts."""
        if others:
            others[-1].begin(flux)
            return
        self.ask_embedded(flux, "connector-local.slow", {"seconds": 0.0})
        expect_late_answers(flux.uri, is_late=False)


@dataclass(frozen=True, kw_only=True, repr=False)
class fill_disk(Lasting):  # noqa: N801
    """The disk of rank 0 is full. New data stays in memory.

    Commands that must write to the disk fail: ``flux kvs put --sync``, ``flux content flush``. This needs embedded
    brokers.
    """

    needs_embedded = True
    needs_jobs = False
    is_default = False

    def begin(self, flux: Instance) -> None:
        """Let the content store fail as on a full disk."""
        self.ask_embedded(flux, "content-backing.fill", {"full": True})
        flux.lifecycle.run.ends.has_full_disk = True

    def end(self, flux: Instance, others: Sequence[fill_disk]) -> None:
        """Let the content store write to the disk again."""
        if not others:
            self.ask_embedded(flux, "content-backing.fill", {"full": False})
            flux.lifecycle.run.ends.has_full_disk = False


@dataclass(frozen=True, kw_only=True, repr=False)
class expire(Fault):  # noqa: N801
    """The instance reaches its own time limit: its jobs are canceled, and it exits. No other fault can follow.

    An instance with its own `flux` command, such as one from ``start()``, then removes that command and its
    stand-ins. Virtual time keeps working only for the test, and for Python processes that have already slept in it.
    """

    is_default = False

    @property
    def is_last(self) -> bool:
        """Always True: this fault ends the instance."""
        return True

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[expire]) -> expire:
        """Raise InstanceError for an attached instance, before the plan drops the faults that it must still undo."""
        _ = flux.brokers[0]
        return self

    def begin(self, flux: Instance) -> None:
        """Send SIGTERM to rank 0, as Flux does at a real time limit, and wait until all brokers have ended."""
        with outlive():
            flux.brokers[0].kill(signal.SIGTERM)
            for broker in flux.brokers:
                broker.wait()

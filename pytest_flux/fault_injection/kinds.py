"""The kinds of faults, such as a lost node or a killed job.

Each begins and ends its fault with the requests that an administrator, or Flux itself, would send on a cluster.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pytest_flux.fault_injection.base import STARTED, Fault, Instance, Lasting, OfJob, TooLate, time_of
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.job_state import NEW, RUN, URGENCY_HOLD
from pytest_flux.simtime.clock import Delay, seconds_of
from pytest_flux.simtime.patches import expect_late_answers, outlive
from pytest_flux.system.unpatched import signal

if TYPE_CHECKING:
    from pytest_flux.fault_injection.journal import KnownJob

_REASON = "a bad day"
"""The reason that Flux shows for drained nodes and stopped queues."""

_MARGINS = (3e-7, 0.05, 0.2, 1.0)
"""Seconds from now at which we try to put a time limit. Only a clock that stands still accepts the first."""


# -- nodes


@dataclass(frozen=True, kw_only=True, repr=False)
class lose(Lasting):  # noqa: N801
    """A node dies, along with everything that runs on it. It boots again when the fault ends."""

    rank: int

    def begin(self, flux: Instance) -> None:
        """Kill the broker, or switch the fake node off."""
        if self._switch_fake_node(flux, on=False):
            return
        broker = flux.brokers[self.rank]
        if broker.is_running:
            broker.kill()
            broker.wait()

    def end(self, flux: Instance) -> None:
        """Start the broker again, and wait until jobs can run on the node."""
        if self._switch_fake_node(flux, on=True):
            return
        broker = flux.brokers[self.rank]
        if not broker.is_running:
            broker.start()
            flux.rpc("resource.monitor-waitup", {"up": flux.size - len(flux.lifecycle.killed)}, rank=0)

    def _switch_fake_node(self, flux: Instance, *, on: bool) -> bool:
        """Switch the node on or off, and return True, if the instance has fake nodes."""
        if flux.settings.cluster is None and "fake-resources" not in flux.settings.conf:
            return False
        self.ask_embedded(flux, "resource.fake-power", {"rank": self.rank, "on": on})
        return True


@dataclass(frozen=True, kw_only=True, repr=False)
class drain(Lasting):  # noqa: N801
    """A node is drained: its jobs continue, but no new jobs start on it."""

    rank: int

    def begin(self, flux: Instance) -> None:
        """Drain the node."""
        flux.rpc("resource.drain", {"targets": str(self.rank), "reason": _REASON, "mode": "update"}, rank=0)

    def end(self, flux: Instance) -> None:
        """Undrain the node, unless the code under test has done so."""
        with suppress(FluxError):
            flux.rpc("resource.undrain", {"targets": str(self.rank)}, rank=0)


# -- jobs


@dataclass(frozen=True, kw_only=True, repr=False)
class kill(OfJob):  # noqa: N801
    """A job's tasks receive a signal. The default is SIGKILL, which Linux sends when memory runs out."""

    signal: int = 9

    @property
    def is_fatal(self) -> bool:
        """Whether the signal is SIGKILL. A job may handle the others."""
        return self.signal == signal.SIGKILL

    def hit(self, flux: Instance, job_id: int) -> None:
        """Send the signal, once the tasks exist."""
        # The event log that Job.kill() reads may lag behind the journal.
        with suppress(LookupError):
            flux.client.jobs.wait_event(job_id, "start", timeout=flux.settings.timeout)
        flux.job(job_id).kill(self.signal)


@dataclass(frozen=True, kw_only=True, repr=False)
class preempt(OfJob):  # noqa: N801
    """A job is preempted by a more important one: it gets a ``preempt`` exception."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Raise the exception."""
        payload = {"id": job_id, "type": "preempt", "severity": 0, "note": _REASON}
        flux.rpc("job-manager.raise", payload)


@dataclass(frozen=True, kw_only=True, repr=False)
class time_out(OfJob):  # noqa: N801
    """A job reaches its time limit: it gets a ``timeout`` exception."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Change the time limit of the job, so that it expires as soon as possible."""
        resources = json.loads(flux.client.jobs.lookup(job_id, "R")["R"])
        for margin in _MARGINS:
            duration = time_of(flux) - resources["execution"]["starttime"] + margin
            try:
                flux.client.jobs.update(job_id, {"attributes.system.duration": duration})
            except FluxError as error:
                # Flux rejects a limit that has passed by the time the request arrives.
                if "in the past" not in str(error) or margin == _MARGINS[-1]:
                    raise
            else:
                return


@dataclass(frozen=True, kw_only=True, repr=False)
class hold(OfJob, Lasting):  # noqa: N801
    """A submitted job is held: it does not start, even if resources are free. Jobs that have started are not held."""

    @property
    def is_fatal(self) -> bool:
        """False: the job only starts later."""
        return False

    def can_hit(self, job: KnownJob) -> bool:
        """Whether the job is waiting. Raises TooLate if it has started."""
        if job.state >= RUN:
            raise TooLate(STARTED)
        return job.state != NEW

    def hit(self, flux: Instance, job_id: int) -> None:
        """Set the urgency to 0, and wait until this change is in the job's event log, which :meth:`end` reads."""
        flux.client.jobs.urgency(job_id, URGENCY_HOLD)
        flux.client.jobs.wait_event(job_id, "urgency")

    def end(self, flux: Instance) -> None:
        """Restore the urgency that the job had before the fault, unless the code under test has set another one."""
        # The job may have been canceled, purged, or released and started.
        with suppress(FluxError):
            urgencies = self._urgencies(flux, self.job_id)
            if urgencies[-1] == URGENCY_HOLD:
                flux.client.jobs.urgency(self.job_id, urgencies[-2])

    def is_undone(self, flux: Instance) -> bool:
        """Whether the job is no longer held. If it were held twice, :meth:`end` would restore the urgency 0."""
        return self._urgencies(flux, self.job_id)[-1] != URGENCY_HOLD

    def _urgencies(self, flux: Instance, job_id: int) -> list[int]:
        """All urgencies that the job has had, the present one last."""
        log = decode_eventlog(flux.client.jobs.lookup(job_id, "eventlog")["eventlog"])
        return [event["context"]["urgency"] for event in log if event["name"] in ("submit", "urgency")]


# -- queues


@dataclass(frozen=True, kw_only=True, repr=False)
class refuse(Lasting):  # noqa: N801
    """The instance accepts no new jobs: submissions fail."""

    def begin(self, flux: Instance) -> None:
        """Disable all queues."""
        flux.rpc("job-manager.queue-enable", {"enable": False, "reason": _REASON, "all": True}, rank=0)

    def end(self, flux: Instance) -> None:
        """Enable all queues."""
        flux.rpc("job-manager.queue-enable", {"enable": True, "all": True}, rank=0)


@dataclass(frozen=True, kw_only=True, repr=False)
class stop_queue(Lasting):  # noqa: N801
    """All queues are stopped: submitted jobs wait."""

    def begin(self, flux: Instance) -> None:
        """Stop all queues."""
        flux.rpc("job-manager.queue-start", {"start": False, "reason": _REASON, "all": True}, rank=0)

    def end(self, flux: Instance) -> None:
        """Start all queues."""
        flux.rpc("job-manager.queue-start", {"start": True, "all": True}, rank=0)


# -- the instance as a whole


@dataclass(frozen=True, kw_only=True, repr=False)
class disconnect(Fault):  # noqa: N801
    """All clients lose their connection to rank 0. They can reconnect immediately. Jobs continue.

    This needs embedded brokers.
    """

    needs_embedded = True

    def begin(self, flux: Instance) -> None:
        """Close the connections of all clients, except those of the plugin."""
        self.ask_embedded(flux, "connector-local.disconnect-all")


@dataclass(frozen=True, kw_only=True, repr=False)
class slow(Lasting):  # noqa: N801
    """Rank 0 delays each response to a client. ``by`` is the delay, in the time of the instance.

    Responses to the plugin itself are not delayed. This needs embedded brokers.
    """

    by: Delay = "30s"

    needs_embedded = True

    @property
    def effect(self) -> object:
        """The same for all delays, because an instance has only one."""
        return slow

    def outlast(self, flux: Instance) -> None:
        """Apply this delay again, instead of that of the fault that has ended."""
        self.begin(flux)

    def begin(self, flux: Instance) -> None:
        """Make rank 0 delay its answers."""
        self.ask_embedded(flux, "connector-local.slow", {"seconds": seconds_of(self.by)})
        expect_late_answers(flux.uri, is_late=True)

    def end(self, flux: Instance) -> None:
        """Make rank 0 answer without delay again."""
        self.ask_embedded(flux, "connector-local.slow", {"seconds": 0.0})
        expect_late_answers(flux.uri, is_late=False)


@dataclass(frozen=True, kw_only=True, repr=False)
class fill_disk(Lasting):  # noqa: N801
    """The disk of rank 0 is full. New data stays in memory.

    Commands that must write to the disk fail: ``flux kvs put --sync``, ``flux content flush``. This needs embedded
    brokers.
    """

    needs_embedded = True

    def begin(self, flux: Instance) -> None:
        """Let the content store fail as on a full disk."""
        self.ask_embedded(flux, "content-backing.fill", {"full": True})
        flux.lifecycle.has_full_disk = True

    def end(self, flux: Instance) -> None:
        """Let the content store write to the disk again."""
        self.ask_embedded(flux, "content-backing.fill", {"full": False})
        flux.lifecycle.has_full_disk = False


@dataclass(frozen=True, kw_only=True, repr=False)
class expire(Fault):  # noqa: N801
    """The instance reaches its own time limit: its jobs are canceled, and it exits. No other fault can follow."""

    @property
    def is_last(self) -> bool:
        """Always True: this fault ends the instance."""
        return True

    def begin(self, flux: Instance) -> None:
        """Send SIGTERM to rank 0, as Flux does at a real time limit, and wait until all brokers have ended."""
        with outlive():
            flux.brokers[0].kill(signal.SIGTERM)
            for broker in flux.brokers:
                broker.wait()

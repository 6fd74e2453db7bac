"""The classes of faults that can be caused in an instance, such as a lost node or a killed job.

A fault is shown as the call that creates it: ``drain(rank=2, at="3m")``. Each class begins and ends its fault
with the requests that an administrator, or Flux itself, would send on a cluster.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, fields
from signal import SIGTERM
from typing import Any

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.job_state import RUN, URGENCY_HOLD
from pytest_flux.simtime.clock import ClockError, Delay, seconds_of
from pytest_flux.simtime.patches import expect_late_answers, outlive
from pytest_flux.system.unpatched import time

Instance = Any
"""A FluxInstance. We do not import this type, because its module imports ours."""

_REASON = "a bad day"
"""The reason that Flux shows for drained nodes and stopped queues."""

_WHEN = ("at", "when", "lasts")
"""The fields that all faults have. They are shown last, and only if they are not the default."""

_TOO_LATE = ("is inactive", "is not running", "resources are allocated")
"""Words of Flux's errors for requests about a job that has started or ended."""


def as_text(delay: Delay) -> str:
    """A delay as text, such as "3m", with its exact value."""
    seconds = seconds_of(delay)
    for unit, length in (("h", 3600), ("m", 60), ("s", 1)):
        if seconds and seconds % length == 0:
            return f"{seconds / length:.0f}{unit}"
    return f"{seconds:g}s" if seconds == float(f"{seconds:g}") else f"{seconds!r}s"


def time_of(flux: Instance) -> float:
    """The time of an instance, in seconds since the epoch. For a real Flux, this is the time of the system."""
    try:
        return float(flux.clock.now().timestamp())
    except ClockError:
        return time.time()


@dataclass(frozen=True, kw_only=True, repr=False)
class Fault:
    """Base class of faults. Without ``at`` and ``when``, a fault happens at once.

    ``at`` is a delay, counted from the first use of ``flux_instance.faults``. ``when`` is a function that gets the
    instance: the fault happens once the function returns a true value. The function is called after each event in the
    instance. A change in the tested code alone does not cause a call. With both, ``when`` is called only after the
    delay.
    """

    at: Delay | None = None
    when: Callable[[Instance], object] | None = None

    def __post_init__(self) -> None:
        for name in ("at", "by", "lasts"):
            if (delay := getattr(self, name, None)) is not None:
                object.__setattr__(self, name, as_text(delay))

    def __repr__(self) -> str:
        own = [(field.name, getattr(self, field.name)) for field in fields(self) if field.name not in _WHEN]
        times = [
            (field.name, getattr(self, field.name))
            for field in fields(self)
            if field.name in _WHEN and getattr(self, field.name) != field.default
        ]
        words = [
            f'{name}="{value}"' if isinstance(value, str) else f"{name}={value!r}" for name, value in own + times
        ]
        return f"{type(self).__name__}({', '.join(words)})"

    def is_ready(self, flux: Instance) -> bool:
        """Whether the fault can happen now. Otherwise, it happens as soon as it can."""
        del flux
        return True

    @property
    def is_last(self) -> bool:
        """Whether the fault ends the instance, so that no other fault can follow."""
        return False

    def begin(self, flux: Instance) -> None:
        """Cause the fault."""
        raise NotImplementedError

    def ask_embedded(self, flux: Instance, topic: str, payload: dict[str, Any] | None = None) -> None:
        """Send a request that only embedded brokers know."""
        try:
            flux.rpc(topic, payload)
        except FluxError as error:
            if error.errnum != errno.ENOSYS:
                raise
            text = f'{self!r} needs embedded brokers: start the instance with broker="embedded"'
            raise FluxError(errno.ENOSYS, text) from None

    def end(self, flux: Instance) -> None:
        """End the fault and repair its damage, for example start a killed broker again."""

    @property
    def effect(self) -> object:
        """A value that is equal for two faults with the same effect, whatever their times are."""
        return type(self), [getattr(self, field.name) for field in fields(self) if field.name not in _WHEN]

    def outlast(self, flux: Instance) -> None:
        """Called if another fault with the same effect has ended, and this one still lasts."""

    def is_undone(self, flux: Instance) -> bool:
        """Whether the tested code may have repaired the damage of an equal fault that still lasts."""
        del flux
        return True


@dataclass(frozen=True, kw_only=True, repr=False)
class Lasting(Fault):
    """A fault that ends after some time; with ``lasts=None`` it does not end."""

    lasts: Delay | None = "1h"


@dataclass(frozen=True, kw_only=True, repr=False)
class OfJob(Fault):
    """A fault of one job. ``job`` is its number in the order of submission, from 1.

    If the job does not run yet, the fault happens when the job starts. If the job has already ended, nothing happens.
    """

    job: int

    def _find(self, flux: Instance) -> dict[str, Any]:
        jobs = sorted(flux.client.jobs.list(["state"]), key=lambda job: int(job["id"]))
        return jobs[self.job - 1] if 0 < self.job <= len(jobs) else {"state": 0}

    def is_ready(self, flux: Instance) -> bool:
        """Whether the job runs or has ended."""
        return bool(self._find(flux)["state"] >= RUN)

    def can_hit(self, state: int) -> bool:
        """Whether the fault can happen to a job in this state."""
        return state == RUN

    def begin(self, flux: Instance) -> None:
        """Cause the fault, if it can happen in the present state of the job."""
        job = self._find(flux)
        if self.can_hit(job["state"]):
            try:
                self.hit(flux, int(job["id"]))
            except FluxError as error:
                # Ignore the error if the job has started or ended since we listed it.
                if not any(words in str(error) for words in _TOO_LATE):
                    raise

    def hit(self, flux: Instance, job_id: int) -> None:
        """Let this fault happen to a job."""
        raise NotImplementedError


# -- nodes


@dataclass(frozen=True, kw_only=True, repr=False)
class lose(Lasting):  # noqa: N801
    """A node dies, with everything that runs on the node. When the fault ends, the node boots again."""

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
            flux.rpc("resource.monitor-waitup", {"up": flux.size - len(flux.killed)}, rank=0)

    def _switch_fake_node(self, flux: Instance, *, on: bool) -> bool:
        """Switch the node on or off, and return True, if the instance has fake nodes."""
        if flux.settings.cluster is None and "fake-resources" not in flux.settings.conf:
            return False
        self.ask_embedded(flux, "resource.fake-power", {"rank": self.rank, "on": on})
        return True


@dataclass(frozen=True, kw_only=True, repr=False)
class drain(Lasting):  # noqa: N801
    """A node is drained: its jobs continue, but no new jobs start on the node."""

    rank: int

    def begin(self, flux: Instance) -> None:
        """Drain the node."""
        flux.rpc("resource.drain", {"targets": str(self.rank), "reason": _REASON, "mode": "update"}, rank=0)

    def end(self, flux: Instance) -> None:
        """Undrain the node, unless the tested code has done so."""
        with suppress(FluxError):
            flux.rpc("resource.undrain", {"targets": str(self.rank)}, rank=0)


# -- jobs


@dataclass(frozen=True, kw_only=True, repr=False)
class kill(OfJob):  # noqa: N801
    """The tasks of a job get a signal. The default is SIGKILL, which Linux sends when memory runs out."""

    signal: int = 9

    def hit(self, flux: Instance, job_id: int) -> None:
        """Send the signal."""
        flux.client.jobs.kill(job_id, self.signal)


@dataclass(frozen=True, kw_only=True, repr=False)
class preempt(OfJob):  # noqa: N801
    """A job has to make room for a more important one: it gets the exception ``preempt``."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Raise the exception."""
        payload = {"id": job_id, "type": "preempt", "severity": 0, "note": _REASON}
        flux.rpc("job-manager.raise", payload)


@dataclass(frozen=True, kw_only=True, repr=False)
class time_out(OfJob):  # noqa: N801
    """A job reaches its time limit: it gets the exception ``timeout``."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Change the time limit of the job, so that the job reaches the limit in a second."""
        ran = time_of(flux) - flux.job(job_id).info()["t_run"]
        flux.rpc("job-manager.update", {"id": job_id, "updates": {"attributes.system.duration": ran + 1.0}})


@dataclass(frozen=True, kw_only=True, repr=False)
class hold(OfJob, Lasting):  # noqa: N801
    """A submitted job is held: it does not start, even if resources are free. Jobs that have started are not held."""

    def is_ready(self, flux: Instance) -> bool:
        """Whether the job has been submitted."""
        return bool(self._find(flux)["state"])

    def can_hit(self, state: int) -> bool:
        """Whether the job is waiting."""
        return 0 < state < RUN

    def hit(self, flux: Instance, job_id: int) -> None:
        """Set the urgency to 0, and wait until this change is in the job's event log, which :meth:`end` reads."""
        flux.client.jobs.urgency(job_id, URGENCY_HOLD)
        flux.client.jobs.wait_event(job_id, "urgency")

    def end(self, flux: Instance) -> None:
        """Restore the urgency that the job had before the fault, unless the tested code has set another one."""
        job = self._find(flux)
        if self.can_hit(job["state"]):
            urgencies = self._urgencies(flux, job["id"])
            if urgencies[-1] == URGENCY_HOLD:
                flux.client.jobs.urgency(job["id"], urgencies[-2])

    def is_undone(self, flux: Instance) -> bool:
        """Whether the job is no longer held. If it were held twice, :meth:`end` would restore the urgency 0."""
        return self._urgencies(flux, self._find(flux)["id"])[-1] != URGENCY_HOLD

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
    """All clients lose their connection to rank 0. They can connect again at once. Jobs continue.

    This needs embedded brokers.
    """

    def begin(self, flux: Instance) -> None:
        """Close the connections of all clients, except those of the plugin."""
        self.ask_embedded(flux, "connector-local.disconnect-all")


@dataclass(frozen=True, kw_only=True, repr=False)
class slow(Lasting):  # noqa: N801
    """Rank 0 delays each answer to a client. ``by`` is the delay, in the time of the instance.

    Answers to the plugin itself are not delayed. This needs embedded brokers.
    """

    by: Delay = "30s"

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

    def begin(self, flux: Instance) -> None:
        """Let the content store fail as on a full disk."""
        self.ask_embedded(flux, "content-backing.fill", {"full": True})
        flux.has_full_disk = True

    def end(self, flux: Instance) -> None:
        """Let the content store write to the disk again."""
        self.ask_embedded(flux, "content-backing.fill", {"full": False})
        flux.has_full_disk = False


@dataclass(frozen=True, kw_only=True, repr=False)
class expire(Fault):  # noqa: N801
    """The instance reaches its own time limit: its jobs are canceled, and it ends. No other fault can follow."""

    @property
    def is_last(self) -> bool:
        """Always True: this fault ends the instance."""
        return True

    def begin(self, flux: Instance) -> None:
        """Send SIGTERM to rank 0, as Flux does at a real time limit, and wait until all brokers have ended."""
        with outlive():
            flux.brokers[0].kill(SIGTERM)
            for broker in flux.brokers:
                broker.wait()

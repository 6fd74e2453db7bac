"""The classes of faults that can be caused in an instance, such as a lost node or a killed job.

A fault is shown as the call that creates it: ``drain(rank=2, at="3m")``. Each class begins and ends its fault
with the requests that an administrator, or Flux itself, would send on a cluster.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Any

from pytest_flux.client.control_connection import SPARE
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.job_state import NEW, RUN, URGENCY_HOLD
from pytest_flux.simtime.clock import ClockError, Delay, seconds_of
from pytest_flux.simtime.patches import expect_late_answers, outlive
from pytest_flux.system.unpatched import signal, time

if TYPE_CHECKING:
    from pytest_flux.client.jobs import HasId
    from pytest_flux.injection.journal import KnownJob

    JobSelector = int | str | HasId

Instance = Any
"""A FluxInstance. We do not import this type, because its module imports ours."""

_REASON = "a bad day"
"""The reason that Flux shows for drained nodes and stopped queues."""

_WHEN = ("at", "after_job", "when", "lasts")
"""The fields that all faults have. They are shown last, and only if they are not the default."""

_FINISHED, _STARTED = "the job had already finished", "the job had already started"
_TOO_LATE = {
    **dict.fromkeys(("is inactive", "is not running", "unknown job", "No such file"), _FINISHED),
    "resources are allocated": _STARTED,
}
"""Words in Flux's errors for requests that come too late, and what we tell the user."""

_MARGINS = (3e-7, 0.05, 0.2, 1.0)
"""Seconds from now at which we try to put a time limit. Only a clock that stands still accepts the first."""


class TooLate(Exception):
    """The job has left the states in which the fault can happen."""


def as_text(delay: Delay) -> str:
    """A delay as text, such as "3m", with its exact value."""
    seconds = seconds_of(delay)
    for unit, length in (("h", 3600), ("m", 60), ("s", 1)):
        if seconds and seconds % length == 0:
            return f"{seconds / length:.0f}{unit}"
    return f"{seconds:g}s" if seconds == float(f"{seconds:g}") else f"{seconds!r}s"


def has_clock(flux: Instance) -> bool:
    """Whether the instance has a virtual clock."""
    try:
        return bool(flux.clock)
    except ClockError:
        return False


def _selector(kind: str, name: str, value: object) -> int | str:
    """Normalize the argument that names a job. Raises TypeError or ValueError if it can never match."""
    found = getattr(value, "id", value)
    if isinstance(found, str) and found.isascii() and found.isdigit():
        found = int(found)
    text = f"{kind}({name}={value!r}): expected a Job, a job id, a job name, or a job number counting from 1"
    if isinstance(found, bool) or not isinstance(found, (int, str)):
        raise TypeError(text)
    if not found or (isinstance(found, int) and not 0 < found < 1 << 64):
        raise ValueError(text)
    return int(found) if isinstance(found, int) else found


def time_of(flux: Instance) -> float:
    """The time of an instance, in seconds since the epoch. For a real Flux, this is the time of the system."""
    try:
        return float(flux.clock.now().timestamp())
    except ClockError:
        return time.time()


@dataclass(frozen=True, kw_only=True, repr=False)
class Fault:
    """Base class of faults. A fault happens immediately, or as soon as all of the following that are given allow it.

    ``at`` is a delay, counted from the first use of ``flux_instance.faults``. ``after_job`` is a job that must have
    started: a Job, an id, a name or a number. ``when`` is a function that takes the instance and must return a true
    value. It is called after each event in the instance; a change in the code under test alone does not trigger it.
    """

    at: Delay | None = None
    after_job: JobSelector | None = None
    when: Callable[[Instance], object] | None = None

    needs_embedded = False

    def __post_init__(self) -> None:
        for name in ("at", "by", "lasts"):
            if (delay := getattr(self, name, None)) is not None:
                object.__setattr__(self, name, as_text(delay))
        kind = type(self).__name__
        if self.after_job is not None:
            object.__setattr__(self, "after_job", _selector(kind, "after_job", self.after_job))
        if isinstance(self, OfJob):
            object.__setattr__(self, "job", _selector(kind, "job", self.job))
        if self.when is not None and not callable(self.when):
            raise TypeError(f"{kind}(when={self.when!r}): expected a function that takes the instance")

    def __repr__(self) -> str:
        own = [(field.name, getattr(self, field.name)) for field in fields(self) if field.name not in _WHEN]
        times = [
            (field.name, getattr(self, field.name))
            for field in fields(self)
            if field.name in _WHEN and getattr(self, field.name) != field.default
        ]
        words = [
            f"{name}={json.dumps(value, ensure_ascii=False)}" if isinstance(value, str) else f"{name}={value!r}"
            for name, value in own + times
        ]
        return f"{type(self).__name__}({', '.join(words)})"

    @property
    def jobs(self) -> list[int | str]:
        """The numbers, ids and names of the jobs that the fault depends on."""
        return [job for job in (self.after_job, getattr(self, "job", None)) if isinstance(job, (int, str))]

    @property
    def is_fatal(self) -> bool:
        """Whether a job that this fault has hit cannot succeed."""
        return False

    def validate(self, flux: Instance) -> None:
        """Raise an error if the fault is impossible in this instance. This must have no effect."""
        if self.needs_embedded:
            # The plugin's connections are spared already, so the request changes nothing.
            self.ask_embedded(flux, SPARE)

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
    """A fault of one job. It waits until the job has started; if the job has already finished, it does not happen.

    ``job`` is a Job, a job id, a job name, or the job's number in the order of submission, counting from 1. A name
    selects the oldest unfinished job of that name.
    """

    job: JobSelector

    @property
    def is_fatal(self) -> bool:
        """Whether a job that this fault has hit cannot succeed."""
        return True

    def can_hit(self, job: KnownJob) -> bool:
        """Whether the fault can happen to the job now. Raises TooLate if it never will."""
        if job.state > RUN:
            raise TooLate(_FINISHED)
        return job.has_started

    @property
    def job_id(self) -> int:
        """The id of the job. The plan replaces ``job`` by the id before it calls :meth:`begin`."""
        assert isinstance(self.job, int)
        return self.job

    def begin(self, flux: Instance) -> None:
        """Cause the fault. Raises TooLate if the job has started or finished since its last event."""
        try:
            self.hit(flux, self.job_id)
        except FluxError as error:
            for words, reason in _TOO_LATE.items():
                if words in str(error):
                    raise TooLate(reason) from None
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
            flux.rpc("resource.monitor-waitup", {"up": flux.size - len(flux.lifecycle.killed)}, rank=0)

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
    """A job has to make room for a more important one: it gets the exception ``preempt``."""

    def hit(self, flux: Instance, job_id: int) -> None:
        """Raise the exception."""
        payload = {"id": job_id, "type": "preempt", "severity": 0, "note": _REASON}
        flux.rpc("job-manager.raise", payload)


@dataclass(frozen=True, kw_only=True, repr=False)
class time_out(OfJob):  # noqa: N801
    """A job reaches its time limit: it gets the exception ``timeout``."""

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
            raise TooLate(_STARTED)
        return job.state != NEW

    def hit(self, flux: Instance, job_id: int) -> None:
        """Set the urgency to 0, and wait until this change is in the job's event log, which :meth:`end` reads."""
        flux.client.jobs.urgency(job_id, URGENCY_HOLD)
        flux.client.jobs.wait_event(job_id, "urgency")

    def end(self, flux: Instance) -> None:
        """Restore the urgency that the job had before the fault, unless the tested code has set another one."""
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
    """All clients lose their connection to rank 0. They can connect again at once. Jobs continue.

    This needs embedded brokers.
    """

    needs_embedded = True

    def begin(self, flux: Instance) -> None:
        """Close the connections of all clients, except those of the plugin."""
        self.ask_embedded(flux, "connector-local.disconnect-all")


@dataclass(frozen=True, kw_only=True, repr=False)
class slow(Lasting):  # noqa: N801
    """Rank 0 delays each answer to a client. ``by`` is the delay, in the time of the instance.

    Answers to the plugin itself are not delayed. This needs embedded brokers.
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
    """The instance reaches its own time limit: its jobs are canceled, and it ends. No other fault can follow."""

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

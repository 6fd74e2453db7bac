"""An instance that somebody else started: an enclosing instance, a cluster, another worker, an earlier run.

``jobs`` omits the purged jobs of such an instance, and stand-ins run only on the host where pytest runs. After the
module ``job-ingest`` is reloaded, new job ids can be lower than old ones, so ``jobs`` takes the test's jobs for
earlier ones. The ``Job`` objects from ``submit()`` still work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from pytest_flux.client.system_instance import is_default
from pytest_flux.environment import login_node
from pytest_flux.instance.broker_run import BrokerRun
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.history.epochs import Epoch
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.log import InstanceLog, LogText, tail
from pytest_flux.instance.settings import COUNTS, Settings
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import decode_entry, format_stderr, format_timestamp
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.instance.brokers import BrokerHandle

_INTERVAL = 0.01
# The limit, in seconds, for getting the log for a report.
_LOG_TIMEOUT = 2.0


class AttachedRun(BrokerRun):
    """Our connection to the instance at ``uri``. It has no session, so it signals and observes no process."""

    def __init__(self, get_settings: Callable[[], Settings], output: InstanceLog, uri: str, *, is_ours: bool) -> None:
        super().__init__(get_settings, output)
        self._uri = uri
        self._is_ours = is_ours
        self.is_reused = True

    def variables(self) -> dict[str, str]:
        """See BrokerRun. A test that asks for the guest role gets no FLUX_URI on a real login node either."""
        earlier = self._variables
        variables = super().variables()
        if variables is not earlier and self._get_settings().role == "guest" and is_default(self.client):
            variables.update({login_node.SYSTEM_URI: self.uri, login_node.IS_REAL: "1"})
        return variables

    def engine(self) -> str | None:
        """See BrokerRun."""
        return super().engine() if self._is_ours else None

    @property
    def is_running(self) -> bool:
        """Whether we are connected to the instance."""
        return bool(self.connections)

    @property
    def rundir(self) -> str:
        """The directory of the instance's sockets."""
        return os.path.dirname(self._uri.removeprefix("local://")) if self._is_ours else self.client.getattr("rundir")

    @property
    def uri(self) -> str:
        """The URI that we are attached to."""
        return self._uri

    @property
    def log(self) -> LogText:
        """The output of the instance if we know its file, else the log that rank 0 has in memory."""
        if self.output.path is not None or not self.is_running:
            return super().log
        return LogText("\n".join(self._dmesg(0.0, self.timeout)))

    def log_since(self, position: int, started: float) -> str:
        """The output since ``position`` in the log file; if there is no file, the log of rank 0 since ``started``."""
        if self.output.path is not None or not self.is_running:
            return super().log_since(position, started)
        return "\n".join(self._dmesg(started, _LOG_TIMEOUT))

    def _dmesg(self, started: float, timeout: float) -> Iterator[str]:
        """The log that rank 0 has in memory, since a time, in the format that brokers print."""
        rpc = self.client.rpc("log.dmesg", {"follow": False}, nodeid=0, streaming=True, timeout=timeout)
        first = format_timestamp(started)
        while True:
            try:
                entry = decode_entry(rpc.get_text())
            except FluxError:
                return
            except ProtocolError:
                # Skip log entries without a valid header.
                continue
            if entry.timestamp >= first:
                yield format_stderr(entry, local=True)


class AttachedLifecycle(Lifecycle):
    """The instance at ``uri``. ``start`` waits until it runs; ``stop`` only closes our connections.

    ``log`` is the file with the instance's output, if known. Operations that would harm the instance are refused
    unless it ``is_ours``.
    """

    def __init__(self, uri: str, settings: Settings, *, log: str | None = None, is_ours: bool = False) -> None:
        self._uri = uri
        self.is_ours = is_ours
        super().__init__(settings, output=InstanceLog(log))

    def _make_run(self, output: InstanceLog) -> BrokerRun:
        return AttachedRun(lambda: self.settings, output, self._uri, is_ours=self.is_ours)

    def begin(self) -> None:
        """Do nothing: the instance has already been started."""

    def start(self) -> None:
        """Wait until the instance runs. Raises InstanceError."""
        if self.run.is_over:
            self.run.disconnect()
            # The log stays closed, which tells the plugin that a lease has been given up.
            self.run = self._make_run(self.run.output)
        deadline = time.monotonic() + self.settings.timeout
        while True:
            try:
                self.client.rpc("state-machine.wait").get(max(deadline - time.monotonic(), 0))
                break
            except (FluxError, OSError) as error:
                self.run.disconnect()
                # Retry: an instance that is starting does not report when it accepts clients.
                if (
                    not self._may_be_starting
                    or isinstance(error, (FluxError, TimeoutError))
                    or time.monotonic() > deadline
                ):
                    self._disconnect()
                    raise InstanceError(f"instance at {self.uri}: {error}\n{tail(self.run.log)}") from None
            time.sleep(_INTERVAL)
        self.run.size = self.client.size
        self._enter_run(None)
        self.injected.resume_programs()

    @property
    def _may_be_starting(self) -> bool:
        """Whether another process may still be starting the instance."""
        return self.is_ours

    def finish_stop(self) -> None:
        """Close our copy of the log."""
        self._end()

    def end_faults(self, *, of_fixtures: bool = True) -> None:
        """Also undo the faults, because the instance keeps running. After a stop, connect again for that.

        Without ``of_fixtures``, spare those that a wide fixture has added.
        """
        if (owners := self.injected.owners) is None:
            return
        if of_fixtures:
            owners.release_all()
        was_connected = self.is_running
        try:
            # A restoration first cancels the jobs that a fault has held back, so leave those faults to it.
            owners.undo(releases_jobs=not self.can_be_restored)
        finally:
            if not was_connected:
                self.run.disconnect()

    def move_to(self, uri: str, log: str | None) -> None:
        """After a stop, prepare to attach to another instance."""
        self._uri = uri
        self.run = self._make_run(InstanceLog(log))
        self.epoch = Epoch()

    @property
    def can_be_restored(self) -> bool:
        """False: the instance belongs to others, or others use it at the same time."""
        return False

    @property
    def brokers(self) -> Sequence[BrokerHandle]:
        """The brokers, by rank. Raises InstanceError if the instance is not ours."""
        if not self.is_ours:
            raise InstanceError(
                f"brokers of {self.uri}: this instance was not started for tests, so its brokers cannot be controlled"
            )
        return super().brokers


def offered_counts(instance: FluxInstance) -> dict[str, int]:
    """The ``cores`` and ``gpus`` of each node of an instance; empty if its nodes differ, or it does not tell."""
    try:
        nodes = ResourceSet.decode(instance.client.rpc("resource.status", nodeid=0).get()["R"]).nodes.values()
    except FluxError, ProtocolError:
        return {}
    counts = {(node.cores.bit_count(), node.gpus.bit_count()) for node in nodes}
    return dict(zip(COUNTS, counts.pop(), strict=True)) if len(counts) == 1 else {}


def attached_instance(uri: str, settings: Settings) -> FluxInstance:
    """Return an object for the existing instance at ``uri``. Its ``start()`` connects to the instance."""
    return FluxInstance(lifecycle=AttachedLifecycle(uri, settings))

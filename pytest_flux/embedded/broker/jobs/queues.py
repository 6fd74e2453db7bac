"""Queues (RFC 33): the anonymous queue, or those that ``[queues]`` defines (flux-core's job-manager/queues.c)."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable
from typing import Any

from pytest_flux.protocol.config_tables import overlaid, queue_table
from pytest_flux.protocol.errors import FluxError


class Queue:
    """One queue. While it is enabled, jobs may be submitted to it; while it is started, they are scheduled.

    A virtual queue has a ``parent``. Its jobs are scheduled together with those of the parent, if both queues are
    started.
    """

    def __init__(self, name: str | None) -> None:
        self.name = name
        self.requires: list[str] | None = None
        self.parent: Queue | None = None
        self.is_enabled = True
        self.disable_reason: str | None = None
        # As in flux-core, named queues are stopped until `flux queue start` is called.
        self.is_started = self.is_started_sticky = name is None
        self.stop_reason: str | None = None

    @property
    def is_open(self) -> bool:
        """Whether the queue's jobs are scheduled."""
        return self.is_started and (self.parent is None or self.parent.is_started)

    def status(self, *, scheduler_is_online: bool) -> dict[str, Any]:
        """``{enable, start, disable_reason?, stop_reason?}``; for a virtual queue also ``{parent, blocked?}``."""
        start, stop_reason, blocked = self.is_open, self.stop_reason, None
        if not scheduler_is_online:
            start, stop_reason, blocked = False, "Scheduler is offline", "scheduler"
        elif self.parent is not None and self.is_started and not start:
            stop_reason, blocked = f"parent queue '{self.parent.name}' is stopped", "parent"
        status: dict[str, Any] = {"enable": self.is_enabled, "start": start}
        if self.parent is not None:
            status["parent"] = self.parent.name
            if blocked is not None and self.is_started:
                status["blocked"] = blocked
        if not self.is_enabled and self.disable_reason is not None:
            status["disable_reason"] = self.disable_reason
        if not start and stop_reason is not None:
            status["stop_reason"] = stop_reason
        return status

    def save(self) -> dict[str, Any]:
        """The state of the queue for the checkpoint."""
        saved: dict[str, Any] = {"enable": self.is_enabled, "start": self.is_started_sticky}
        if self.name is not None:
            saved["name"] = self.name
        if not self.is_enabled:
            saved["disable_reason"] = self.disable_reason
        if not self.is_started_sticky and self.stop_reason is not None:
            saved["stop_reason"] = self.stop_reason
        return saved


class Queues:
    """All queues. ``changed`` is called with each queue that was started or stopped."""

    def __init__(self, config: dict[str, Any], changed: Callable[[Queue], None]) -> None:
        # Either the named queues, or the anonymous one under the key None.
        self._queues: dict[str | None, Queue] = {}
        self._changed = changed
        self.configure(config)
        if (config.get("fake-resources") or {}).get("start-queues"):
            # On the site, an administrator has started the queues long ago.
            for queue in self._queues.values():
                queue.is_started = queue.is_started_sticky = True

    def configure(self, config: dict[str, Any]) -> None:
        """Apply ``[queues]`` from a configuration that was checked. Existing queues keep their state.

        As in flux-core, the jobs of a removed queue stay active, and still get resources. When the last named queue
        is removed, a new anonymous queue is created, enabled and started.
        """
        tables = config.get("queues") or {}
        queues = {name: self._queues.get(name) or Queue(name) for name in tables or [None]}
        for name, table in tables.items():
            queues[name].requires = queue_table(config, name).get("requires")
            queues[name].parent = queues.get(table.get("parent"))
        self._queues = queues
        self.settings = _settings(config)
        self._stops_on_restart = bool((config.get("job-manager") or {}).get("stop-queues-on-restart"))

    @property
    def names(self) -> list[str]:
        """The names of the queues; empty if there is only the anonymous one."""
        return [name for name in self._queues if name is not None]

    @property
    def parents(self) -> dict[str, str | None]:
        """The parent of each virtual queue."""
        return {name: parent.name for name in self.names if (parent := self._queues[name].parent) is not None}

    def find(self, name: str | None) -> Queue:
        """The queue with this name. Raises FluxError EINVAL, in flux-core's words, if there is none."""
        if name not in self._queues:
            text = "a named queue is required" if name is None else f"'{name}' is not a valid queue"
            raise FluxError(errno.EINVAL, text)
        return self._queues[name]

    def is_started(self, name: str | None) -> bool:
        """Whether the jobs of this queue are scheduled; False if the queue was removed."""
        queue = self._queues.get(name)
        return queue is not None and queue.is_open

    def check_submit(self, name: str | None) -> None:
        """Raise FluxError EINVAL unless the queue accepts jobs."""
        queue = self.find(name)
        if not queue.is_enabled:
            where = f" to {name}" if name else ""
            raise FluxError(errno.EINVAL, f"job submission{where} is disabled: {queue.disable_reason}")

    def _selected(self, name: str | None, *, everything: bool) -> Iterable[Queue]:
        if name is None and self.names:
            if not everything:
                raise FluxError(errno.EINVAL, "Use --all to apply this command to all queues")
            return list(self._queues.values())
        return [self.find(name)]

    def enable(self, name: str | None, *, enable: bool, reason: str | None, everything: bool) -> None:
        """Let queues accept jobs, or refuse them with a reason. Raises FluxError EINVAL if the reason is missing."""
        if not enable and reason is None:
            raise FluxError(errno.EINVAL, "reason is required for disable")
        for queue in self._selected(name, everything=everything):
            queue.is_enabled = enable
            queue.disable_reason = None if enable else reason

    def start(
        self, name: str | None, *, start: bool, reason: str | None, everything: bool, nocheckpoint: bool
    ) -> None:
        """Start or stop queues. Raises FluxError EINVAL if no queue is selected.

        With ``nocheckpoint``, a restart of the instance restores the previous state of the queues.
        """
        for queue in self._selected(name, everything=everything):
            queue.is_started = start
            queue.stop_reason = None if start else reason
            if not nocheckpoint:
                queue.is_started_sticky = start
            self._tell(queue)

    def halt(self) -> None:
        """Stop all queues until the instance is restarted. Stopped queues keep the reason why they were stopped."""
        for queue in self._queues.values():
            queue.is_started = False
            self._tell(queue)

    def _tell(self, queue: Queue) -> None:
        """Call ``changed`` for a queue and its virtual queues."""
        for changed in (queue, *(virtual for virtual in self._queues.values() if virtual.parent is queue)):
            self._changed(changed)

    def save(self) -> list[dict[str, Any]]:
        """The states of all queues for the checkpoint."""
        return [queue.save() for queue in self._queues.values()]

    def restore(self, saved: list[dict[str, Any]]) -> None:
        """Restore the states from :meth:`save`, for queues that still exist."""
        for entry in saved:
            queue = self._queues.get(entry.get("name"))
            if queue is None:
                continue
            queue.is_enabled = bool(entry.get("enable", True))
            queue.disable_reason = entry.get("disable_reason")
            queue.is_started = queue.is_started_sticky = bool(entry.get("start", True))
            queue.stop_reason = entry.get("stop_reason")
            if queue.is_started and self._stops_on_restart:
                queue.is_started = queue.is_started_sticky = False
                queue.stop_reason = "Automatically stopped due to restart"


def _settings(config: dict[str, Any]) -> dict[str, Any]:
    """The effective settings: ``{queues: [{name, parent?, requires?, policy?}], policy?, default_queue?}``."""
    queues, policy = [], config.get("policy") or {}
    for name in config.get("queues") or {}:
        table = queue_table(config, name)
        effective = overlaid(policy, table.get("policy") or {})
        queue = {
            "name": name,
            "parent": table.get("parent"),
            "requires": table.get("requires"),
            "policy": effective or None,
        }
        queues.append({key: value for key, value in queue.items() if value is not None})
    settings: dict[str, Any] = {"queues": queues}
    if policy:
        settings["policy"] = policy
    default = policy.get("jobspec", {}).get("defaults", {}).get("system", {}).get("queue")
    if default is not None:
        settings["default_queue"] = default
    return settings

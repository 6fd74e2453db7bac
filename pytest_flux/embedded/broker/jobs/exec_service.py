"""Let a client run the jobs instead of the broker, for example a simulator (flux-core's job-manager/start.c).

The client registers a service, and names it in ``job-manager.exec-hello``. From then on, each job is sent to
``SERVICE.start``, and the responses report the job's progress. The client must follow the job's events to learn of
exceptions.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError, ProtocolError

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.embedded.broker.jobs.start import Callbacks, Start
    from pytest_flux.protocol.message import Message


class ExecService:
    """An executor that passes jobs to the service of a client, once a client has offered one."""

    def __init__(self, router: Router, start: Start, report_error: Callable[[str], None]) -> None:
        self._router = router
        self._start = start
        self._report_error = report_error
        self._name = ""
        self._sender: str | None = None
        # Counts the lost services, whose late responses must be ignored.
        self._generation = 0

    def check(self) -> None:
        """Raise FluxError EINVAL if jobs are running, because another executor cannot take them over."""
        if self._start.has_executor and not self._start.is_idle:
            raise FluxError(errno.EINVAL)

    def use(self, name: str, sender: str) -> None:
        """Let a service run the jobs until the client ``sender`` disconnects."""
        if self._sender is not None:
            self._lose("replaced")
        self._name, self._sender = name, sender
        self._start.use(self)

    def forget(self, sender: str) -> None:
        """Called when the client ``sender`` has disconnected. If it ran the jobs, its service is no longer used."""
        if sender == self._sender:
            self._lose("disconnect")

    def _lose(self, note: str) -> None:
        self._sender = None
        self._generation += 1
        self._start.lose(note)

    def start(self, job: Job, resources: dict[str, Any], callbacks: Callbacks) -> None:
        """See Executor in start.py."""
        request = {
            "id": job.id,
            "userid": job.userid,
            "jobspec": job.jobspec,
            "reattach": job.was_started,
            "R": resources,
        }
        receive = partial(self._receive, self._generation, callbacks)
        self._router.rpc(f"{self._name}.start", request, receive, streaming=True)

    def terminate(self, job_id: int, kind: str, wait_status: int | None) -> None:
        """Do nothing: the client follows the job's events, and itself ends the job after an exception."""

    def expiration(self, job_id: int, expiration: float) -> None:
        """See Executor in start.py."""
        self._router.rpc(f"{self._name}.expiration", {"id": job_id, "expiration": expiration})

    def _receive(self, generation: int, callbacks: Callbacks, message: Message) -> None:
        if generation != self._generation:
            return
        if message.errnum:
            self._lose(f"start response error: {os.strerror(message.errnum)}")
            return
        try:
            response = message.json()
            self._follow(callbacks, response["type"], response["data"])
        except (ProtocolError, KeyError, TypeError) as error:
            self._report_error(f"start: malformed response of {self._name}: {error!r}")

    def _follow(self, callbacks: Callbacks, kind: str, data: dict[str, Any]) -> None:
        if kind == "start":
            callbacks.started(lambda: None)
        elif kind == "reattached":
            callbacks.reattached()
        elif kind == "exception":
            callbacks.exception(data["type"], data["severity"], data.get("note", ""))
        elif kind == "finish":
            callbacks.finished(data["status"])
        elif kind == "release":
            callbacks.released(data["ranks"], final=data["final"])
        else:
            raise ProtocolError("unknown type", kind)

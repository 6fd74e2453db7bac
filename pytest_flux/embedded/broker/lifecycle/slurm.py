"""Give the instance the time limit of the Slurm job in which it runs.

Like flux-core's slurm-expiration-sync, rank 0 asks squeue at startup and then once a minute, because an administrator
can change the limit. flux-core's first answer normally arrives while rc1 is still running. We start much faster, so
we wait for it: otherwise the first jobs would escape the limit.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.boot.recovery import is_recovery
from pytest_flux.protocol.stdlog import LOG_ERR
from pytest_flux.reactor.program import Process

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.reactor import Reactor

_PERIOD = 60.0
_TIMEOUT = 10.0
_JITTER = 5.0
"""Smaller changes of the expiration, in seconds, come from squeue's rounding and latency."""

_TIME_LEFT = re.compile(r"(?:(\d{1,9})-)?(?:(\d{1,9}):)?(\d{1,9}):(\d\d)")


def inherits_time_limit(attributes: Attributes) -> bool:
    """Whether this broker follows Slurm. A nested instance has its job's limit, and tests must be repeatable."""
    is_test_mode = os.environ.get("FLUX_START_URI") == f"local://{attributes.get('rundir')}/start"
    is_simulated = attributes.has_fake_nodes or "clock.mode" in attributes
    is_top_leader = attributes.get("rank") == "0" and "jobid" not in attributes
    return is_top_leader and not (is_test_mode or is_simulated or is_recovery(attributes))


def parse_time_left(text: str) -> int | None:
    """The seconds in squeue's ``[DAYS-][HOURS:]MINUTES:SECONDS``; None for anything else, such as UNLIMITED."""
    found = _TIME_LEFT.fullmatch(text.strip())
    if found is None:
        return None
    days, hours, minutes, seconds = map(int, found.groups("0"))
    return ((days * 24 + hours) * 60 + minutes) * 60 + seconds


def _name_of_job(jobid: str, environ: Mapping[str, str]) -> str:
    """The last task of an array has the array's id, for which squeue would list every task."""
    task = environ.get("SLURM_ARRAY_TASK_ID", "")
    return f"{jobid}_{task}" if environ.get("SLURM_ARRAY_JOB_ID") == jobid and task.isdecimal() else jobid


def _without_filters(environ: Mapping[str, str]) -> dict[str, str]:
    """Leave out the user's defaults for squeue, which may hide our job."""
    return {name: value for name, value in environ.items() if not name.startswith(("SQUEUE_", "SLURM_CLUSTERS"))}


class SlurmTimeLimit:
    """Keeps the expiration of the instance's resources equal to the end of the Slurm job ``jobid``."""

    def __init__(self, reactor: Reactor, router: Router, log: BrokerLog, jobid: str) -> None:
        self._reactor = reactor
        self._router = router
        self._log = log
        self._jobid = jobid
        self._expiration: float | None = None
        self._squeue: Process | None = None
        self._has_failed = False

    def start(self, ready: Callable[[], None]) -> None:
        """Start polling. Call ``ready`` when the first query has succeeded or failed."""
        if not self._jobid.isdecimal():
            self._fail("expected a number in SLURM_JOB_ID")
            ready()
            return
        # Programs that ask libyogrt for their remaining time must get that of their Flux job.
        os.environ["YOGRT_BACKEND"] = "flux"
        self._poll(ready)

    def close(self) -> None:
        """Kill squeue if it is running."""
        if self._squeue is not None:
            self._squeue.destroy()
            self._squeue = None

    def _poll(self, done: Callable[[], None] = lambda: None) -> None:
        stdout, stderr = bytearray(), bytearray()

        def ended(status: int) -> None:
            timeout.cancel()
            self._squeue = None
            if status:
                self._fail(f"squeue failed: {stderr.decode(errors='replace').strip()[:200]}")
            else:
                self._take(stdout.decode(errors="replace"))
            done()

        def timed_out() -> None:
            self.close()
            self._fail(f"squeue did not answer within {_TIMEOUT:g} s")
            done()

        self._reactor.call_later(_PERIOD, self._poll)
        command = ["squeue", "--noheader", f"--job={_name_of_job(self._jobid, os.environ)}", "-o", "%L"]
        try:
            self._squeue = Process(
                self._reactor,
                command,
                environ=_without_filters(os.environ),
                on_stdout=stdout.extend,
                on_stderr=stderr.extend,
                ended=ended,
                discard=True,
            )
        except OSError as error:
            self._fail(f"squeue: {error.strerror}")
            done()
        else:
            timeout = self._reactor.call_later(_TIMEOUT, timed_out)

    def _take(self, output: str) -> None:
        """Use the shortest time: a heterogeneous job has a line for each component."""
        lines = output.split()
        times = [left for left in map(parse_time_left, lines) if left is not None]
        if times or "UNLIMITED" in lines:
            self._update(min(times, default=None))
        else:
            self._fail(f"expected a time from squeue, got {output.strip()!r:.200}")

    def _update(self, left: int | None) -> None:
        expiration = 0.0 if left is None else self._reactor.clock.time() + left
        if self._expiration is None or abs(expiration - self._expiration) > _JITTER:
            self._expiration = expiration
            self._router.rpc("resource.expiration-update", {"expiration": expiration})

    def _fail(self, reason: str) -> None:
        """Log only the first failure: the same one would follow every minute."""
        if not self._has_failed:
            self._has_failed = True
            self._log.write(LOG_ERR, f"cannot read the time limit of Slurm job {self._jobid!r:.40}: {reason}")

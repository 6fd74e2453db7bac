"""``flux_instance.other_users``: submit, list and cancel the jobs of simulated users."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import batched
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.client.control_connection import connect
from pytest_flux.client.hints import EMBEDDED_MARKER, nearest
from pytest_flux.client.jobspec import set_mock
from pytest_flux.client.resources import Resources
from pytest_flux.clock.clock import seconds_of
from pytest_flux.instance import job_sync
from pytest_flux.instance.other_users.load import LoadPlanner, PlannedJob, read_policy, time_limit_for
from pytest_flux.instance.submission import Submission
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.signed_jobspec import sign_none
from pytest_flux.protocol.simulated_users import MAX_USERS, SIMULATED_USERIDS
from pytest_flux.protocol.site_model import is_idle

if TYPE_CHECKING:
    from datetime import timedelta
    from typing import Unpack

    from pytest_flux.client import Flux
    from pytest_flux.client.connection import Rpc
    from pytest_flux.instance.job import Job
    from pytest_flux.instance.submission import SubmitKeywords

    Duration = float | str | timedelta

MAX_WAITING = 100_000
_COMMAND = ("flux", "broker")
"""The jobs look like batch jobs, because some sites accept no others."""

_WINDOW = 256
"""Submissions that may be unanswered at a time."""


class OtherUsers:
    """The other users of the site. Get this object from :attr:`FluxInstance.other_users`.

    Their jobs run no programs, and take their time on the instance's clock. They appear in ``flux jobs -A`` under
    numeric user names, and a guest can neither read nor cancel them. The instance's ``jobs``, ``wait_all()`` and
    ``cancel_all()`` ignore them, and so do faults, unless you pass the job itself.

    The jobs are charged to your default bank, but its limits do not apply to them. So jobs of equal urgency start in
    order of submission, unless the scheduler backfills.

    Real brokers need ``conf={"exec": {"testexec": {"allow-guests": True}}}``. With ``--flux-uri``, there are no other
    users.
    """

    __module__ = "pytest_flux"

    def __init__(self, owner: Callable[[], Flux], make_job: Callable[[int], Job], *, is_embedded: bool) -> None:
        self._owner = owner
        self._make_job = make_job
        self._is_embedded = is_embedded

    def submit(self, runtime: Duration, *, user: int = 1, **how: Unpack[SubmitKeywords]) -> Job:
        """Submit a job of another user that runs for ``runtime`` (seconds, ``"8h"`` or a timedelta).

        ``user`` is a number from 1 to 1000. Other keywords are as for :meth:`FluxInstance.submit`. The returned job
        has the rights of the instance owner, so the test can wait for it and cancel it. By default, its time limit
        covers ``runtime``. A ``runtime`` that equals the queue's limit is shortened by up to a second, so that the
        job does not time out. Raises FluxError if the site rejects the job, as it does for a longer one.
        """
        _check_count("submit", "user", user, 1, MAX_USERS)
        seconds, keywords = seconds_of(runtime), {name: value for name, value in how.items() if value is not None}
        if not keywords.keys() & {"time_limit", "duration"} and seconds:
            # The site's default time limit would end the job early, and let the test's jobs start too soon.
            config = self._owner().rpc("config.get", {}, nodeid=0).get()
            limit = keywords["time_limit"] = time_limit_for(config, how.get("queue"), seconds)
            # A job that is as long as the queue allows must complete before it times out.
            seconds = min(seconds, max(limit - 1, 0.99 * seconds))
        (jobid,) = self._submit_all([PlannedJob(user, seconds, keywords)])
        return self._make_job(jobid)

    def fill(
        self,
        *,
        waiting: int = 0,
        queue: str | None = None,
        runtime: Duration | tuple[Duration, Duration] = ("10m", "4h"),
        users: int = 10,
        seed: int = 0,
    ) -> list[Job]:
        """Occupy every free core with jobs of ``users`` other users, queue ``waiting`` more, and return the jobs.

        Only the nodes of ``queue`` are filled, if it is given. Sizes and run times are drawn from ``seed``, within
        the limits of each queue. ``runtime`` is one duration, or the shortest and the longest. Raises RuntimeError
        if the scheduler does not start the jobs for the free cores.

        The jobs for the free cores go ahead of waiting ones, but not while their queue is stopped. Nodes in simulated
        housekeeping are filled too. ``waiting`` can be at most 100,000.
        """
        _check_count("fill", "waiting", waiting, 0, MAX_WAITING)
        _check_count("fill", "users", users, 1, MAX_USERS)
        if type(seed) is not int:
            raise TypeError(f"other_users.fill(seed={seed!r}): expected an integer")
        planner, flux = LoadPlanner(seed, users, _runtime_range(runtime)), self._owner()
        config = flux.rpc("config.get", {}, nodeid=0).get()
        if is_idle(config.get("job-manager", {}).get("housekeeping")):
            # These nodes have no job, and would be free a moment later.
            flux.rpc("job-manager.skip-scripts", {"ids": []}, nodeid=0).get()
        resources = Resources(flux).list()
        policies = [read_policy(config, name, resources.up) for name in _choose_queues(flux, config, queue)]
        queues = [policy for policy in policies if policy.smallest <= policy.largest]
        if not queues:
            raise ValueError("other_users.fill(): no queue that accepts jobs has nodes that are up")
        jobids = self._start_all(flux, list(planner.occupy(queues, resources)))
        jobids += self._submit_all(planner.wait(queues, waiting))
        return [self._make_job(jobid) for jobid in jobids]

    def _start_all(self, flux: Flux, jobs: list[PlannedJob]) -> list[int]:
        """Submit jobs that fit the free resources, and wait until those in started queues are running."""
        counts = flux.rpc("job-manager.alloc-query", nodeid=0).get()
        if counts["queue_length"] or counts["alloc_pending"]:
            # A job that is waiting for more nodes would keep the free ones idle.
            jobs = [job._replace(keywords={**job.keywords, "urgency": "expedite"}) for job in jobs]
        jobids = list(self._submit_all(jobs))
        started = {name for name in {job.keywords["queue"] for job in jobs} if _queue_status(flux, name)["start"]}
        for job, jobid in zip(jobs, jobids, strict=True):
            try:
                if job.keywords["queue"] in started:
                    with waiting.real_time:
                        flux.jobs.wait_event(jobid, "alloc", timeout=flux.timeout)
            except LookupError, TimeoutError:
                story = self._make_job(jobid).story()
                raise RuntimeError(f"other_users.fill(): a job for free cores did not start: {story}") from None
        return jobids

    def cancel_all(self) -> None:
        """Cancel the unfinished jobs of all other users, and wait until they have released their nodes."""
        flux = self._owner()
        listed = flux.rpc("job-manager.list", {"max_entries": 0}, nodeid=0).get()["jobs"]
        # Waiting jobs are listed first, so none of them starts on the nodes of a canceled one.
        jobids = [job["id"] for job in listed if job["userid"] in SIMULATED_USERIDS]
        for batch in batched(jobids, _WINDOW, strict=False):
            job_sync.begin_cancel(flux, batch)
        # An epilog may keep the nodes for longer, or until a manual clock is moved.
        with waiting.real_time, suppress(TimeoutError):
            for jobid in jobids[-1:]:
                flux.jobs.result(jobid, job_sync.GRACE)

    def _submit_all(self, jobs: Iterable[PlannedJob]) -> Iterator[int]:
        """Submit jobs on a separate connection, whose user changes, and yield their ids."""
        owner, requests = self._owner(), deque["Rpc"]()
        if not self._is_embedded:
            _check_mocks_allowed(owner)
        with connect(owner.uri, owner.timeout) as flux, waiting.real_time:
            for job in jobs:
                submission = Submission(_COMMAND, {"cwd": "/", **job.keywords}, {})
                set_mock(submission.jobspec, job.runtime)
                userid = SIMULATED_USERIDS[job.user - 1]
                signed = sign_none(compact(submission.jobspec).encode(), userid)
                flux.act_as(userid)
                request = {"J": signed, "urgency": submission.urgency, "flags": submission.flags}
                requests.append(flux.rpc("job-ingest.submit", request))
                while len(requests) >= _WINDOW:
                    yield requests.popleft().get()["id"]
            while requests:
                yield requests.popleft().get()["id"]


def _check_mocks_allowed(flux: Flux) -> None:
    """Without this setting, flux-core would accept the jobs and then fail each of them."""
    if not flux.rpc("config.get", {}, nodeid=0).get().get("exec", {}).get("testexec", {}).get("allow-guests"):
        setting = 'conf={"exec": {"testexec": {"allow-guests": True}}}'
        problem = f"real brokers run the mock jobs of other users only with {setting}"
        raise RuntimeError(f"other_users: {problem}. {EMBEDDED_MARKER}")


def _check_count(method: str, name: str, value: object, lowest: int, highest: int) -> None:
    if type(value) is not int or not lowest <= value <= highest:
        error = ValueError if type(value) is int else TypeError
        raise error(f"other_users.{method}({name}={value!r}): expected an integer from {lowest} to {highest}")


def _runtime_range(runtime: Duration | tuple[Duration, Duration]) -> tuple[float, float]:
    durations = runtime if isinstance(runtime, (tuple, list)) else (runtime, runtime)
    bounds = [seconds_of(each) for each in durations]
    if len(bounds) != 2 or not 0 < bounds[0] <= bounds[1]:
        expected = "a duration > 0, or the shortest and the longest, such as ('10m', '4h')"
        raise ValueError(f"other_users.fill(runtime={runtime!r}): expected {expected}")
    return bounds[0], bounds[1]


def _choose_queues(
    flux: Flux, config: dict[str, dict[str, dict[str, object]]], queue: str | None
) -> list[str | None]:
    """The queue that was asked for, or else all real queues that accept jobs. None is the anonymous queue."""
    tables = config.get("queues", {})
    if queue is not None:
        if queue not in tables:
            hint = nearest(str(queue), tables) if tables else "the instance has no named queues"
            raise ValueError(f"other_users.fill(queue={queue!r}): no such queue: {hint}")
        return [queue]
    names = [name for name in sorted(tables) if "parent" not in tables[name]]
    enabled = [name for name in names if _queue_status(flux, name)["enable"]]
    return [*enabled] if tables else [None]


def _queue_status(flux: Flux, name: str | None) -> dict[str, Any]:
    return flux.rpc("job-manager.queue-status", {} if name is None else {"name": name}, nodeid=0).get()

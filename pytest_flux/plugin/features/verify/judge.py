"""A private instance, embedded or real, that answers what an idle site would do with a job.

The module job-exec is removed, so no job can run, and jobspecs need no change to make them harmless. All jobs are
submitted held. Then each in turn is released, and canceled as soon as it has its resources.

Every batch job of a test is a site of its own, and a real Flux takes seconds to start. So one instance serves all
sites: it reloads its configuration, its resources and its scheduler.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client.releases import ask
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.settings import Settings
from pytest_flux.protocol.changes import VERIFY
from pytest_flux.protocol.config_tables import queues_by_property
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import FLAG_NOVALIDATE, FLAG_WAITABLE, URGENCY_DEFAULT, URGENCY_MAX, URGENCY_MIN
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.protocol.message import ROLE_OWNER, ROLE_USER
from pytest_flux.protocol.release import FOLLOWED, parse_release
from pytest_flux.protocol.resource_set import ResourceSet, children_text, resources_from_config
from pytest_flux.protocol.schedulers import FEASIBILITY, QMANAGER, RESOURCE
from pytest_flux.protocol.site_model import TABLE
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.client.connection import Rpc
    from pytest_flux.plugin.features.verify.site import Site
    from pytest_flux.plugin.features.verify.submissions import Submission

REJECTED, DENIED, ALLOCATED = "rejected", "accepted, but denied by the scheduler", "allocated"
_MANY = 100
_CANCEL_TIMEOUT = 1.0
# Words of sched-simple's reasons, the same whether it denies a job or answers the validator "feasibility".
_NO_GPUS, _TOO_LARGE = "resource type 'gpu'", "unsatisfiable"
_REMOVED = ("job-exec", "job-list", QMANAGER, FEASIBILITY, RESOURCE, "sched-simple", "resource")


class UnsupportedSite(Exception):
    """The broker cannot model a site."""


class Answer(NamedTuple):
    """What became of a job. ``defaults`` are the system attributes that the instance has added or changed."""

    outcome: str
    defaults: dict[str, Any]
    resources: str = ""
    reason: str = ""
    allocation: ResourceSet | None = None

    @property
    def lacks_gpus(self) -> bool:
        """Whether the job was refused only because the scheduler knows no GPUs."""
        return _NO_GPUS in self.reason

    def __str__(self) -> str:
        defaults = f"; defaults {json.dumps(self.defaults, sort_keys=True)}" if self.defaults else ""
        return f"{self.outcome}: {self.resources or self.reason}{defaults}"


class Judge:
    """An instance of ``broker`` that starts on first use, in ``environ`` rather than in the environment of a test."""

    def __init__(self, broker: str, environ: Mapping[str, str], timeout: float) -> None:
        self._broker, self._environ, self._timeout = broker, environ, timeout
        self._instance: Lifecycle | None = None
        self._jobspecs: dict[int, dict[str, Any]] = {}
        self.release = parse_release(FOLLOWED)

    def close(self) -> None:
        """Kill the instance."""
        instance, self._instance = self._instance, None
        if instance is not None:
            instance.kill()

    def load(self, site: Site, *, needs_hosts: bool) -> None:
        """Model a site. Raises UnsupportedSite, InstanceError or OSError.

        Only a restart can change the attribute ``hostlist``, which matters if jobs name hosts (``needs_hosts``).
        """
        is_embedded = self._broker == "embedded"
        wanted = Settings(
            broker=self._broker,
            attrs={"hostlist": site.hostlist, "broker.module-nopanic": 1},
            # Embedded brokers can load Fluxion's modules only if they were started with them.
            scheduler="fluxion" if is_embedded else None,
            pedantic=is_embedded and site.is_pedantic,
            conf={TABLE: {"flux-version": site.version}} if is_embedded else {},
            timeout=self._timeout,
        )
        present = wanted if self._instance is None else self._instance.settings
        is_same_broker = (present.pedantic, present.conf) == (wanted.pedantic, wanted.conf)
        if not is_same_broker or (needs_hosts and present.attrs != wanted.attrs):
            self.close()
        instance = self._instance or self._start(wanted)
        if not VERIFY.is_in(self.release):
            raise UnsupportedSite(f"verification needs flux-core {VERIFY.since} or newer")
        try:
            self._configure(site, f"{instance.rundir}/R")
        except FluxError as error:
            raise UnsupportedSite(error.strerror) from None

    def _start(self, settings: Settings) -> Lifecycle:
        instance = self._instance = _Private(settings, environ=self._environ)
        instance.start()
        self._flux = instance.client
        self.release = parse_release(self._flux.getattr("version"))
        events = dict.fromkeys(("submit", "alloc", "exception", "clean"), 1)
        self._journal = self._flux.rpc("job-manager.events-journal", {"allow": events}, streaming=True)
        return instance

    def _configure(self, site: Site, path: str) -> None:
        flux, resources = self._flux, _without_gaps(ResourceSet.decode(site.resources))
        loaded = {module["name"] for module in ask(flux, "module.list")["mods"]}
        for name in _REMOVED:
            if name in loaded:
                ask(flux, "module.remove", {"name": name})
        if site.entries and resources_from_config(site.entries) == resources:
            # Where possible, the broker reads the user's description of the nodes, which verifies our reading too.
            nodes: dict[str, object] = {"config": site.entries}
        else:
            nodes = {"path": path}
            with open(path, "w", encoding="utf-8") as file:
                json.dump(resources.encode(), file)
        config = {**site.config, "resource": {**nodes, "noverify": True}}
        if "queues" in config:
            # R has the properties of the queues, but lacks the excluded hosts that they may name.
            config["queues"] = queues_by_property(config)
        flux.rpc("config.load", config).get()
        # The queue policy stays fcfs, under which an idle instance either starts a job or denies it.
        fluxion = {RESOURCE: [f"match-policy={site.match_policy}"], FEASIBILITY: [], QMANAGER: []}
        if "ingest" not in site.config:
            # Only validators use this module, which takes seconds to read a large site.
            del fluxion[FEASIBILITY]
        modules = {"resource": ["monitor-force-up"], **(fluxion if site.match_policy else {"sched-simple": []})}
        for name, arguments in modules.items():
            try:
                flux.rpc("module.load", {"path": name, "args": arguments, "exec": False}).get()
            except FluxError as error:
                # In older releases of flux-sched, the resource module also does the work of this one.
                if (name, error.errnum) != (FEASIBILITY, errno.ENOENT):
                    raise UnsupportedSite(f"{name}: {error.strerror}") from None
        flux.rpc("job-manager.queue-start", {"start": True, "all": True, "nocheckpoint": True}).get()

    def answer(self, submissions: Sequence[Submission], *, as_guest: bool = False) -> Iterator[Answer]:
        """Yield what the idle site does with each submission. Raises OSError.

        With ``as_guest``, the tested code has a guest's rights, even if it had the owner's in the test.
        """
        self._tune_commits(submissions)
        guests = ("guest", "owner") if as_guest else ("guest",)
        requests = [self._begin(each, is_guest=each.role in guests) for each in submissions]
        previous: list[Answer] = []
        for each, request in zip(submissions, requests, strict=True):
            # Stay one job ahead, so that this instance works while the caller waits for the other one.
            released = self._release(each, request)
            yield from previous
            previous = [self._decide(each, released)]
        yield from previous

    def _decide(self, submission: Submission, released: int | Answer) -> Answer:
        """Return the answer to a job. A scheduler without GPUs can still tell that the rest is too large."""
        answer = released if isinstance(released, Answer) else self._answer(submission, released)
        if not answer.lacks_gpus:
            return answer
        released = self._release(submission, self._submit(submission, submission.without_gpus()))
        rest = released if isinstance(released, Answer) else self._answer(submission, released)
        return rest if _TOO_LARGE in rest.reason else answer

    def _tune_commits(self, submissions: Sequence[Submission]) -> None:
        """Let flux-core write the events of many jobs in fewer KVS commits, which saves a tenth of its time."""
        if self._broker != "embedded":
            # The journal does not wait for commits, but submissions do, and those with dependencies go one by one.
            is_bulk = len(submissions) >= _MANY and not any("dependencies" in each.system for each in submissions)
            self._flux.post("job-manager.set-batch-timeout", {"timeout": 0.1 if is_bulk else 0.01})

    def _begin(self, submission: Submission, *, is_guest: bool) -> Rpc:
        urgency, flags = submission.urgency, submission.flags
        if is_guest and (urgency > URGENCY_DEFAULT or flags & (FLAG_NOVALIDATE | FLAG_WAITABLE)):
            # Flux checks these rights before the signature. A guest's other requests would need MUNGE to get further.
            self._flux.act_as(os.getuid(), ROLE_USER)
            request = self._flux.jobs.begin_submit(submission.data, urgency=urgency, flags=flags)
            self._flux.act_as(os.getuid(), ROLE_OWNER)
            return request
        # A dependency would keep a job from the scheduler, so it is judged separately.
        has_dependencies = "dependencies" in submission.system
        return self._submit(submission, submission.without("dependencies") if has_dependencies else submission.data)

    def _submit(self, submission: Submission, jobspec: bytes | dict[str, Any]) -> Rpc:
        urgency = URGENCY_MIN if URGENCY_MIN <= submission.urgency <= URGENCY_MAX else submission.urgency
        return self._flux.jobs.begin_submit(jobspec, urgency=urgency, flags=submission.flags)

    def _release(self, submission: Submission, request: Rpc) -> int | Answer:
        """Pass a held job to the scheduler and return its id, or return the rejection."""
        try:
            jobid: int = request.get()["id"]
        except FluxError as error:
            return Answer(REJECTED, {}, reason=str(error.strerror))
        if "dependencies" in submission.system:
            jobspec = submission.without(dependencies=_redirect(submission.system["dependencies"], jobid))
            try:
                self._remove(self._submit(submission, jobspec).get()["id"])
            except FluxError as error:
                self._remove(jobid)
                return Answer(REJECTED, {}, reason=str(error.strerror))
        self._flux.post("job-manager.urgency", {"id": jobid, "urgency": URGENCY_DEFAULT})
        return jobid

    def _answer(self, submission: Submission, jobid: int) -> Answer:
        entry = self._wait(jobid, "alloc", "exception")
        # An older job manager learns that job-exec is gone only when a start request fails, and a
        # job that is canceled before then hangs. After this round trip, that failure is nearly always ahead.
        self._flux.rpc("job-manager.getinfo").get()
        system = system_attributes(self._remove(jobid))
        defaults = {name: value for name, value in system.items() if submission.system.get(name) != value}
        if "R" in entry:
            allocation = _without_gaps(ResourceSet.decode(entry["R"]))
            return Answer(ALLOCATED, defaults, _describe(allocation), allocation=allocation)
        return Answer(DENIED, defaults, reason=entry["events"][0]["context"].get("note", ""))

    def _remove(self, jobid: int) -> dict[str, Any]:
        """Cancel a job unless it has ended, wait until it holds no resources, and return its completed jobspec."""
        cancel = {"id": jobid, "type": "cancel", "severity": 0}
        self._flux.post("job-manager.raise", cancel)
        try:
            self._wait(jobid, "clean", timeout=_CANCEL_TIMEOUT)
        except TimeoutError:
            # If the cancellation has overtaken the failure of a start request, only another event ends the job.
            self._flux.post("job-manager.raise", cancel)
            self._wait(jobid, "clean")
        return self._jobspecs.pop(jobid)

    def _wait(self, jobid: int, *names: str, timeout: float | None = None) -> dict[str, Any]:
        """Return the entry of the journal that has one of these events of a job."""
        while True:
            entry = self._journal.get(timeout)
            if "jobspec" in entry:
                self._jobspecs[entry["id"]] = entry["jobspec"]
            if entry["id"] == jobid and any(event["name"] in names for event in entry["events"]):
                return entry


class _Private(Lifecycle):
    def record_jobs(self, *, skip_existing: bool = False) -> None:
        """Do nothing: these jobs belong to no test."""


def _without_gaps(resources: ResourceSet) -> ResourceSet:
    """Renumber the ranks, because flux-core never marks a fake node as up if R has a gap before it."""
    return ResourceSet(resources.nodes, resources.properties).renumbered()


def _redirect(dependencies: Any, jobid: int) -> Any:  # noqa: ANN401 - a rejected jobspec may contain any JSON
    """Let the dependencies on jobs of the test refer to ``jobid``. Malformed ones stay as they are."""
    if isinstance(dependencies, list):
        return [_redirect(dependency, jobid) for dependency in dependencies]
    with suppress(AttributeError, KeyError, TypeError, ValueError):
        if dependencies["scheme"].startswith("after") and parse_fluid(dependencies["value"]):
            return {**dependencies, "value": str(jobid)}
    return dependencies


def _describe(resources: ResourceSet) -> str:
    return " ".join(
        f"{resources.select(group.ranks).nodelist}/{children_text(group.cores, group.gpus)}"
        for group in resources.groups
    )

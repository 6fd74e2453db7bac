"""`job-ingest`: accept jobs. Decode the signed jobspec, complete and check it, and assign a job id (RFC 16)."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.jobs.ingest_worker import IngestWorker
from pytest_flux.embedded.broker.jobs.job import Job
from pytest_flux.embedded.broker.jobs.pipeline import Pipeline
from pytest_flux.embedded.broker.jobs.store import encode_value
from pytest_flux.embedded.broker.jobs.submission_log import SubmissionLog
from pytest_flux.embedded.pedantic.ignored import check_job
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import MAX_GENERATOR, FluidGenerator, fluid_timestamp, nested_origin
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.job_state import (
    FLAG_DEBUG,
    FLAG_NOVALIDATE,
    FLAG_WAITABLE,
    URGENCY_DEFAULT,
    URGENCY_MAX,
    URGENCY_MIN,
)
from pytest_flux.protocol.jobspec import decode_jobspec, system_attributes
from pytest_flux.protocol.signed_jobspec import unwrap_none

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.embedded.broker.modules.table import Arguments
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_FLAGS = FLAG_DEBUG | FLAG_WAITABLE | FLAG_NOVALIDATE


class JobIngestService(Service):
    """Processes jobspecs itself, or lets a worker with the user's plugins do it. flux-core always uses workers."""

    name = "job-ingest"

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        manager: JobManager,
        attributes: Attributes,
        arguments: Arguments,
        reactor: Reactor,
    ) -> None:
        super().__init__(router, log)
        self._manager = manager
        self._batch = manager.batch
        self._attributes = attributes
        self._generator: FluidGenerator | None = None
        self._generator_id = 0
        self._hosts: frozenset[str] | None = None
        self._pipeline = Pipeline(manager.config, arguments, self._known_hosts)
        self._is_shut_down = False
        self._counts = {"requests": 0, "errors": 0}
        self._submissions = SubmissionLog(manager, attributes)
        self._reactor = reactor
        self._workers: dict[tuple[str, ...], IngestWorker] = {}
        self._latest: tuple[dict[str, Any], bytes] = {}, b""
        self._latest_environment: dict[str, Any] = {}

    def _now(self) -> int:
        return int(self._manager.clock.monotonic() * 1000)

    @property
    def _fluids(self) -> FluidGenerator:
        if self._generator is None:
            generator, first = nested_origin("/".join(self._attributes.enclosing_jobs()))
            begin = max(fluid_timestamp(self._manager.table.max_jobid) + 1, first)
            self._generator = FluidGenerator(self._generator_id or generator, begin, self._now())
        return self._generator

    @method("generator")
    def set_generator(self, request: Request) -> Answer:
        """``{id}`` → nothing. Our own method, with which the instances of one test get different job ids."""
        generator = request.field("id", int)
        if not 0 <= generator < MAX_GENERATOR:
            raise FluxError(errno.EINVAL, f"invalid generator id {generator}: expected 0 to {MAX_GENERATOR - 1}")
        if generator != self._generator_id:
            self._generator_id = generator
            if self._generator is not None:
                # Job ids must keep ascending.
                self._generator = FluidGenerator(generator, self._generator.timestamp(self._now()) + 1, self._now())
        return {}

    @method("submit", roles=ALL)
    def submit(self, request: Request) -> Later:
        """``{J, urgency, flags}`` → ``{id}`` when the job has been written to the KVS."""
        if self._is_shut_down:
            raise FluxError(errno.ENOSYS)
        self._counts["requests"] += 1
        try:
            self._submit(request)
        except (FluxError, ProtocolError) as error:
            self._note_rejection(request, error)
            raise
        return LATER

    def _note_rejection(self, request: Request, error: FluxError | ProtocolError) -> None:
        from pytest_flux.embedded.broker.jobs.rejections import record_rejection

        self._counts["errors"] += 1
        reason = str(error.strerror if isinstance(error, FluxError) else error)
        self._submissions.record(request, error=reason)
        record_rejection(self._attributes, request, reason, self._manager.clock.time(), self._manager.table.max_jobid)

    def _submit(self, request: Request) -> None:
        try:
            signed, urgency, flags = (
                request.field("J", str),
                request.field("urgency", int),
                request.field("flags", int),
            )
        except ProtocolError as error:
            raise FluxError(errno.EPROTO, f"error decoding job request: {error}") from None
        _check_credentials(request, urgency, flags)
        jobspec = self._unwrap(request, signed)
        job = {"jobspec": jobspec, "userid": request.message.userid, "urgency": urgency, "flags": flags}
        kinds = ("frobnicator",) if flags & FLAG_NOVALIDATE else ("frobnicator", "validator")
        self._process(request, job, kinds)

    def _process(self, request: Request, job: dict[str, Any], kinds: tuple[str, ...]) -> None:
        """Complete and check a jobspec, then admit the job. Errors are raised, or sent to the client."""
        for position, kind in enumerate(kinds, 1):
            go_on = partial(self._go_on, request, job, kinds[position:])
            arguments = self._pipeline.worker_arguments(kind)
            if arguments is not None:
                self._worker(kind, arguments).ask(job, go_on)
                return
            try:
                asks_scheduler = self._pipeline.process(kind, job["jobspec"], job["flags"])
            except ProtocolError as error:
                # flux-core's validator answers every error with the errno 1, which is EPERM.
                raise FluxError(errno.EPERM, str(error)) from None
            if asks_scheduler:
                self._check_feasibility(job["jobspec"], go_on)
                return
        self._admit(request, job["jobspec"], job["urgency"], job["flags"])

    def _check_feasibility(self, jobspec: dict[str, Any], go_on: Callable[[dict[str, Any]], None]) -> None:
        def answered(message: Message) -> None:
            # If no scheduler is loaded, accept the job.
            errnum = 0 if message.errnum == errno.ENOSYS else message.errnum
            go_on({"errnum": errnum, "errstr": message.text() if errnum else None})

        self.router.rpc("feasibility.check", {"jobspec": jobspec}, answered)

    def _worker(self, kind: str, arguments: list[str]) -> IngestWorker:
        wanted = (kind, *arguments)
        # End idle workers that had an earlier configuration. Busy ones finish their job first.
        for known, worker in list(self._workers.items()):
            if known[0] == kind and known != wanted and worker.is_idle:
                worker.destroy()
                del self._workers[known]
        if wanted not in self._workers:
            self._workers[wanted] = IngestWorker(self._reactor, self._attributes, kind, arguments)
        return self._workers[wanted]

    def _go_on(self, request: Request, job: dict[str, Any], kinds: tuple[str, ...], answer: dict[str, Any]) -> None:
        """Continue after an answer from a worker or from the scheduler."""
        try:
            if answer["errnum"]:
                raise FluxError(answer["errnum"], answer.get("errstr"))
            job["jobspec"] = answer.get("data", job["jobspec"])
            self._process(request, job, kinds)
        except FluxError as error:
            self._note_rejection(request, error)
            request.error(error.errnum, error.text)

    def end(self) -> None:
        """End the service and its workers."""
        super().end()
        for worker in self._workers.values():
            worker.destroy()

    @staticmethod
    def _unwrap(request: Request, signed: str) -> dict[str, Any]:
        try:
            data, signer = unwrap_none(signed)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, f"could not unwrap jobspec: {error}") from None
        if signer != request.message.userid:
            raise FluxError(errno.EPERM, f"signer={signer} != requestor={request.message.userid}")
        # Our own user needs no signature, even as a guest: jobs run with that user id anyway.
        if not request.is_owner and signer != os.getuid():
            raise FluxError(errno.EPERM, "only instance owner can use sign-type=none")
        try:
            return decode_jobspec(data)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None

    def _known_hosts(self) -> frozenset[str]:
        if self._hosts is None:
            hostlist = self._attributes.get("hostlist") or ""
            self._hosts = frozenset(decode_hostlist(hostlist))
        return self._hosts

    def _admit(self, request: Request, jobspec: dict[str, Any], urgency: int, flags: int) -> None:
        # The submission log records the leniencies from here on as those of this job.
        pedantic.relied_on.clear()
        environment = system_attributes(jobspec).pop("environment", None)
        # Do not sort the members, because flux-core does not either.
        encoded = encode_value(jobspec)
        _check_utf8(encoded, environment)
        check_job(system_attributes(jobspec), environment)
        if encoded != self._latest[1]:
            self._latest = jobspec, encoded
        job = Job(self._fluids.generate(self._now()), *self._latest)
        job.environment = self._shared(environment) if isinstance(environment, dict) else None
        self._manager.submit(job, request.message.userid, urgency, flags)
        self._batch.put_of_job(job.id, "J", request.field("J", str).encode())
        self._batch.put_of_job(job.id, "jobspec", encoded)
        self._submissions.record(request, jobid=job.id)
        if races.active is not None:
            races.active.submitted(job.id, request.message)

        def committed(errnum: int) -> None:
            if errnum:
                request.error(errnum, "KVS commit failed")
            else:
                request.respond({"id": job.id})

        self._batch.afterwards(committed, preserve=True)

    def _shared(self, environment: dict[str, Any]) -> dict[str, Any]:
        """Copy an environment. Values that the previous job also had are shared with that job.

        The jobs of an array have nearly equal environments. Their jobspecs are often equal, and are shared, too.
        Sharing saves two thirds of the memory of a waiting job.
        """
        latest = self._latest_environment
        if environment == latest and list(environment) == list(latest):
            return latest.copy()
        self._latest_environment = {
            sys.intern(name): latest[name] if isinstance(value, str) and latest.get(name) == value else value
            for name, value in environment.items()
        }
        return self._latest_environment

    @method("getinfo")
    def getinfo(self, request: Request) -> Answer:
        """→ ``{timestamp}``: the timestamp that a new job id would contain now."""
        return {"timestamp": self._fluids.timestamp(self._now())}

    @method("shutdown")
    def shutdown(self, request: Request) -> Answer:
        """→ empty. From now on, all jobs are refused."""
        self._is_shut_down = True
        return None

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ ``{pipeline: {frobnicator, validator}}``, with the members that flux-core has for each kind of worker."""
        idle = {"running": 0, "requests": 0, "errors": 0, "trash": 0, "backlog": 0, "pids": []}
        return {"pipeline": {"frobnicator": idle, "validator": {**idle, **self._counts}}}


def _check_credentials(request: Request, urgency: int, flags: int) -> None:
    if flags & ~_FLAGS:
        raise FluxError(errno.EPROTO, "invalid job flags")
    if not request.is_owner and flags & FLAG_NOVALIDATE:
        raise FluxError(errno.EPERM, "only the instance owner can submit with FLUX_JOB_NOVALIDATE")
    if not URGENCY_MIN <= urgency <= URGENCY_MAX:
        raise FluxError(errno.EINVAL, f"urgency range is [{URGENCY_MIN}:{URGENCY_MAX}]")
    if not request.is_owner and urgency > URGENCY_DEFAULT:
        text = f"only the instance owner can submit with urgency >{URGENCY_DEFAULT}"
        raise FluxError(errno.EINVAL, text)
    if not request.is_owner and flags & FLAG_WAITABLE:
        raise FluxError(errno.EINVAL, "only the instance owner can submit with FLUX_JOB_WAITABLE")


def _check_utf8(encoded: bytes, environment: object) -> None:
    """Reject a jobspec with bytes that are not UTF-8, which Python's JSON parser accepts as lone surrogates."""
    if not encoded.isascii() and not _is_utf8(encoded.decode("utf-8", "surrogatepass")):
        raise FluxError(errno.EINVAL, "jobspec: invalid JSON: an argument, path or attribute is not valid UTF-8")
    if isinstance(environment, dict):
        for name, value in environment.items():
            if not _is_utf8(f"{name}{value}"):
                text = (
                    f"jobspec: invalid JSON: the variable {name!a} is not valid UTF-8; unset it, or pass --env=-NAME"
                )
                raise FluxError(errno.EINVAL, text)


def _is_utf8(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True

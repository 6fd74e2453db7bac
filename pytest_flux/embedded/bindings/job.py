"""Jobs: flux-core's ``libjob``."""

from __future__ import annotations

import errno
import json
import math
from typing import Any

from pytest_flux.client.job_follow import JobResult
from pytest_flux.client.waiting import followed_time
from pytest_flux.embedded.bindings.constants import (
    FLUX_JOB_EVENT_WATCH_INITIAL_SENTINEL,
    FLUX_JOB_EVENT_WATCH_WAITCREATE,
    FLUX_JOB_PRE_SIGNED,
    FLUX_NODEID_ANY,
)
from pytest_flux.embedded.bindings.ffi import NULL, chars, fail, ffi, put, set_error, text
from pytest_flux.embedded.bindings.future import Future, flux_future_get
from pytest_flux.embedded.bindings.handle import Handle
from pytest_flux.embedded.bindings.library import function
from pytest_flux.embedded.bindings.rpc import (
    NORESPONSE,
    STREAMING,
    call_json,
    consume,
    finish,
    flux_rpc_get,
    get_attribute,
    put_member,
    response_json,
    response_member,
)
from pytest_flux.environment import bindings_choice
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.eventlog import decode_event
from pytest_flux.protocol.fluid import NoWordsError, dothex, encode_fluid, kvs_namespace, parse_fluid, wants_ascii
from pytest_flux.protocol.job_state import (
    ACTIVE,
    CANCELED,
    COMPLETED,
    FAILED,
    PENDING,
    RUN,
    RUNNING,
    STATES,
    TIMEOUT,
    job_result,
)
from pytest_flux.protocol.json_value import decode_json
from pytest_flux.protocol.signed_jobspec import sign_none, unwrap_none
from pytest_flux.protocol.wait_status import describe_failure, exit_code
from pytest_flux.system.unpatched import os

# -- ids


def _parse_id(name: str) -> int:
    """Without our extra ``words``, the list of words comes from an installed Flux."""
    try:
        return parse_fluid(name)
    except NoWordsError:
        for core in bindings_choice.declined:
            result = core.ffi.new("flux_jobid_t *")
            if core.lib.flux_job_id_parse(chars(name), result) == 0:
                return int(result[0])
        raise


def _encode_id(jobid: int, form: str) -> str:
    """The reverse of :func:`_parse_id`."""
    try:
        return encode_fluid(jobid, form)
    except NoWordsError:
        for core in bindings_choice.declined:
            result = core.ffi.new("char[128]")
            if core.lib.flux_job_id_encode(jobid, b"words", result, len(result)) == 0:
                return str(core.ffi.string(result).decode())
        raise


@function("char *, flux_jobid_t * -> int")
def flux_job_id_parse(s: Any, id: Any) -> int:
    """Convert a job id from text to a number: job.h."""
    name = text(s)
    if not name or id is NULL:
        return int(fail(errno.EINVAL))
    try:
        id[0] = _parse_id(name.lstrip().removeprefix("job."))
    except ProtocolError:
        return int(fail(errno.EINVAL))
    return 0


def _write(buf: Any, size: int, value: str) -> int:
    """Write a string with its NUL into a buffer. Returns 0, or -1 with errno set."""
    data = chars(value) + b"\0"
    if len(data) > size:
        return int(fail(errno.EOVERFLOW))
    buf[: len(data)] = data
    return 0


@function("flux_jobid_t, char *, char *, size_t -> int")
def flux_job_id_encode(id: int, type: Any, buf: Any, bufsz: int) -> int:
    """Convert a job id from a number to text: job.h."""
    if buf is NULL:
        return int(fail(errno.EINVAL))
    form = (text(type) or "dec").lower()
    if form == "f58" and wants_ascii(os.environ):
        form = "f58plain"
    try:
        return _write(buf, bufsz, _encode_id(id, form))
    except ProtocolError:
        return int(fail(errno.EPROTO))


def _key(buf: Any, size: int, key: str) -> int:
    return -1 if _write(buf, size, key) < 0 else len(chars(key))


@function("char *, int, flux_jobid_t, char * -> int")
def flux_job_kvs_key(buf: Any, bufsz: int, id: int, key: Any) -> int:
    """The key of a job in the KVS: job.h."""
    name = text(key)
    return _key(buf, bufsz, f"job.{dothex(id)}" + ("" if name is None else f".{name}"))


@function("char *, int, flux_jobid_t, char * -> int")
def flux_job_kvs_guest_key(buf: Any, bufsz: int, id: int, key: Any) -> int:
    """The KVS key of data that a job itself wrote: job.h."""
    name = text(key)
    if "FLUX_KVS_NAMESPACE" in os.environ:
        return _key(buf, bufsz, "." if name is None else name)
    return _key(buf, bufsz, f"job.{dothex(id)}.guest" + ("" if name is None else f".{name}"))


@function("char *, int, flux_jobid_t -> int")
def flux_job_kvs_namespace(buf: Any, bufsz: int, id: int) -> int:
    """The KVS namespace of a job: job.h."""
    return _key(buf, bufsz, kvs_namespace(id))


# -- states and results

_GROUPS = {"PENDING": PENDING, "RUNNING": RUNNING, "ACTIVE": ACTIVE}
_SHORT = {"PENDING": "PD", "RUNNING": "RU", "ACTIVE": "A"}
_STATES = {number: (name, _SHORT.get(name, name[0])) for name, number in {**STATES, **_GROUPS}.items()}
_RESULTS = {
    COMPLETED: ("COMPLETED", "CD"),
    FAILED: ("FAILED", "F"),
    CANCELED: ("CANCELED", "CA"),
    TIMEOUT: ("TIMEOUT", "TO"),
}


def _format(names: tuple[str, str] | None, fmt: Any) -> bytes:
    """A name in the form ``L`` (long), ``S`` (short), ``l`` (long, in lower case) or ``s`` (short, in lower case)."""
    form = (text(fmt) or "L")[:1]
    long, short = names or ("(unknown)", "?")
    return chars({"s": short.lower(), "S": short, "l": long.lower()}.get(form, long))


def _parse(table: dict[int, tuple[str, str]], s: Any, target: Any) -> int:
    name = text(s)
    for number, names in table.items():
        if name in (*names, *(one.lower() for one in names)):
            target[0] = number
            return 0
    return int(fail(errno.EINVAL))


@function("flux_job_state_t, char * -> char *")
def flux_job_statetostr(state: int, fmt: Any) -> bytes:
    """The name of a state: job.h."""
    return _format(_STATES.get(state), fmt)


@function("char *, flux_job_state_t * -> int")
def flux_job_strtostate(s: Any, state: Any) -> int:
    """Convert the name of a state to its number: job.h."""
    return _parse(_STATES, s, state)


@function("flux_job_result_t, char * -> char *")
def flux_job_resulttostr(result: int, fmt: Any) -> bytes:
    """The name of a result: job.h."""
    return _format(_RESULTS.get(result), fmt)


@function("char *, flux_job_result_t * -> int")
def flux_job_strtoresult(s: Any, result: Any) -> int:
    """Convert the name of a result to its number: job.h."""
    return _parse(_RESULTS, s, result)


# -- submitting


@function("flux_t *, char *, int, int -> flux_future_t *")
def flux_job_submit(h: Handle, jobspec: Any, urgency: int, flags: int) -> Any:
    """Submit a job: job.h."""
    spec = text(jobspec)
    if spec is None:
        return fail(errno.EINVAL, NULL)
    signed = spec if flags & FLUX_JOB_PRE_SIGNED else sign_none(chars(spec), os.getuid())
    payload = {"J": signed, "urgency": urgency, "flags": flags & ~FLUX_JOB_PRE_SIGNED}
    return call_json(h, "job-ingest.submit", payload)


@function("flux_future_t *, flux_jobid_t * -> int")
def flux_job_submit_get_id(f: Future, id: Any) -> int:
    """The id of a job that was submitted: job.h."""
    return put_member(f, "id", id)


@function("char *, bool, uint32_t *, flux_error_t * -> char *")
def flux_unwrap_string(s: Any, verify: bool, userid: Any, error: Any) -> Any:
    """The content of a signed text: job.h. Only the mechanism `none` is known, which has no signature to verify."""
    try:
        payload, signer = unwrap_none(text(s) or "")
    except ProtocolError:
        set_error(error, f"sign-none-unwrap failed: {os.strerror(errno.EINVAL)}")
        return fail(errno.EINVAL, NULL)
    if verify and signer != os.getuid():
        set_error(error, f"sign-none-unwrap: signing userid {signer} != current {os.getuid()}")
        return NULL
    put(userid, signer)
    return payload


# -- signals, exceptions, urgency


@function("flux_t *, flux_jobid_t, char *, int, char * -> flux_future_t *")
def flux_job_raise(h: Handle, id: int, type: Any, severity: int, note: Any) -> Any:
    """Raise an exception for a job: job.h."""
    kind, reason = text(type), text(note)
    if kind is None:
        return fail(errno.EINVAL, NULL)
    payload = {"id": id, "type": kind, "severity": severity}
    if reason is not None:
        payload["note"] = reason
    return call_json(h, "job-manager.raise", payload)


@function("flux_t *, flux_jobid_t, char * -> flux_future_t *")
def flux_job_cancel(h: Handle, id: int, reason: Any) -> Any:
    """Cancel a job: job.h."""
    return flux_job_raise(h, id, b"cancel", 0, reason)


@function("flux_t *, flux_jobid_t, int -> flux_future_t *")
def flux_job_kill(h: Handle, id: int, signum: int) -> Any:
    """Send a signal to a job: job.h."""
    if signum <= 0:
        return fail(errno.EINVAL, NULL)
    return call_json(h, "job-manager.kill", {"id": id, "signum": signum})


@function("flux_t *, flux_jobid_t, int -> flux_future_t *")
def flux_job_set_urgency(h: Handle, id: int, urgency: int) -> Any:
    """Set the urgency of a job: job.h."""
    return call_json(h, "job-manager.urgency", {"id": id, "urgency": urgency})


# -- waiting


@function("flux_t *, flux_jobid_t -> flux_future_t *")
def flux_job_wait(h: Handle, id: int) -> Any:
    """Wait until a given job ends, or until any job ends: job.h."""
    # flux-core sends ids as signed numbers. FLUX_JOBID_ANY, the largest id, becomes -1.
    return call_json(h, "job-manager.wait", {"id": id - (1 << 64) if id >= 1 << 63 else id})


@function("flux_future_t *, bool *, char ** -> int")
def flux_job_wait_get_status(f: Future, success: Any, errstr: Any) -> int:
    """Whether a job succeeded, and the error text if not: job.h."""
    return -1 if put_member(f, "success", success) < 0 else put_member(f, "errstr", errstr)


@function("flux_future_t *, flux_jobid_t * -> int")
def flux_job_wait_get_id(f: Future, id: Any) -> int:
    """The id of the job that ended: job.h."""
    return put_member(f, "id", id)


@function("int, flux_error_t * -> int")
def flux_job_waitstatus_to_exitcode(waitstatus: int, errp: Any) -> int:
    """The exit code for a wait status: job.h."""
    try:
        code = exit_code(waitstatus)
    except ProtocolError:
        set_error(errp, f"unexpected wait(2) status {waitstatus}")
        return int(fail(errno.EINVAL))
    set_error(errp, describe_failure(waitstatus))
    return code


# -- event logs


@function("flux_t *, flux_jobid_t, char *, int -> flux_future_t *")
def flux_job_event_watch(h: Handle, id: int, path: Any, flags: int) -> Any:
    """Watch an event log: job.h."""
    name = text(path)
    known = FLUX_JOB_EVENT_WATCH_WAITCREATE | FLUX_JOB_EVENT_WATCH_INITIAL_SENTINEL
    if name is None or flags & ~known:
        return fail(errno.EINVAL, NULL)
    payload = {"id": id, "path": name, "flags": flags}
    return call_json(h, "job-info.eventlog-watch", payload, FLUX_NODEID_ANY, STREAMING)


@function("flux_future_t *, char ** -> int")
def flux_job_event_watch_get(f: Future, event: Any) -> int:
    """The next event: job.h."""
    message = f.get()
    if message is None:
        return -1
    if message is not NULL and not message.payload:
        # An empty response contains no event. It marks the end of the events that preceded the watch.
        return flux_rpc_get(f, event)
    try:
        put(event, chars(decode_json(message.payload.rstrip(b"\0"))["event"]))
    except (AttributeError, KeyError, TypeError, ValueError, RecursionError):
        return int(fail(errno.EPROTO))
    return 0


@function("flux_future_t * -> int")
def flux_job_event_watch_cancel(f: Future) -> int:
    """Stop watching an event log: job.h."""
    handle = f.get_flux()
    if handle is None or f.rpc is None:
        return int(fail(errno.EINVAL))
    payload = {"matchtag": f.rpc.matchtag}
    return finish(call_json(handle, "job-info.eventlog-watch-cancel", payload, FLUX_NODEID_ANY, NORESPONSE))


# -- results


class _Following:
    """Computes the result of a job from its events (flux-core's ``result.c``)."""

    def __init__(self, id: int, events: Future) -> None:
        self._result = JobResult(id)
        self._events = events

    def initialize(self, future: Future) -> None:
        self._events.adopt_context(future)
        self._events.then(lambda events: self._take(future, events))

    def _take(self, future: Future, events: Future) -> None:
        event: list[Any] = [NULL]
        if flux_job_event_watch_get(events, event) == 0:
            try:
                self._result.add(decode_event(event[0]))
            except (KeyError, TypeError, ValueError):
                future.fulfill((errno.EPROTO, None, NULL))
                return
            events.reset()
            return
        outcome = events.outcome()
        errnum = outcome[0] if outcome is not None and outcome[0] else errno.EPROTO
        if errnum != errno.ENODATA:
            future.fulfill((errnum, None, NULL))
            return
        result = self._result.values
        succeeded = result.get("t_run", -1.0) > 0 and result.get("waitstatus", -1) == 0
        result["result"] = job_result(succeeded, result.get("exception_type"))
        future.fulfill((0, None, chars(json.dumps(result, separators=(",", ":"), ensure_ascii=False))))


@function("flux_t *, flux_jobid_t, int -> flux_future_t *")
def flux_job_result(h: Handle, id: int, flags: int) -> Any:
    """Wait for the result of a job: job.h."""
    events = flux_job_event_watch(h, id, b"eventlog", 0)
    if events is NULL:
        return NULL
    future = Future(_Following(id, events).initialize)
    future.set_flux(h)
    # Attach the stream of events to the future, so that destroying the future cancels the stream.
    future.embedded = events
    return future


@function("flux_future_t *, char ** -> int")
def flux_job_result_get(f: Future, json_str: Any) -> int:
    """The result of a job: job.h."""
    return flux_future_get(f, json_str)


# -- lists


@function("flux_t *, flux_jobid_t, char * -> flux_future_t *")
def flux_job_list_id(h: Handle, id: int, attrs_json_str: Any) -> Any:
    """Ask for the attributes of one job: job.h."""
    try:
        attributes = json.loads(text(attrs_json_str) or "")
    except ValueError:
        return fail(errno.EINVAL, NULL)
    return call_json(h, "job-list.list-id", {"id": id, "attrs": attributes})


@function("flux_t *, flux_error_t *, double * -> int")
def flux_job_timeleft(h: Handle, errp: Any, timeleft: Any) -> int:
    """How much time the current job or instance has left: flux_job_timeleft(3)."""
    job = os.environ.get("FLUX_JOB_ID")
    expiration = _instance_expiration(h, errp) if job is None else _job_expiration(h, job, errp)
    if expiration is None:
        return -1
    now = _instance_time(h) if expiration else 0.0
    if now is None:
        set_error(errp, "failed to get the time of the instance")
        return -1
    timeleft[0] = max(expiration - now, 0.0) if expiration else math.inf
    return 0


def _instance_time(h: Handle) -> float | None:
    """The current time of the instance, whose clock may be simulated; None, with errno set, if a request fails."""
    if get_attribute(h, "clock.mode") is None:
        return followed_time().time() if ffi.errno == errno.ENOENT else None
    future = call_json(h, "clock.now", {}, 0)
    now = consume(future, response_member, "now")
    return None if now is None else float(now)


def _instance_expiration(h: Handle, errp: Any) -> float | None:
    """When the instance ends; 0 if never. After an error, return None, and set errno and an error text."""
    future = call_json(h, "resource.status", {}, 0)
    answer = consume(future, response_json)
    if answer is None:
        set_error(errp, "failed to get instance expiration")
        return None
    return float(answer.get("R", {}).get("execution", {}).get("expiration", 0.0))


def _job_expiration(h: Handle, name: str, errp: Any) -> float | None:
    """When the job ends; 0 if never. After an error, return None, and set errno and an error text."""
    try:
        jobid = parse_fluid(name)
    except ProtocolError:
        set_error(errp, f"failed to parse jobid {name}")
        return fail(errno.EINVAL, None)  # type: ignore[no-any-return]
    future = call_json(h, "job-list.list-id", {"id": jobid, "attrs": ["expiration", "state"]})
    job = None if future is NULL else response_member(future, "job")
    if job is None:
        outcome = None if future is NULL else future.outcome()
        errnum = outcome[0] if outcome is not None else errno.EIO
        words = (outcome[1] if outcome is not None else None) or os.strerror(errnum)
        set_error(errp, f"{name}: no such jobid" if errnum == errno.ENOENT else f"flux_job_list_id: {name}: {words}")
        return fail(errnum, None)  # type: ignore[no-any-return]
    if job["state"] & PENDING:
        set_error(errp, f"job {name} has not started")
        return None
    # A job that has ended has no time left: return a time in the past (1970).
    return float(job.get("expiration", 0.0)) if job["state"] == RUN else 1.0

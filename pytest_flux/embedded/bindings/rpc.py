"""Remote procedure calls: flux-core's ``rpc.c``."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any

from pytest_flux.client.waiting import followed_time
from pytest_flux.embedded.bindings.constants import FLUX_NODEID_ANY, FLUX_NODEID_UPSTREAM
from pytest_flux.embedded.bindings.dispatch import Dispatch, dispatch_of
from pytest_flux.embedded.bindings.ffi import NULL, chars, fail, put
from pytest_flux.embedded.bindings.future import Call, Future, Result
from pytest_flux.embedded.bindings.handle import Handle, send
from pytest_flux.embedded.bindings.library import function
from pytest_flux.embedded.bindings.message import as_payload, flux_msg_get_string, raw_payload, request
from pytest_flux.protocol.json_value import compact, decode_json
from pytest_flux.protocol.message import (
    FLAG_NORESPONSE,
    FLAG_STREAMING,
    FLAG_UPSTREAM,
    MATCHTAG_NONE,
    REQUEST,
    RESPONSE,
    Message,
)
from pytest_flux.system.signal_errors import is_from_signal_handler

NORESPONSE, STREAMING = 1, 2
_IMMUTABLE = 1


class Rpc(Call):
    """Connects a request with its future: passes the responses on to the future."""

    __slots__ = ("dispatch", "finished", "future", "streaming", "topic", "unread_error")

    def __init__(self, future: Future, topic: str, matchtag: int, nodeid: int, *, streaming: bool) -> None:
        self.future = future
        self.topic = topic
        self.matchtag = matchtag
        self.nodeid = nodeid
        self.streaming = streaming
        self.finished = False
        self.dispatch: Dispatch | None = None
        self.unread_error: Result | None = None

    def initialize(self, future: Future) -> None:
        """Let the dispatcher of the future's handle deliver the responses."""
        handle = future.get_flux()
        if not self.finished and handle is not None:
            self.dispatch = dispatch_of(handle)
            self.dispatch.calls[self.matchtag] = self
            self.dispatch.hold()

    def respond(self, message: Message) -> None:
        """Fulfill the future with a response."""
        errnum = message.aux1 if message.aux1 < 1 << 31 else message.aux1 - (1 << 32)
        if errnum or not self.streaming:
            self.finish()
        if errnum:
            # Pass on an empty error text as "", not as None: for None, callers would show the message for the errno.
            self.unread_error = (errnum, (message.text() or "") if message.payload else None, NULL)
            self.future.fulfill(self.unread_error)
        elif message.topic is None:
            self.future.fulfill((errno.EPROTO, None, NULL))
        else:
            self.future.fulfill((0, None, message))

    def note_error(self, error: Result) -> None:
        """Record the failure of the request once. A timeout of ``then()`` and the end of a stream are no failures."""
        errnum, text, _ = error
        handle = self.future.handle
        if error is not self.unread_error or handle is None or (self.streaming and errnum == errno.ENODATA):
            return
        self.unread_error = None
        # Whatever the program has patched or exhausted, it must get its own error.
        try:
            from pytest_flux.embedded.bindings import failed_requests

            failed_requests.record(handle.wire.uri, self.topic, errnum, text)
        except Exception as problem:
            if is_from_signal_handler(problem):
                raise

    def abandon(self) -> None:
        """Ignore further responses."""
        handle = self.future.handle
        if handle is not None and self.finished:
            handle.wire.matchtags.discard(self.matchtag)
        elif handle is not None:
            handle.report_matchtag_error(f"unfulfilled RPC leaks matchtag={self.matchtag}")
            handle.wire.forget(self.matchtag, streaming=self.streaming)
        self.finish()

    def finish(self) -> None:
        """Stop waiting for responses."""
        self.finished = True
        dispatch, self.dispatch = self.dispatch, None
        if dispatch is not None:
            del dispatch.calls[self.matchtag]
            dispatch.release()

    def wait(self, timeout: float) -> int:
        """Wait for a response, and leave other messages in the queue. Returns 0, or -1 with errno set."""
        handle = self.future.handle
        if self.finished or handle is None:
            return _wait_in_vain(timeout)
        wire, matchtag = handle.wire, self.matchtag
        wire.sweep()
        deadline = None if timeout < 0 else followed_time().monotonic() + timeout
        messages, position, has_waited = wire.messages, 0, False
        while True:
            while position < len(messages):
                message = messages[position]
                if message.aux2 == matchtag and message.type == RESPONSE and not message.routes:
                    del messages[position]
                    handle.trace(message)
                    self.respond(message)
                    return 0
                position += 1
            if wire.error:
                self.finish()
                self.unread_error = (wire.error, None, NULL)
                self.future.fail_for_good(self.unread_error)
                return 0
            remaining = None if deadline is None else max(deadline - followed_time().monotonic(), 0.0)
            # Read at least once, or a loop with a tiny timeout would never get its response.
            if remaining == 0 and has_waited:
                return int(fail(errno.ETIMEDOUT))
            wire.wait(remaining)
            has_waited = True


def _wait_in_vain(timeout: float) -> int:
    """Return -1, because no response can come.

    With a timeout, sleep for that time, then set errno to ETIMEDOUT. Without a timeout, set errno to EDEADLK.
    """
    if timeout < 0:
        return int(fail(errno.EDEADLK))
    followed_time().sleep(timeout)
    return int(fail(errno.ETIMEDOUT))


def call(handle: Any, message: Any, nodeid: int, flags: int) -> Any:
    """Send a request. Returns the future of its response, or NULL with errno set."""
    if message is NULL or not isinstance(handle, Handle) or flags & ~(NORESPONSE | STREAMING):
        return fail(errno.EINVAL, NULL)
    if nodeid == FLUX_NODEID_UPSTREAM:
        rank = get_attribute(handle, "rank")
        if rank is None:
            return NULL
        nodeid = int(rank)
        message.flags |= FLAG_UPSTREAM
    message.aux1 = nodeid
    future = Future()
    future.set_flux(handle)
    if flags & NORESPONSE:
        message.flags |= FLAG_NORESPONSE
        message.aux2 = MATCHTAG_NONE
        future.result = (0, None, NULL)
    else:
        message.flags |= FLAG_STREAMING if flags & STREAMING else 0
        message.aux2 = handle.wire.matchtag()
        rpc = Rpc(future, message.topic or "", message.aux2, nodeid, streaming=bool(flags & STREAMING))
        future.rpc, future.init = rpc, rpc.initialize
    if send(handle, message) < 0:
        future.destroy()
        return NULL
    return future


def call_json(
    handle: Handle, topic: str, payload: dict[str, Any], nodeid: int = FLUX_NODEID_ANY, flags: int = 0
) -> Any:
    """Send a request with a JSON object. Returns the future of its response, or NULL with errno set."""
    data = chars(compact(payload)) + b"\0"
    return call(handle, Message(REQUEST, topic, data, routes=[]), nodeid, flags)


def response_json(future: Future) -> dict[str, Any] | None:
    """Wait for a response, and return its JSON object; None, with errno set, if that fails."""
    message = future.get()
    if message is None:
        return None
    try:
        value = decode_json((message.payload or b"").rstrip(b"\0"))
    except (AttributeError, ValueError, RecursionError):
        value = None
    return value if isinstance(value, dict) else fail(errno.EPROTO, None)


def response_member(future: Future, name: str) -> Any:
    """One member of the JSON object of a response; None, with errno set, if that fails."""
    value = response_json(future)
    if value is None:
        return None
    found = value.get(name)
    return fail(errno.EPROTO, None) if found is None else found


def consume(future: Any, read: Callable[..., Any], *arguments: str) -> Any:
    """Return ``read(future, *arguments)`` and destroy the future; None, with errno set, if the request failed."""
    if future is NULL:
        return None
    value = read(future, *arguments)
    future.destroy()
    return value


def finish(future: Any) -> int:
    """Wait for a future, then destroy it. Returns 0, or -1 with errno set."""
    return -1 if consume(future, Future.get) is None else 0


def get_attribute(handle: Handle, name: str) -> str | None:
    """The value of an attribute; None, with errno set, if there is none. Constant attributes are cached."""
    known = handle.aux.setdefault("attributes", {})
    if name in known:
        return str(known[name])
    answer = consume(call_json(handle, "attr.get", {"name": name}), response_json)
    if answer is None:
        return None
    value = str(answer.get("value", ""))
    if answer.get("flags", 0) & _IMMUTABLE:
        known[name] = value
    return value


@function("flux_t *, char *, char *, uint32_t, int -> flux_future_t *")
def flux_rpc(h: Handle, topic: Any, s: Any, nodeid: int, flags: int) -> Any:
    """Send a request with a string: flux_rpc(3)."""
    return call(h, request(topic, as_payload(s)), nodeid, flags)


@function("flux_t *, char *, void *, size_t, uint32_t, int -> flux_future_t *")
def flux_rpc_raw(h: Handle, topic: Any, data: Any, size: int, nodeid: int, flags: int) -> Any:
    """Send a request with bytes: flux_rpc(3)."""
    return call(h, request(topic, raw_payload(data, size)), nodeid, flags)


@function("flux_t *, flux_msg_t *, uint32_t, int -> flux_future_t *")
def flux_rpc_message(h: Handle, msg: Message, nodeid: int, flags: int) -> Any:
    """Send a copy of an existing request: flux_rpc(3)."""
    return call(h, msg.copy(), nodeid, flags)


@function("flux_future_t *, char ** -> int")
def flux_rpc_get(f: Future, s: Any) -> int:
    """The string of a response: flux_rpc(3)."""
    message = f.get()
    if message is None:
        return -1
    if message is NULL:
        return int(fail(errno.EINVAL))
    return flux_msg_get_string(message, s)


@function("flux_future_t *, void **, size_t * -> int")
def flux_rpc_get_raw(f: Future, data: Any, size: Any) -> int:
    """The bytes of a response: flux_rpc(3)."""
    message = f.get()
    if message is None:
        return -1
    if message is NULL:
        return int(fail(errno.EINVAL))
    payload = message.payload
    put(data, NULL if payload is None else payload)
    put(size, len(payload or b""))
    return 0


@function("flux_future_t * -> uint32_t")
def flux_rpc_get_matchtag(f: Future) -> int:
    """The matchtag of a request: flux_rpc(3)."""
    return MATCHTAG_NONE if f.rpc is None else f.rpc.matchtag


@function("flux_future_t * -> uint32_t")
def flux_rpc_get_nodeid(f: Future) -> int:
    """The rank that a request was sent to: flux_rpc(3)."""
    return FLUX_NODEID_ANY if f.rpc is None else f.rpc.nodeid


def put_member(future: Any, member: str, target: Any) -> int:
    """Store one member of a response in an output parameter. Return 0, or -1 with errno set."""
    if future is NULL:
        return int(fail(errno.EINVAL))
    value = response_member(future, member)
    if value is None:
        return -1
    put(target, chars(value) if isinstance(value, str) else value)
    return 0

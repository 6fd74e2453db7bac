"""The base of all services. A service has a name and methods, which answer requests now, later, or several times."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, ClassVar, overload

from pytest_flux.environment.site_idset import decode_site_ranges
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.limits import MAX_WAITING
from pytest_flux.protocol.message import (
    ROLE_LOCAL,
    ROLE_OWNER,
    ROLE_USER,
    ROLE_WATCHED,
    Message,
    encode_json,
    encode_text,
)
from pytest_flux.protocol.stdlog import LOG_ERR
from pytest_flux.system.optional_features import usage_targets

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router


ALL = ROLE_OWNER | ROLE_USER
OWNER = ROLE_OWNER
type Answer = dict[str, Any] | None


class Later:
    """The type of LATER, which a handler returns if it will answer the request later."""


LATER = Later()
"""A handler returns this if it will answer the request later."""

_REQUIRED: Any = object()


class Request:
    """A request, with the methods to answer it."""

    __slots__ = ("_json", "_respond", "message")

    def __init__(self, message: Message, respond: Callable[[Message], None]) -> None:
        self.message = message
        self._respond = respond
        self._json: dict[str, Any] | None = None

    @property
    def topic(self) -> str:
        """The service and the method, with a dot between them."""
        return self.message.topic or ""

    @property
    def sender(self) -> str:
        """Identifies the client that sent the request, also across ranks: the first hop of its route."""
        return self.message.routes[0] if self.message.routes else ""

    @property
    def is_owner(self) -> bool:
        """Whether the request came from the owner of the instance."""
        return bool(self.message.rolemask & ROLE_OWNER)

    def json(self) -> dict[str, Any]:
        """The payload. ProtocolError if it is missing or not a JSON object."""
        if self._json is None:
            self._json = self.message.json(bounded=True)
        return self._json

    def forget_json(self) -> None:
        """Free the decoded payload, to save memory while the request waits. It is decoded again on demand."""
        self._json = None

    @overload
    def field[T](self, name: str, kind: type[T]) -> T: ...
    @overload
    def field[T](self, name: str, kind: type[T], default: None) -> T | None: ...
    @overload
    def field[T](self, name: str, kind: type[T], default: T) -> T: ...
    def field[T](self, name: str, kind: type[T], default: Any = _REQUIRED) -> Any:
        """A member of the payload, checked for its JSON type; ProtocolError if it is wrong or missing.

        ``default`` replaces a missing member. As in flux-core, null and a missing payload are still errors.
        """
        value = self.json().get(name, _REQUIRED)
        if value is _REQUIRED:
            if default is _REQUIRED:
                raise ProtocolError(f"'{name}' is missing", self.topic)
            return default
        if kind is float and isinstance(value, int) and not isinstance(value, bool):
            return float(value)
        if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
            raise ProtocolError(f"'{name}' is not of type {kind.__name__}", self.topic)
        if isinstance(value, str) and not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                # Refuse lone surrogates, because they could not be encoded again in a topic, a key or a log.
                raise ProtocolError(f"'{name}' is not Unicode", self.topic) from None
        return value

    def idset(self, name: str, limit: int) -> set[int]:
        """A member of the payload, as a list of ids. FluxError EINVAL if it is not an idset."""
        text = self.field(name, str)
        try:
            decode_site_ranges(text)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        return set(decode_idset(text, limit=limit))

    def require_streaming(self, text: str | None = None) -> None:
        """Raise FluxError EPROTO with this text unless the request asks for several responses."""
        if not self.message.is_streaming:
            raise FluxError(errno.EPROTO, text)

    def respond(self, payload: dict[str, Any] | bytes | None = None) -> None:
        """Answer with success. A streaming request can be answered several times."""
        self._send(encode_json(payload) if isinstance(payload, dict) else payload, 0)

    def error(self, errnum: int, text: str | None = None) -> None:
        """Answer with an error (RFC 6), which ends a streaming request."""
        self._send(encode_text(text), errnum)

    def finish(self) -> None:
        """End a streaming request normally."""
        self.error(errno.ENODATA)

    def _send(self, payload: bytes | None, errnum: int) -> None:
        if self.message.wants_response:
            response = self.message.response(payload, errnum)
            response.userid, response.rolemask = os.getuid(), ROLE_OWNER | ROLE_LOCAL
            self._respond(response)


type Handler = Callable[[Any, Request], Answer | bytes | Later]
_OF_MODULES = frozenset(("ping", "rusage", "stats_clear", "config_reload", "debug"))


def method[H: Handler](name: str, *, roles: int = OWNER, waits: bool = False) -> Callable[[H], H]:
    """Mark a handler of ``<service>.<name>``, which ``roles`` may call.

    The handler returns the payload of the answer (None for an empty one) or LATER, or raises FluxError. Set ``waits``
    if a request may wait without limit for an event. Such requests must be small, because a client can have thousands
    of them.
    """

    def mark(handler: H) -> H:
        handler._method = (name, roles, waits)  # type: ignore[attr-defined]
        return handler

    return mark


class Service:
    """Base of all services of the broker. ``name`` is the part of its topics before the dot.

    ``is_module`` says that flux-core has a broker module with that name. Modules answer ``ping`` and other common
    methods, and ``module.list`` shows them. Other services have no such methods.
    """

    name = ""
    is_module = True
    _methods: ClassVar[dict[str, tuple[Handler, int, bool]]] = {}

    def __init__(self, router: Router, log: BrokerLog) -> None:
        self.router = router
        self.held: dict[Request, None] = {}
        self.received = 0
        self._debug_flags = 0
        self._log = log

    def log(self, severity: int, text: str) -> None:
        """Write to the log, with this service as the source."""
        self._log.write(severity, text, self.name)

    def __init_subclass__(cls) -> None:
        # Collect the methods once for the class, so that forked brokers share the table.
        cls._methods = {}
        for attribute in dir(cls):
            handler = getattr(cls, attribute)
            marked = getattr(handler, "_method", None)
            if marked is not None and (cls.is_module or attribute not in _OF_MODULES):
                cls._methods[marked[0]] = (handler, *marked[1:])

    def receive(self, message: Message) -> None:
        """Handle one request for this service."""
        self.received += 1
        respond = self.router.respond
        if self.router.tracers and self.is_module:
            self._trace("rx", message)
            respond = self._respond_traced
        request = Request(message, respond)
        try:
            handler, roles, waits = self._find(request)
            if message.rolemask & ROLE_WATCHED:
                from pytest_flux.embedded.broker.core.owner_rights import check_request

                check_request(message, is_for_owner=not roles & ROLE_USER)
            if not request.message.rolemask & roles:
                raise FluxError(errno.EPERM, "Request requires owner credentials")
            if waits and (size := len(message.payload or b"")) > MAX_WAITING:
                raise FluxError(
                    errno.E2BIG, f"payload of a pending request: {size} exceeds the limit of {MAX_WAITING}"
                )
            answer = handler(self, request)
            if not isinstance(answer, Later):
                request.respond(answer)
        except FluxError as error:
            # Leave out a text that only repeats the errno (RFC 6).
            request.error(error.errnum, error.text if error.text != os.strerror(error.errnum) else None)
        except (ProtocolError, UnicodeEncodeError) as error:
            # A UnicodeEncodeError means that the request contains a lone surrogate, for example in the arguments or
            # the environment of a program.
            request.error(errno.EPROTO, f"{os.strerror(errno.EPROTO)}: {error}")
        except Exception:  # noqa: BLE001
            import traceback

            # This is a bug in the handler. It must not end the instance: log it, and answer with an error.
            self.log(LOG_ERR, f"{request.topic}: {traceback.format_exc()}")
            request.error(errno.EIO, "internal error, see the broker's log")

    def _trace(self, prefix: str, message: Message) -> None:
        for tracer in list(self.router.tracers):
            tracer(prefix, -1, message, self.name)

    def _respond_traced(self, message: Message) -> None:
        self._trace("tx", message)
        self.router.respond(message)

    def _find(self, request: Request) -> tuple[Handler, int, bool]:
        _, _, wanted = request.topic.partition(".")
        try:
            return self._methods[wanted]
        except KeyError:
            raise FluxError(errno.ENOSYS, f"Unknown service method '{request.topic}'") from None

    def hold(self, request: Request) -> Later:
        """Keep a request, to answer it later."""
        self.held[request] = None
        request.forget_json()
        return LATER

    def open_requests(self) -> Iterator[Request]:
        """Yield the unfinished requests. Override this if the service keeps requests elsewhere."""
        return iter(self.held)

    def held_for(self, topic: str) -> Iterator[Request]:
        """The kept requests with this topic. The caller may release them while iterating."""
        return iter([request for request in self.held if request.topic == topic])

    def release(self, request: Request) -> None:
        """Stop keeping a request."""
        self.held.pop(request, None)

    def abandoned(self, request: Request) -> None:
        """Called when the client of a kept request has disconnected or cancelled it. Override this to clean up."""

    def forget_clients(self, is_gone: Callable[[Request], bool]) -> None:
        """Drop the kept requests of clients that are gone. Override this if the service keeps requests elsewhere."""
        for kept in [kept for kept in self.held if is_gone(kept)]:
            self.release(kept)
            self.abandoned(kept)

    def forget_lost(self) -> None:
        """Drop requests from clients behind a lost neighbour: nobody will report that they have disconnected."""
        self.forget_clients(lambda kept: not self.router.has_way_back(kept.message))

    def end(self) -> None:
        """Answer all waiting requests, because the module of this service is removed."""
        for request in list(self.held):
            self.release(request)
            self.abandoned(request)
            request.error(errno.ENOSYS)

    @method("disconnect", roles=ALL)
    def disconnect(self, request: Request) -> Answer:
        """Drop the kept requests of a client that has disconnected."""
        self.forget_clients(lambda kept: kept.sender == request.sender)
        return None

    def cancel(self, request: Request) -> Later:
        """End the kept request that has the given matchtag and came from the same client (RFC 6, with ENODATA).

        The cancel request itself is never answered. Only the services that have this method in flux-core have it
        here. Streams of other services last until the client disconnects.
        """
        matchtag = request.field("matchtag", int)
        for kept in [k for k in self.held if k.sender == request.sender and k.message.matchtag == matchtag]:
            self.release(kept)
            self.abandoned(kept)
            kept.finish()
        return LATER

    @method("ping", roles=ALL)
    def ping(self, request: Request) -> Answer:
        """Return the payload and the route of the request, as flux-core's libflux/method.c does."""
        message = request.message
        hops = [route[:8] for route in message.routes or ()] + [self.router.uuid[:8]]
        return {
            **request.json(),
            "route": "!".join(hops),
            "userid": message.userid,
            "rolemask": message.rolemask & ~ROLE_WATCHED,
            "rank": self.router.rank,
        }

    @method("rusage", roles=ALL)
    def rusage(self, request: Request) -> Answer:
        """Return getrusage(2) of the broker, its thread or its children."""
        who = request.field("who", str, "self") if request.message.payload else "self"
        known = usage_targets()
        if who not in known:
            raise FluxError(errno.EINVAL, f"unknown target '{who}'")
        usage = resource.getrusage(known[who])
        return {key[3:]: value for key in dir(usage) if key.startswith("ru_") for value in (getattr(usage, key),)}

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """Return statistics of this service: counts of messages, unless overridden."""
        if not self.is_module:
            raise FluxError(errno.ENOSYS, f"Unknown service method '{request.topic}'")
        return {
            "tx": {"request": 0, "response": self.received, "event": 0, "control": 0},
            "rx": {"request": self.received, "response": 0, "event": 0, "control": 0},
        }

    @method("stats-clear")
    def stats_clear(self, request: Request) -> Answer:
        """Reset the statistics."""
        self.received = 0
        return None

    def check_config(self, config: dict[str, Any]) -> None:
        """Check the tables that this service reads. Raises ProtocolError."""
        from pytest_flux.protocol.config_tables import CHECKS

        if self.name in CHECKS:
            CHECKS[self.name](config)

    def configure(self, config: dict[str, Any]) -> None:
        """Apply a new configuration, whose tables were checked. Services that use the configuration override this."""

    @method("config-reload")
    def config_reload(self, request: Request) -> Answer:
        """``{...}``: apply a new configuration to this service alone."""
        try:
            self.check_config(request.json())
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        self.configure(request.json())
        return None

    @method("debug")
    def debug(self, request: Request) -> Answer:
        """Set and return debug flags. Flags that the service does not use have no effect."""
        operations: dict[str, Callable[[int, int], int]] = {
            "setbit": lambda old, new: old | new,
            "clrbit": lambda old, new: old & ~new,
            "set": lambda old, new: new,
            "clr": lambda old, new: 0,
        }
        operation = operations.get(request.field("op", str))
        if operation is None:
            raise ProtocolError("unknown 'op'", request.topic)
        self._debug_flags = operation(self._debug_flags, request.field("flags", int))
        return {"flags": self._debug_flags}

    def take_debug_flag(self, flag: int) -> bool:
        """Clear a debug flag, and return whether it was set."""
        was_set = bool(self._debug_flags & flag)
        self._debug_flags &= ~flag
        return was_set


class LazyService:
    """A placeholder in the router for a service. ``make`` creates the service at the first request.

    ``module`` is the module that provides the service, if any. The placeholder is registered from ``enable`` to
    ``disable``. ``service`` is None until the first request.
    """

    def __init__(self, name: str, router: Router, make: Callable[[], Service], module: str | None = None) -> None:
        self.name = name
        self.module = module
        self.service: Service | None = None
        self._router = router
        self._make = make
        self._is_enabled = False

    def receive(self, message: Message) -> None:
        """Create the service, and pass the request on. The service itself receives all further requests.

        If the service cannot be created, for example on a full disk, the request gets the error, and the next request
        tries again. The request ``NAME.dormant``, which only a placeholder answers, does not create the service.
        """
        if message.topic == f"{self.name}.disconnect" and not message.wants_response:
            # A service that does not exist yet has nothing to forget.
            return
        if message.topic == f"{self.name}.dormant":
            self._router.respond(message.response(encode_json({"dormant": True})))
            return
        try:
            service = self.load()
        except OSError as error:
            text = error.text if isinstance(error, FluxError) else str(error)
            self._router.refuse(message, error.errno or errno.EIO, text)
            return
        service.receive(message)

    def load(self) -> Service:
        """Create the service, and register it in place of this placeholder."""
        if self.service is None:
            self.service = self._make()
            self._router.services[self.name] = self.service.receive
        return self.service

    def enable(self) -> None:
        """Register the placeholder in the router. FluxError EEXIST if a client has registered the name."""
        self._router.add_service(self.name, self.receive)
        self._is_enabled = True

    def disable(self) -> None:
        """Remove the service from the router, if it is there. Waiting requests get ENOSYS."""
        if self._is_enabled:
            del self._router.services[self.name]
            self._is_enabled = False
        self._end()

    def renew(self) -> None:
        """Drop the service, because a part that it uses was replaced. The next request creates it again."""
        if self.service is not None:
            self._router.services[self.name] = self.receive
            self._end()

    def _end(self) -> None:
        if self.service is not None:
            self.service.end()
            self.service = None

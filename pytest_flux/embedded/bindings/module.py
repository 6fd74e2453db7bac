"""How a broker module in its own process talks to its broker: flux-core's ``module.c``, ``method.c`` (RFC 5)."""

from __future__ import annotations

import errno
import resource
from typing import Any

from pytest_flux.embedded.bindings.constants import FLUX_NODEID_ANY
from pytest_flux.embedded.bindings.dispatch import MessageHandler
from pytest_flux.embedded.bindings.event import flux_event_subscribe
from pytest_flux.embedded.bindings.ffi import NULL, Struct, chars, fail, put, set_error
from pytest_flux.embedded.bindings.flog import flux_log_set_appname
from pytest_flux.embedded.bindings.handle import Handle
from pytest_flux.embedded.bindings.library import function
from pytest_flux.embedded.bindings.message import respond
from pytest_flux.embedded.bindings.reactor import PrepareWatcher
from pytest_flux.embedded.bindings.rpc import NORESPONSE, call_json
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.message import EVENT, REQUEST, ROLE_OWNER, ROLE_USER, Message, encode_json
from pytest_flux.system.optional_features import usage_targets

_RUNNING, _FINALIZING, _EXITED = 1, 2, 3


class Module:
    """The name of a broker module, and the methods that every module has. The module's handle stores this object."""

    def __init__(self, handle: Handle, name: str, uuid: str) -> None:
        self.name = name
        self.debug_flags = 0
        self._uuid = uuid
        self._handle = handle
        self._received = 0
        self._watcher = PrepareWatcher(handle.get_reactor(), self._begin, NULL)

    def start(self) -> None:
        """Answer the methods that every module has, and report "running" as soon as the reactor runs."""
        methods = {
            "shutdown": (self._shut_down, ROLE_OWNER),
            "ping": (self._ping, ROLE_OWNER | ROLE_USER),
            "rusage": (self._rusage, ROLE_OWNER | ROLE_USER),
            "stats-get": (self._stats, ROLE_OWNER | ROLE_USER),
            "stats-clear": (self._clear, ROLE_OWNER),
            "debug": (self._debug, ROLE_OWNER),
            # There is nothing to update: Flux.conf_get() asks the broker.
            "config-reload": (lambda _: None, ROLE_OWNER),
        }
        for method, (answer, roles) in methods.items():
            self._serve(REQUEST, method, answer, roles)
        self._serve(EVENT, "stats-clear", self._clear, ROLE_OWNER)
        self._watcher.start()

    def _serve(self, kind: int, method: str, answer: Any, roles: int) -> None:
        match = Struct(typemask=kind, matchtag=0, topic_glob=chars(f"{self.name}.{method}"))
        handler = MessageHandler(self._handle, match, self._answering(answer), NULL)
        handler.rolemask = roles
        handler.start()

    def _begin(self, *_: object) -> None:
        self._watcher.stop()
        flux_module_set_running(self._handle)

    def _answering(self, answer: Any) -> Any:
        def call(handle: Handle, _: MessageHandler, message: Message, __: object) -> None:
            self._received += 1
            try:
                payload = answer(message)
            except (ProtocolError, KeyError, TypeError):
                respond(handle, message, None, errno.EPROTO)
            else:
                if message.type == REQUEST:
                    respond(handle, message, None if payload is None else encode_json(payload))

        return call

    def _shut_down(self, _: Message) -> None:
        self._handle.get_reactor().stop()

    def _ping(self, message: Message) -> dict[str, Any]:
        route = "!".join(hop[:8] for hop in (*(message.routes or ()), self._uuid))
        sender = {"userid": message.userid, "rolemask": message.rolemask}
        return {**message.json(), "route": route, "rank": int(self._handle.aux["attributes"]["rank"]), **sender}

    def _rusage(self, message: Message) -> dict[str, Any]:
        who = usage_targets()
        usage = resource.getrusage(who[message.json().get("who", "self") if message.payload else "self"])
        return {name[3:]: getattr(usage, name) for name in dir(usage) if name.startswith("ru_")}

    def _stats(self, _: Message) -> dict[str, Any]:
        counts = {"request": self._received, "response": 0, "event": 0, "control": 0}
        return {"tx": {**counts, "request": 0, "response": self._received}, "rx": counts}

    def _clear(self, _: Message) -> None:
        self._received = 0

    def _debug(self, message: Message) -> dict[str, Any]:
        request, old = message.json(), self.debug_flags
        new = int(request["flags"])
        self.debug_flags = {"setbit": old | new, "clrbit": old & ~new, "set": new, "clr": 0}[request["op"]]
        return {"flags": self.debug_flags}


@function("flux_t *, char **, flux_error_t * -> int")
def flux_module_initialize(h: Handle, args: Any, error: Any) -> int:
    """Receive the broker's first message, which has the module's name and settings: module.h."""
    while not h.wire.messages and not h.wire.error:
        h.wire.wait()
    try:
        welcome = h.wire.messages.popleft().json()
        words = " ".join(welcome["args"])
        module = Module(h, welcome["name"], welcome["uuid"])
        h.aux["attributes"] = dict(welcome["attrs"])
    except (IndexError, ProtocolError, KeyError, TypeError):
        set_error(error, "welcome decode failure")
        return int(fail(errno.EPROTO))
    h.aux["module"] = module
    h.aux["aux flux::name"], h.aux["aux flux::uuid"] = chars(module.name), chars(welcome["uuid"])
    flux_log_set_appname(h, chars(module.name))
    put(args, chars(words) if words else NULL)
    return 0


@function("flux_t *, flux_error_t * -> int")
def flux_module_register_handlers(h: Handle, error: Any) -> int:
    """Answer the methods that every module has: module.h."""
    module = h.aux.get("module")
    if module is None:
        set_error(error, "invalid argument")
        return int(fail(errno.EINVAL))
    module.start()
    return int(flux_event_subscribe(h, chars(f"{module.name}.stats-clear")))


@function("flux_t * -> int")
def flux_module_set_running(h: Handle) -> int:
    """Report that the module runs, so that `flux module load` returns: flux_module_set_running(3)."""
    return -1 if call_json(h, "module.status", {"status": _RUNNING}, FLUX_NODEID_ANY, NORESPONSE) is NULL else 0


@function("flux_t *, int, bool -> bool")
def flux_module_debug_test(h: Handle, flag: int, clear: Any) -> bool:
    """Whether a debug flag is set; clears the flag if asked to: flux_module_debug_test(3)."""
    module = h.aux["module"]
    is_set = bool(module.debug_flags & flag)
    if clear:
        module.debug_flags &= ~flag
    return is_set


@function("flux_t *, int, flux_error_t * -> int")
def flux_module_finalize(h: Handle, errnum: int, error: Any) -> int:
    """Stop receiving requests, answer those already received, and report how the module ended: module.h."""
    future = call_json(h, "module.status", {"status": _FINALIZING}, FLUX_NODEID_ANY)
    if future is NULL or future.get() is None:
        set_error(error, "module status (FINALIZING) was not answered")
        return -1
    for message in h.wire.messages:
        if message.type == REQUEST:
            respond(h, message, None, errno.ENOSYS)
    ended = {"status": _EXITED, "errnum": errnum}
    return -1 if call_json(h, "module.status", ended, FLUX_NODEID_ANY, NORESPONSE) is NULL else 0

"""The services of the broker itself: `broker`, `attr`, `runat`, `state-machine`, `shutdown`, `event`, `log`."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.core.defaults import BUILTIN
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.lifecycle.state_machine import NUMBER
from pytest_flux.embedded.pedantic.ignored import check_attribute
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import EVENT, FLAG_PRIVATE, Message
from pytest_flux.protocol.stdlog import LOG_ERR, SEVERITY_NAMES, decode_entry

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.lifecycle.runat import Runat
    from pytest_flux.embedded.broker.lifecycle.state_machine import StateMachine
    from pytest_flux.reactor.clock import Clock


class BrokerService(Service):
    """The service `broker`: the environment variables of the broker process."""

    name = "broker"

    @method("getenv")
    def getenv(self, request: Request) -> Answer:
        """``{names}`` → ``{env}``, with those variables that are set."""
        # As flux-core does, treat anything but an array as empty, and ignore elements that are not strings.
        names = request.json().get("names")
        if names is None:
            raise ProtocolError("'names' is missing", request.topic)
        known = [name for name in names if isinstance(name, str)] if isinstance(names, list) else []
        return {"env": {name: os.environ[name] for name in known if name in os.environ}}

    @method("setenv")
    def setenv(self, request: Request) -> Answer:
        """``{env: {name: value or null}}`` → empty."""
        env = request.field("env", dict)
        for name, value in env.items():
            if not name or "=" in name or not isinstance(value, (str, type(None))) or "\0" in name + (value or ""):
                raise ProtocolError(f"'{name}' cannot be set to {value!r}", request.topic)
            os.fsencode(name + (value or ""))
        for name, value in env.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value
        return None

    @method("conf-builtin", roles=ALL)
    def conf_builtin(self, request: Request) -> Answer:
        """``{keys}`` → ``{values}``: paths that are compiled in. Keys that are not strings are ignored."""
        keys = [key for key in request.field("keys", list) if isinstance(key, str)]
        for key in keys:
            if key not in BUILTIN:
                raise FluxError(errno.EINVAL, f"{key}: invalid key")
        return {"values": {key: BUILTIN[key] for key in keys}}


class RunatService(Service):
    """Adds commands that run after the initial program has ended."""

    name = "runat"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, runat: Runat) -> None:
        super().__init__(router, log)
        self._runat = runat

    @method("push")
    def push(self, request: Request) -> Answer:
        """``{name, commands}`` → empty. Each command runs before those that were added earlier."""
        name = request.field("name", str)
        commands = request.field("commands", list)
        if not commands:
            raise FluxError(errno.EPROTO, "commands array is empty")
        for command in commands:
            if not isinstance(command, str) or not command:
                raise FluxError(errno.EPROTO, "cannot push an empty command line")
            self._runat.push_shell(name, command, logged=True)
        return None


class ShutdownService(Service):
    """The orderly shutdown of an instance, on rank 0.

    A client can wait for the end of the shutdown. If it disconnects, ``check_goodbye`` is called.
    """

    name = "shutdown"
    is_module = False

    def __init__(
        self, router: Router, log: BrokerLog, state_machine: StateMachine, check_goodbye: Callable[[], None]
    ) -> None:
        super().__init__(router, log)
        self._state_machine = state_machine
        self._check_goodbye = check_goodbye
        self._level = LOG_ERR

    @method("start", waits=True)
    def start(self, request: Request) -> Answer | Later:
        """``{loglevel}`` → ``{log}`` for each log message during the shutdown. Without streaming, → empty."""
        if self.held:
            raise FluxError(errno.EINVAL, "shutdown is already in progress")
        level = request.json().get("loglevel") if request.message.payload else None
        # As flux-core does, ignore a loglevel that is not a number.
        self._level = level if isinstance(level, int) else LOG_ERR
        try:
            self._state_machine.shut_down()
        except ValueError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        return self.hold(request) if request.message.is_streaming else None

    def appended(self, line: bytes) -> None:
        """Send a new log line to the waiting client, if its level is severe enough."""
        for request in list(self.held):
            entry = decode_entry(line)
            if entry.severity <= self._level:
                severity = SEVERITY_NAMES[entry.severity]
                request.respond({"log": f"{entry.appname}.{severity}[{entry.rank}]: {entry.text}\n"})

    def complete(self) -> bool:
        """In the state goodbye, end the log stream. Return True if the client has not read all of it."""
        for request in list(self.held):
            request.finish()
        return bool(self.held)

    def abandoned(self, request: Request) -> None:
        """Called when the client has disconnected, so that the instance need not wait for it."""
        self._check_goodbye()


class AttrService(Service):
    """Reads and changes attributes, by flux-core's rules."""

    name = "attr"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, attributes: Attributes) -> None:
        super().__init__(router, log)
        self._attributes = attributes

    @method("get", roles=ALL)
    def get(self, request: Request) -> Answer:
        """``{name}`` → ``{value, flags}``; ENOENT if the attribute is unknown or has no value."""
        name = request.field("name", str)
        value = self._attributes.get(name)
        if value is None:
            raise FluxError(errno.ENOENT)
        return {"value": value, "flags": self._attributes.flags(name) & 1}

    @method("list", roles=ALL)
    def list_names(self, request: Request) -> Answer:
        """→ ``{names}``."""
        return {"names": self._attributes.names()}

    @method("set")
    def set(self, request: Request) -> Answer:
        """``{name, value, force?}`` → empty."""
        name, value = request.field("name", str), request.field("value", str)
        force = request.field("force", bool, False)
        check_attribute(name, value)
        if name == "log-stderr-level" and not force:
            self._log.set_attribute(name, value)
        self._attributes.update(name, value, force=force)
        return None

    @method("rm")
    def remove(self, request: Request) -> Answer:
        """``{name}`` → empty."""
        self._attributes.delete(request.field("name", str))
        return None


class StateMachineService(Service):
    """Answers requests about the state machine of this broker."""

    name = "state-machine"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, machine: StateMachine, clock: Clock) -> None:
        super().__init__(router, log)
        self._machine = machine
        self._clock = clock

    @method("get", roles=ALL)
    def get(self, request: Request) -> Answer:
        """→ ``{state, duration}``."""
        machine = self._machine
        return {"state": machine.state, "duration": max(self._clock.monotonic() - machine.since, 0.0)}

    @method("wait", roles=ALL, waits=True)
    def wait(self, request: Request) -> Answer | Later:
        """→ an empty response, sent once the broker enters the state run; ENOENT if that state is already over."""
        return LATER if self._answer_wait(request) else self.hold(request)

    def _answer_wait(self, request: Request) -> bool:
        number = NUMBER[self._machine.state]
        if number == NUMBER["run"]:
            request.respond()
        elif number > NUMBER["run"]:
            request.error(errno.ENOENT, "broker has surpassed RUN state")
        return number >= NUMBER["run"]

    @method("monitor", waits=True)
    def monitor(self, request: Request) -> Answer | Later:
        """``{final?}`` → ``{state: number}``, now and after each change, until the state ``final`` has been sent."""
        return LATER if self._answer_monitor(request) else self.hold(request)

    def _answer_monitor(self, request: Request) -> bool:
        number = NUMBER[self._machine.state]
        # As flux-core does, ignore members of the wrong type.
        payload = request.json() if request.message.payload else {}
        final = payload.get("final")
        if not isinstance(final, int):
            final = NUMBER["exit"]
        if number <= final:
            request.respond({"state": number})
            if not request.message.is_streaming:
                return True
            if number < final:
                return False
        request.finish()
        return True

    @method("post")
    def post(self, request: Request) -> Answer:
        """``{event, error?}``: post an event. There is no response."""
        if request.message.wants_response:
            raise FluxError(errno.EPROTO)
        event = request.field("event", str)
        if request.field("error", bool, False):
            self._machine.fail(event)
        else:
            self._machine.post(event)
        return None

    @method("sd-notify")
    def sd_notify(self, request: Request) -> Answer:
        """Do nothing, because an embedded broker is not a system service."""
        return None

    def changed(self) -> None:
        """Called when the state has changed: answer the requests that wait for a state."""
        for request in list(self.held):
            done = self._answer_wait(request) if request.topic.endswith("wait") else self._answer_monitor(request)
            if done:
                self.release(request)


# `event`: publish events by request (RFC 3). The connector handles subscriptions (core/local.py).


class EventService(Service):
    """Publishes events for clients. Only rank 0 can do this, because rank 0 numbers all events."""

    name = "event"
    is_module = False

    @method("publish", roles=ALL)
    def publish(self, request: Request) -> Answer:
        """``{topic, flags, payload?: base64}`` → ``{seq}``."""
        import base64

        topic, flags = request.field("topic", str), request.field("flags", int)
        encoded = request.field("payload", str, None)
        if self.router.rank > 0:
            raise FluxError(errno.EPROTO, "this service is only available on rank 0")
        if flags & ~FLAG_PRIVATE:
            raise FluxError(errno.EPROTO)
        try:
            payload = None if encoded is None else base64.b64decode(encoded, validate=True)
        except ValueError:
            raise ProtocolError("'payload' is not base64", request.topic) from None
        event = Message(
            EVENT,
            topic,
            payload,
            flags=flags,
            userid=request.message.userid,
            rolemask=request.message.rolemask,
        )
        return {"seq": self.router.send_event(event)}


# `log`: add lines to the log of this broker, and read it.


class LogService(Service):
    """Reads the log of this broker, and sends new lines to clients."""

    name = "log"
    is_module = False

    @method("append")
    def append(self, request: Request) -> Answer:
        """Add one line (RFC 5424 in Flux's form). There is no response."""
        if request.message.payload:
            self._log.append(request.message.payload)
        return None

    @method("dmesg", waits=True)
    def dmesg(self, request: Request) -> Answer | Later:
        """``{follow, nobacklog?}`` → one line in each response, as a string with a NUL. Ends with ENODATA."""
        follow = request.field("follow", bool)
        request.require_streaming()
        if not request.field("nobacklog", bool, False):
            for line in self._log.lines():
                request.respond(line + b"\0")
        if follow:
            return self.hold(request)
        request.finish()
        return LATER

    @method("cancel")
    def cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the stream with this tag."""
        return super().cancel(request)

    @method("clear")
    def clear(self, request: Request) -> Answer:
        """Forget the lines in memory."""
        self._log.clear()
        return None

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """→ ``{ring-used, count, local, remote}``."""
        return self._log.stats()

    @method("setattr")
    def setattr(self, request: Request) -> Answer:
        """``{name, value}``: change log-stderr-level."""
        self._log.set_attribute(request.field("name", str), request.field("value", str))
        return None

    def appended(self, line: bytes) -> None:
        """Send a new log line to the clients that follow the log."""
        for request in list(self.held):
            request.respond(line + b"\0")

"""`rexec`: run processes at this broker (RFC 42), for a client that reads their output, or in the background."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.service import LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.lifecycle.runat import owner_uri
from pytest_flux.environment import fake_node, site_environ
from pytest_flux.environment.clock_socket import with_clock
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import ROLE_LOCAL
from pytest_flux.protocol.stdlog import LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.lifecycle.runat import Runat
    from pytest_flux.embedded.broker.services.remote_process import RemoteProcess
    from pytest_flux.reactor.reactor import Reactor

_SHUTDOWN_TIMEOUT = 5.0
_NEVER_PASSED_ON = ("FLUX_PROXY_REMOTE", "NOTIFY_SOCKET", "INVOCATION_ID")


class RexecService(Service):
    """The processes that clients have started at this broker."""

    name = "rexec"

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        reactor: Reactor,
        attributes: Attributes,
        config: dict[str, Any],
        runat: Runat,
        environ: Callable[[], dict[str, str]],
    ) -> None:
        super().__init__(router, log)
        self._reactor = reactor
        self._attributes = attributes
        self._config = config
        self._runat = runat
        self._program_environ = environ
        self._is_closing = False
        self._processes: list[RemoteProcess] = []
        self._done: Callable[[], None] | None = None
        if router.has_fake_nodes:
            router.on_power_off.append(self._end_on_lost_nodes)

    def receive(self, message: Any) -> None:  # noqa: ANN401
        """Handle a request. In an instance with guests, rank 0 refuses requests from other ranks."""
        guests = self._config.get("access", {}).get("allow-guest-user") is True
        if self.router.rank == 0 and guests and not message.rolemask & ROLE_LOCAL:
            text = "Remote rexec requests are not allowed on rank 0"
            self.router.refuse(message, errno.EPERM, text)
        else:
            super().receive(message)

    @staticmethod
    def _refuse_signature(request: Request) -> None:
        """Refuse a signed request (RFC 42), as a server of flux-core does if it has no security context."""
        if request.message.payload and request.field("signature", str, None) is not None:
            raise FluxError(errno.EPERM, "signature verification not available")

    @property
    def is_busy(self) -> bool:
        """Whether any process is running."""
        return any(not process.is_complete for process in self._processes)

    @property
    def pids(self) -> list[int]:
        """The ids of the running processes."""
        return [process.pid for process in self._processes if not process.is_complete]

    def environ(self, own: Mapping[str, str], rank: int) -> dict[str, str]:
        """The environment for a command: its ``own``, or else the broker's. FLUX_URI always names this broker."""
        environ = with_clock(own, os.environ) if own else self._program_environ()
        environ["FLUX_URI"] = owner_uri(self._attributes)
        for name in _NEVER_PASSED_ON:
            environ.pop(name, None)
        if rank < self._attributes.condensed_size:
            environ |= fake_node.node_environ(self._attributes.host_of(rank), rank, environ)
        elif fake_node.HOST in os.environ:
            # The command may come from another fake node, whose name and rank are in its environment.
            environ[fake_node.HOST] = environ["HOSTNAME"] = os.environ[fake_node.HOST]
            environ.pop(fake_node.RANK, None)
        return environ

    @method("environ")
    def default_environ(self, request: Request) -> Answer:
        """→ ``{io}``: what ``exec`` gives for ``env -0``. That would add a tenth to the cost of a test's instance."""
        from pytest_flux.protocol.ioencode import encode_io

        text = "".join(f"{name}={value}\0" for name, value in self.environ({}, request.message.nodeid).items())
        return {"io": encode_io("stdout", str(self.router.rank), os.fsencode(text))}

    @method("exec")
    def exec(self, request: Request) -> Answer | Later:
        """``{cmd, flags, local_flags?}`` → ``{type: started|output|add-credit|stopped|finished, ...}`` (RFC 42)."""
        # Import these here, because many instances never run a command.
        from pytest_flux.embedded.broker.services.remote_process import RemoteProcess
        from pytest_flux.protocol.rexec import (
            FLAG_WAITABLE,
            FLAG_WRITE_CREDIT,
            LOCAL_FLAGS,
            LOCAL_PASS_THROUGH,
            Command,
        )

        self._refuse_signature(request)
        value, flags = request.field("cmd", dict), request.field("flags", int)
        local_flags = request.field("local_flags", int, 0)
        if local_flags & ~LOCAL_FLAGS:
            raise FluxError(errno.EINVAL, f"error launching process: {os.strerror(errno.EINVAL)}")
        background = not request.message.is_streaming
        if self._is_closing:
            raise FluxError(errno.ENOSYS, "subprocess server is shutting down")
        if background and flags & FLAG_WRITE_CREDIT:
            raise FluxError(errno.EINVAL, "write-credit flag is not allowed in background mode")
        if background and local_flags & LOCAL_PASS_THROUGH:
            raise FluxError(errno.EINVAL, "stdio-fallthrough flag is not allowed in background mode")
        command = Command(value)
        if command.label and any(process.command.label == command.label for process in self._processes):
            # If the label is in use, flux-core's server sets no errno, but the client gets EEXIST.
            raise FluxError(errno.EEXIST, "command label is not unique")
        if not command.cmdline:
            raise FluxError(errno.EPROTO, "command string is empty")
        if value["channels"]:
            if background:
                raise FluxError(errno.EINVAL, "auxiliary channels are not allowed in background mode")
            raise FluxError(errno.ENOTSUP, "embedded brokers have no auxiliary channels: install flux-core")
        if not background and flags & FLAG_WAITABLE:
            raise FluxError(errno.EINVAL, "waitable flag only supported in background mode")
        try:
            environ = self.environ(command.env, request.message.nodeid)
            self._processes.append(RemoteProcess(self, self._reactor, request, command, environ, flags, local_flags))
        except (OSError, ValueError) as error:
            errnum = getattr(error, "errno", None) or errno.EINVAL
            raise FluxError(errnum, f"error launching process: {os.strerror(errnum)}") from None
        return LATER

    @method("credit")
    def credit(self, request: Request) -> Answer:
        """``{matchtag, size}``: the client of this request has read ``size`` bytes of output. No response."""
        for process in self._processes:
            if process.flow is not None:
                process.flow.credit(request)
        return None

    @method("write")
    def write(self, request: Request) -> Answer:
        """``{matchtag, io}``: standard input for the process of this request. There is no response."""
        from pytest_flux.protocol.ioencode import decode_io

        try:
            io, matchtag = decode_io(request.field("io", dict)), request.field("matchtag", int)
        except ProtocolError as error:
            self.log(LOG_ERR, f"Error decoding rexec.write request: {error}")
            raise
        for process in self._processes:
            listener = process.listener
            if listener and listener.sender == request.sender and listener.message.matchtag == matchtag:
                if io.stream == "stdin":
                    process.write(io.data, eof=io.eof)
                else:
                    self.log(LOG_ERR, f"Error writing {len(io.data)} bytes to subprocess {io.stream}")
        return None

    def _process(self, request: Request) -> RemoteProcess:
        pid, label = request.field("pid", int), request.field("label", str, None)
        for process in self._processes:
            if (process.command.label == label) if label is not None else (process.pid == pid):
                return process
        wanted = f"label {label}" if label is not None else f"pid {pid}"
        raise FluxError(errno.ESRCH, f"{wanted} does not belong to any subprocess")

    @method("kill")
    def kill(self, request: Request) -> Answer:
        """``{pid, label?, signum}`` → empty; ESRCH if there is no such process."""
        self._refuse_signature(request)
        pid, signum = request.field("pid", int), request.field("signum", int)
        label = request.field("label", str, None)
        if not self._runat.kill(pid if label is None else label, signum):
            self._process(request).kill(signum)
        return None

    @method("wait", waits=True)
    def wait(self, request: Request) -> Answer | Later:
        """``{pid, label?}`` → ``{status, output?}`` when a waitable background process has ended. Works only once."""
        self._refuse_signature(request)
        process = self._process(request)
        if not process.waitable:
            raise FluxError(errno.EINVAL, "process is not waitable")
        if process.waiter is not None:
            raise FluxError(errno.EINVAL, "process is already being waited on")
        if process.listener is not None:
            raise FluxError(errno.EBUSY, "subprocess has a client attached")
        process.waiter = request
        self.settle(process)
        return LATER

    @method("attach", waits=True)
    def attach(self, request: Request) -> Answer | Later:
        """``{pid, label?, flags}`` → ``{type: attached, pid, cmd}``, then the responses of ``exec``.

        Only background processes can be attached.
        """
        self._refuse_signature(request)
        flags = request.field("flags", int)
        request.require_streaming("attach request is missing STREAMING flag")
        try:
            process = self._process(request)
        except FluxError as error:
            raise FluxError(errno.ENOENT, error.text) from None
        if not process.background:
            raise FluxError(errno.EBUSY, "subprocess is not in background mode")
        if process.listener is not None:
            raise FluxError(errno.EBUSY, "subprocess already has a client attached")
        if process.waiter is not None:
            raise FluxError(errno.EBUSY, "subprocess is being waited on")
        process.attach(request, flags)
        return LATER

    @method("list")
    def list_processes(self, request: Request) -> Answer:
        """→ ``{rank, procs: [{pid, cmd, label, state, bg, waitable, attached}]}``, including the broker's own."""
        self._refuse_signature(request)
        procs = [_describe(pid, argv[0], label, "R") for label, argv, pid in self._runat.running()]
        procs += [
            _describe(
                process.pid,
                process.command.name,
                process.command.label or "",
                "Z" if process.is_complete else "R",
                bg=process.background,
                waitable=process.waitable,
                attached=process.listener is not None or process.waiter is not None,
            )
            for process in self._processes
        ]
        return {"rank": self.router.rank, "procs": procs}

    @method("disconnect")
    def disconnect(self, request: Request) -> Answer:
        """See Service. Guests cannot send this request, because only the instance owner can have processes."""
        return super().disconnect(request)

    def forget_clients(self, is_gone: Callable[[Request], bool]) -> None:
        """Kill the processes of disconnected clients, except background processes."""
        for process in list(self._processes):
            if process.listener is not None and is_gone(process.listener):
                if not process.background:
                    self._end(process, signal.SIGKILL)
                process.leave()
            if process.waiter is not None and is_gone(process.waiter):
                process.waiter = None

    def _end_on_lost_nodes(self) -> None:
        """Act as if the brokers of the lost fake nodes had died."""
        for process in [each for each in self._processes if each.nodeid and each.nodeid in self.router.powered_off]:
            for request in (process.listener, process.waiter):
                if request is not None:
                    request.error(errno.EHOSTUNREACH)
            self._end(process, signal.SIGKILL)
            process.waiter = None
            process.leave()

    def settle(self, process: RemoteProcess) -> None:
        """Forget a process that has ended, unless a client may still wait for it."""
        if not process.is_complete:
            return
        if process.waitable:
            if process.waiter is None:
                return
            answer: dict[str, Any] = {"status": process.status}
            if process.retained:
                answer["output"] = process.retained
            process.waiter.respond(answer)
        if process in self._processes:
            self._processes.remove(process)
        if self._done is not None and not self._processes:
            done, self._done = self._done, None
            done()

    def shut_down(self, done: Callable[[], None]) -> None:
        """Send SIGTERM to all processes. Call ``done`` when they have ended, or after five seconds."""
        self._is_closing = True
        for process in list(self._processes):
            process.waitable = False
            if process.is_complete:
                self._processes.remove(process)
            else:
                self._end(process, signal.SIGTERM)
        if not self._processes:
            done()
            return
        self._done = done
        self._reactor.call_later(_SHUTDOWN_TIMEOUT, self._time_out)

    def _end(self, process: RemoteProcess, signum: int) -> None:
        """Signal a process. If it has exited, signal its group as long as its streams are open, as flux-core does."""
        if process.is_complete:
            return
        try:
            process.kill(signum)
        except FluxError as error:
            if error.errnum == errno.ESRCH:
                return
            # The kernel may refuse the signal, for example because sudo runs the process as another user. Continue
            # with the other processes.
            self.log(LOG_ERR, f"{process.command.name} (pid {process.pid}): {error.text}")

    def _time_out(self) -> None:
        if self._done is not None:
            self.log(LOG_ERR, f"subprocess server shutdown: {os.strerror(errno.ETIMEDOUT)}")
            done, self._done = self._done, None
            done()

    def destroy(self) -> None:
        """Kill all remaining processes, so that none outlives the broker."""
        for process in self._processes:
            process.destroy()


def _describe(
    pid: int, name: str, label: str, state: str, *, bg: bool = False, waitable: bool = False, attached: bool = True
) -> dict[str, Any]:
    """An entry of ``rexec.list``, with the members that the site's release has."""
    entry = {"pid": pid, "cmd": name, "label": label, "state": state}
    if site_environ.has(changes.PROCESS_FLAGS):
        entry |= {"bg": bg, "waitable": waitable, "attached": attached}
    return entry

"""``<uid>-shell-<job id>.rexec``: run processes beside the tasks of a job, for `flux exec --jobid`."""

from __future__ import annotations

import errno
import signal
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.lifecycle.runat import Runat
from pytest_flux.embedded.broker.services.rexec import RexecService
from pytest_flux.environment import fake_node, login_node
from pytest_flux.protocol.message import ROLE_LOCAL, ROLE_OWNER

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Handler, Request
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_KILL_TIMEOUT = 5.0
"""Seconds to wait after SIGKILL, because a process of another group may keep the streams open."""


class ShellRexecService(RexecService):
    """The processes that the user ``userid`` has started at this broker beside one job."""

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        reactor: Reactor,
        attributes: Attributes,
        environ: Callable[[], dict[str, str]],
        userid: int,
    ) -> None:
        # The broker's own programs are not visible here, hence an empty Runat.
        super().__init__(router, log, reactor, attributes, {}, Runat(reactor, attributes, log, lambda _: {}), environ)
        self._userid = userid
        self._has_killed = False

    def receive(self, message: Message) -> None:
        """Handle a request of the job's user. As in flux-core, not even the instance owner may act for that user."""
        if message.userid != self._userid:
            self.router.refuse(message, errno.EPERM, "Access denied")
            return
        message.rolemask = ROLE_OWNER | ROLE_LOCAL
        super().receive(message)

    def _find(self, request: Request) -> tuple[Handler, int, bool]:
        return self._methods.get(request.topic.rpartition(".")[2]) or super()._find(request)

    def shut_down(self, done: Callable[[], None]) -> None:
        """See RexecService. The job has ended, so no further request reaches this service."""
        for process in list(self._processes):
            process.stop_expecting_credit()
        super().shut_down(done)

    def _time_out(self) -> None:
        # Unlike those of a broker that exits, these clients stay connected, and wait until they get an answer.
        if self._has_killed:
            for process in self._processes:
                if process.listener is not None:
                    process.listener.error(errno.ENOSYS)
            super()._time_out()
        elif self._processes:
            self._has_killed = True
            for process in self._processes:
                self._end(process, signal.SIGKILL)
            self._reactor.call_later(_KILL_TIMEOUT, self._time_out)

    def environ(self, own: Mapping[str, str], rank: int) -> dict[str, str]:
        """See RexecService. The command has the rights of the job's tasks, and the name of their node."""
        environ = super().environ(own, rank)
        environ["FLUX_URI"] = self._attributes.get("local-uri") or ""
        login_node.unblock(environ)
        if self._attributes.has_fake_nodes and (host := self._attributes.host_of(rank)) != "?":
            environ |= fake_node.node_environ(host, rank, environ)
        return environ

"""``<uid>-shell-<job id>.rexec``: run processes beside the tasks of a job, for `flux exec --jobid`."""

from __future__ import annotations

import errno

from pytest_flux.embedded.broker.lifecycle.runat import Runat
from pytest_flux.embedded.broker.services.rexec import RexecService
from pytest_flux.environment import fake_node, login_node
from pytest_flux.protocol.message import ROLE_LOCAL, ROLE_OWNER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Handler, Request
    from pytest_flux.protocol.message import Message
    from pytest_flux.protocol.rexec import Command
    from pytest_flux.reactor.reactor import Reactor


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

    def receive(self, message: Message) -> None:
        """Handle a request of the job's user. As in flux-core, not even the instance owner may act for that user."""
        if message.userid != self._userid:
            self.router.refuse(message, errno.EPERM, "Access denied")
            return
        message.rolemask = ROLE_OWNER | ROLE_LOCAL
        super().receive(message)

    def _find(self, request: Request) -> tuple[Handler, int, bool]:
        return self._methods.get(request.topic.rpartition(".")[2]) or super()._find(request)

    def environ(self, command: Command, rank: int) -> dict[str, str]:
        """See RexecService. The command has the rights of the job's tasks, and the name of their node."""
        environ = super().environ(command, rank)
        environ["FLUX_URI"] = self._attributes.get("local-uri") or ""
        login_node.unblock(environ)
        if self._attributes.has_fake_nodes and (host := self._attributes.host_of(rank)) != "?":
            environ |= fake_node.node_environ(host, rank, environ)
        return environ

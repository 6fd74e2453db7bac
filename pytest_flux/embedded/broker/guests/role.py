"""The user of an instance that acts as a system instance.

The broker and the tested code have the same user id, so the socket decides about the role. The ordinary socket, which
jobs and nested instances also find, serves the user. A second socket serves the owner: the fixture's controls, and
the programs that the broker runs. Both keep the real user id, and the instance gets a fictitious owner instead.

The attribute ``guests.mode`` selects what happens to the user's requests. With ``enforce`` they have a guest's role.
With ``report`` they keep the owner's, and those that a guest could not make are reported (``core/owner_rights.py``).
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.owner_rights import check_request
from pytest_flux.embedded.broker.guests.login import LoginNode
from pytest_flux.environment import login_node
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import ROLE_LOCAL, ROLE_OWNER, ROLE_USER, ROLE_WATCHED

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.usock import Connection

OWNER_ID = 64999
"""The user id of the fictitious owner. Distributions assign it neither to people nor to services."""

_CONTROLS = ("clock.", "connector-local.lenient", "connector-local.pid", "connector-local.spare")
"""Requests that flux-core does not have. Our own client sends them from inside the tested programs."""


class Role:
    """Decides what the clients of a broker's ordinary socket may do. Raises FluxError for invalid settings."""

    def __init__(
        self,
        attributes: Attributes,
        config: dict[str, Any],
        router: Router,
        rank_of_task: Callable[[int], int | None],
    ) -> None:
        mode, self._uri = attributes.get("guests.mode"), attributes.get("local-uri") or ""
        if mode not in ("enforce", "report"):
            raise FluxError(errno.EINVAL, f"invalid guests.mode={mode}: expected enforce or report")
        self.is_guest = mode == "enforce"
        self.owner_uri = login_node.owner_uri(self._uri)
        self._login: LoginNode | None = None
        if not self.is_guest:
            return
        if config.setdefault("access", {}).setdefault("allow-guest-user", True) is not True:
            raise FluxError(errno.EINVAL, "role 'guest' and access.allow-guest-user=false are mutually exclusive")
        router.owner = OWNER_ID + (os.getuid() == OWNER_ID)
        attributes.correct("security.owner", str(router.owner))
        if "fake-resources" in config:
            self._login = LoginNode(attributes, config, router, rank_of_task)

    def admit(self, connection: Connection) -> None:
        """Set the role of a new client."""
        if self.is_guest:
            connection.rolemask = ROLE_USER | ROLE_LOCAL
        elif connection.rolemask & ROLE_OWNER:
            connection.rolemask |= ROLE_WATCHED

    def intercept(self, request: Message, pid: int) -> bool:
        """Prepare a request of the process ``pid`` for routing. Return True if it has been answered instead."""
        if request.userid == os.getuid() and (request.topic or "").startswith(_CONTROLS):
            request.rolemask = ROLE_OWNER | ROLE_LOCAL
        elif request.rolemask & ROLE_WATCHED and request.topic == "service.add":
            # The connector answers this request itself. Services check all others.
            check_request(request, is_for_owner=False)
        return self._login is not None and not request.rolemask & ROLE_OWNER and self._login.intercept(request, pid)

    def site_environ(self) -> dict[str, str]:
        """The variables from which a guest's environment is made, here or by the fixture."""
        environ = {}
        if self.is_guest:
            environ[login_node.SYSTEM_URI] = self._uri
        if self._login is not None:
            environ[login_node.HOST] = self._login.host
        return environ

    def user_environ(self, environ: dict[str, str]) -> dict[str, str]:
        """Convert the environment of the owner's programs to that of the initial program."""
        return login_node.log_in(environ, environ) if self.is_guest else {**environ, "FLUX_URI": self._uri}

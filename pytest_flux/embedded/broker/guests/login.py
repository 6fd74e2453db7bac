"""Make rank 0 look like the broker of a site's login node.

On a site, every node has a broker, and users connect to that of a login node. Here the nodes are fake and rank 0
serves all of them, so it answers a guest's questions about rank, size and host name as the site's brokers would.

The answer depends on the node of the asking process. Its environment tells the node, whichever client it uses.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.service import Request
from pytest_flux.embedded.broker.modules.table import FLUXION, MODULES
from pytest_flux.environment import fake_node
from pytest_flux.environment.site_environ import UNLISTED_LOGIN
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.message import FLAG_UPSTREAM, NODEID_ANY
from pytest_flux.system import process_table

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.protocol.message import Message


class LoginNode:
    """The login node of a site with fake nodes."""

    def __init__(
        self,
        attributes: Attributes,
        config: dict[str, Any],
        router: Router,
        rank_of_task: Callable[[int], int | None],
    ) -> None:
        self._rank_of_task = rank_of_task
        self._attributes = attributes
        self._exclude = str(config.get("resource", {}).get("exclude", ""))
        self._router = router

    @cached_property
    def _hosts(self) -> list[str]:
        return list(decode_hostlist(self._attributes.get("hostlist") or ""))

    @cached_property
    def _rank(self) -> int | None:
        return choose_login_rank(self._hosts, self._exclude)

    @property
    def host(self) -> str:
        """The host name of the login node."""
        return UNLISTED_LOGIN if self._rank is None else self._hosts[self._rank]

    def _rank_of(self, pid: int) -> int | None:
        """The rank of the node on which a process runs; None for a login node that the site does not list."""
        # A process may have cleared its environment. Then it is on the node of the task that it descends from.
        while pid > 1 and pid != os.getpid():
            if (host := _node_of(pid)) is not None:
                return self._hosts.index(host) if host in self._hosts else self._rank
            if (rank := self._rank_of_task(pid)) is not None:
                # Without a site's files, the attribute hostlist lacks the fake nodes.
                return rank if rank < len(self._hosts) else self._rank
            pid = process_table.parent_of(pid)
        return self._rank

    def intercept(self, message: Message, pid: int) -> bool:
        """Answer a request whose answer differs on the site, and return True. Let rank 0 serve fake nodes."""
        answers = {
            "attr.get": self._answer_attribute,
            "groups.get": self._answer_online,
            "module.list": self._answer_modules,
        }
        answer = answers.get(message.topic or "")
        # The service reports a malformed request.
        with suppress(ProtocolError):
            if answer is not None and answer(Request(message, self._router.respond), pid):
                return True
        # The router finds the shells of fake nodes itself, and they need to know the rank.
        if self._router.size <= message.nodeid < len(self._hosts) and "-shell-" not in (message.topic or ""):
            message.aux1, message.flags = 0, message.flags & ~FLAG_UPSTREAM
        return False

    def _answer_online(self, request: Request, _: int) -> bool:
        """Count the fake nodes as online brokers, to agree with ``size``."""
        if request.field("name", str) != "broker.online" or request.message.is_streaming or self._router.size > 1:
            return False
        online = set(range(max(len(self._hosts), 1))) - self._router.powered_off
        request.respond({"members": encode_idset(online)})
        return True

    def _answer_modules(self, request: Request, pid: int) -> bool:
        """Hide the modules that only rank 0 has. Tools that look for the scheduler this way do not find it."""
        rank = self._rank_of(pid) if request.message.nodeid == NODEID_ANY else request.message.nodeid
        if rank == 0 or self._router.size > 1 or (rank or 0) >= len(self._hosts):
            return False
        hidden = {name for name, module in (MODULES | FLUXION).items() if module.only_rank_0}

        def answered(response: Message) -> None:
            request.respond({"mods": [each for each in response.json()["mods"] if each["name"] not in hidden]})

        self._router.rpc("module.list", None, answered)
        return True

    def _answer_attribute(self, request: Request, pid: int) -> bool:
        name, rank = request.field("name", str), request.message.nodeid
        if name not in ("rank", "hostname", "size"):
            return False
        if rank == NODEID_ANY and self._router.rank == 0:
            found = self._rank_of(pid)
            rank, host = (0, UNLISTED_LOGIN) if found is None else (found, self._hosts[found])
        elif rank < len(self._hosts):
            host = self._hosts[rank]
        else:
            return False
        values = {"rank": rank, "hostname": host, "size": max(len(self._hosts), self._router.size)}
        request.respond({"value": str(values[name]), "flags": self._attributes.flags(name)})
        return True


def _node_of(pid: int) -> str | None:
    """The fake node in the environment of a process, if it has one."""
    _, found, rest = (b"\0" + process_table.environment_of(pid)).partition(os.fsencode(f"\0{fake_node.HOST}="))
    return os.fsdecode(rest.partition(b"\0")[0]) if found else None


def choose_login_rank(hosts: list[str], exclude: str) -> int | None:
    """Choose among the nodes that run no jobs: one named like a login node, else any but the management node."""
    try:
        ranks = [rank for rank in decode_idset(exclude) if rank < len(hosts)]
    except ProtocolError:
        excluded = set(decode_hostlist(exclude))
        ranks = [rank for rank, host in enumerate(hosts) if host in excluded]
    return min(ranks, key=lambda rank: ("login" not in hosts[rank], rank == 0, rank), default=None)

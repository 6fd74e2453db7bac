"""`groups`: named sets of ranks. Rank 0 has the lists of members."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.message import ROLE_LOCAL, Message

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router


class GroupsService(Service):
    """Each broker joins and leaves groups itself, at the request of its clients.

    While a broker is in a group at the request of one client, other clients cannot make it join this group. On rank
    0, ``before_loss`` is called before lost brokers are removed from their groups.
    """

    name = "groups"

    def __init__(self, router: Router, log: BrokerLog) -> None:
        super().__init__(router, log)
        self._joined: dict[str, str] = {}
        self._torpid: set[int] = set()
        self._members: dict[str, set[int]] = {}
        self._watchers: list[tuple[str, Callable[[str], None]]] = []
        self.before_loss: Callable[[], None] | None = None

    # -- methods for the broker itself

    def join(self, name: str, done: Callable[[Message], None]) -> None:
        """Add this broker to a group."""
        self.router.rpc("groups.join", {"name": name}, done)

    def watch(self, name: str, changed: Callable[[str], None]) -> None:
        """Call ``changed`` with the members, as idset, now and after each change. Only on rank 0."""
        self._watchers.append((name, changed))
        changed(self.members(name))

    def unwatch(self, changed: Callable[[str], None]) -> None:
        """Stop calling ``changed``."""
        self._watchers = [watcher for watcher in self._watchers if watcher[1] != changed]

    def members(self, name: str) -> str:
        """The members of a group, as idset. Only on rank 0."""
        return encode_idset(self._members.get(name, ()))

    def lose(self, ranks: str) -> None:
        """Remove lost brokers from every group."""
        self.router.rpc("groups.update", {"leave": ranks}, nodeid=0)

    def set_torpid(self, rank: int, *, is_torpid: bool) -> None:
        """Called when a child has become unresponsive, or responsive again."""
        if is_torpid != (rank in self._torpid):
            self._torpid ^= {rank}
            change = {"join" if is_torpid else "leave": str(rank), "name": "broker.torpid"}
            self.router.rpc("groups.update", change, nodeid=0)

    # -- requests

    def _require_local(self, request: Request) -> str:
        name = request.field("name", str)
        if not request.message.rolemask & ROLE_LOCAL:
            raise FluxError(errno.EPROTO, f"{request.topic} is restricted to the local broker")
        return name

    @method("join")
    def request_join(self, request: Request) -> Answer | Later:
        """``{name}`` → an empty response, sent once rank 0 has added this broker to the group.

        The broker leaves the group when the client disconnects.
        """
        name = self._require_local(request)
        if name in self._joined:
            raise FluxError(errno.EEXIST, f"rank {self.router.rank} is already a member of {name}")
        self._joined[name] = request.sender
        return self._update(request, {"join": str(self.router.rank), "name": name})

    @method("leave")
    def request_leave(self, request: Request) -> Answer | Later:
        """``{name}`` → an empty response, sent once rank 0 has removed this broker from the group."""
        name = self._require_local(request)
        if name not in self._joined:
            raise FluxError(errno.ENOENT, f"rank {self.router.rank} is not a member of {name}")
        del self._joined[name]
        return self._update(request, {"leave": str(self.router.rank), "name": name})

    def _update(self, request: Request, change: dict[str, object]) -> Answer | Later:
        if pedantic.is_enabled():
            self.router.rpc("groups.update", change, nodeid=0)
            return None

        def answered(message: Message) -> None:
            if message.errnum:
                request.error(message.errnum)
            else:
                request.respond()

        self.router.rpc("groups.update", change, answered, nodeid=0)
        return LATER

    @method("update")
    def update(self, request: Request) -> Answer:
        """``{join|leave: idset, name?}``, sent by brokers. Without a name, the ranks leave all groups."""
        joining = decode_idset(request.field("join", str, ""), limit=self.router.size)
        leaving = set(decode_idset(request.field("leave", str, ""), limit=self.router.size))
        name = request.field("name", str, None)
        if name is None and self.before_loss is not None:
            self.before_loss()
        if name is None or name.startswith("broker."):
            self._apply(name, joining, leaving)
        else:
            races.delay(races.steps.GROUPS, 0, lambda: self._apply(name, joining, leaving))
        return None

    def _apply(self, name: str | None, joining: Iterable[int], leaving: set[int]) -> None:
        groups = list(self._members) if name is None else [name]
        for group in groups:
            before = self._members.get(group, set())
            after = (before | set(joining)) - leaving
            if after != before:
                self._members[group] = after
                self._changed(group)

    def _changed(self, name: str) -> None:
        members = self.members(name)
        for watched, changed in list(self._watchers):
            if watched == name:
                changed(members)
        for request in self.held_for("groups.get"):
            if request.field("name", str) == name:
                request.respond({"members": members})

    @method("get", roles=ALL, waits=True)
    def get(self, request: Request) -> Answer | Later:
        """``{name}`` → ``{members}``. If streaming, again after each change. Only on rank 0."""
        name = request.field("name", str)
        if self.router.rank != 0:
            raise FluxError(errno.EPROTO, "this RPC is only available on rank 0")
        answer = {"members": self.members(name)}
        if not request.message.is_streaming:
            return answer
        request.respond(answer)
        return self.hold(request)

    @method("stats-get", roles=ALL)
    def stats_get(self, request: Request) -> Answer:
        """→ ``{subtree}``: the members of all groups. Only rank 0 knows them."""
        return {"subtree": {name: self.members(name) for name in self._members}}

    @method("disconnect", roles=ALL)
    def disconnect(self, request: Request) -> Answer:
        """When a client disconnects, drop its requests, and leave the groups that this broker joined for it."""
        for name in [name for name, sender in self._joined.items() if sender == request.sender]:
            del self._joined[name]
            change = {"leave": str(self.router.rank), "name": name}
            self.router.rpc("groups.update", change, nodeid=0)
        return super().disconnect(request)

"""The server's side of the simple PMI-1 wire protocol (RFC 13, "Wire Protocol"), for all clients of one program.

The server has no connections of its own: the caller passes the bytes of each client in, gets events, and sends the
replies. Commands, limits and codes are those of flux-core's simple_server.c, as recorded conversations show them.
PMI 1.2 adds barriers of groups, with tags.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from pytest_flux.protocol import pmi
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import LEAST_PMI, MAX_PMI
from pytest_flux.protocol.pmi_barriers import Barriers

# flux start prefixes this message with "channel_cb: " (recorded case pmi-garbage).
PROTOCOL_ERROR = "pmi_simple_server_request: Protocol error"

# Memory, in bytes, that an entry of the key-value space needs besides its text.
_ENTRY = 128


class Reply(NamedTuple):
    """Send ``line``, with an LF, to ``rank``: see :func:`pytest_flux.protocol.pmi.encode_line`."""

    rank: int
    line: str


class Abort(NamedTuple):
    """``rank`` asks that the whole program be killed."""

    rank: int
    code: int
    message: str


class Finalized(NamedTuple):
    """``rank`` is done. Close its connection after sending the last reply, which is the event before this one."""

    rank: int


class SharedBarrier(NamedTuple):
    """This server's clients have entered a barrier that has other ``members`` too.

    Send ``replies`` when those have entered it as well. ``group`` is empty for the barrier of all ranks.
    """

    group: str
    members: Collection[int]
    replies: list[Reply]


Event = Reply | Abort | Finalized | SharedBarrier


class Versions(NamedTuple):
    """The subversions of PMI 1 that a server offers, in ascending order.

    A client names the lowest version that it needs, and gets the first offer that is high enough. Old clients of
    flux-core reject any answer but 1.1, while new ones ask for 1.1 and use groups if the answer is 1.2. With
    ``downgrades``, a client that needs more gets the highest offer instead of an error.
    """

    offers: tuple[int, ...] = (1, 2)
    downgrades: bool = False

    def grant(self, version: int, subversion: int) -> int | None:
        """The subversion for a client that asks for this version; None if it is refused."""
        if self.downgrades:
            return None if (version, subversion) < (1, 1) or version == 2 else self.offers[-1]
        return next((offer for offer in self.offers if version == 1 and offer >= subversion), None)


class ClientError(ProtocolError):
    """``rank`` broke the protocol.

    ``events`` result from valid input before the error. Carry them out before you handle the error.
    """

    def __init__(self, rank: int, events: list[Event], detail: str) -> None:
        super().__init__(PROTOCOL_ERROR, f"rank {rank}: {detail}")
        self.rank = rank
        self.events = events


class _Client:
    __slots__ = ("buffer", "fault", "finalized", "rank", "spawning")

    def __init__(self, rank: int) -> None:
        self.rank = rank
        self.buffer = pmi.LineBuffer()
        self.spawning = False
        self.finalized = False
        self.fault = ""


class PmiServer:
    """Serves a program of ``size`` ranks. The ``local_ranks``, by default all, connect to this server.

    Callers may put keys into ``kvs`` before a client asks for them. ``trace`` is called with each line of the
    conversation, in the form of ``flux start -vv``, and ``warn`` with the reason why a barrier fails. MPICH names
    its shared memory after the ``kvsname``, so two MPI programs with the same kvsname on one host break each other.

    With ``is_reusable``, a connection stays usable after ``finalize``, for a task that runs several programs in turn.
    """

    def __init__(
        self,
        size: int,
        *,
        local_ranks: Collection[int] | None = None,
        versions: Versions = Versions(),  # noqa: B008 - immutable
        kvsname: str = "-",
        appnum: int = 0,
        kvs: Mapping[str, str] | None = None,
        trace: Callable[[str], None] | None = None,
        warn: Callable[[str], None] | None = None,
        is_reusable: bool = False,
    ) -> None:
        self._local_ranks = frozenset(range(size) if local_ranks is None else local_ranks)
        self._versions = versions
        self._warn = warn
        self._is_reusable = is_reusable
        self.size = size
        self._stored = 0
        self._room = max(LEAST_PMI, MAX_PMI * len(self._local_ranks) // max(size, 1))
        self.kvs: dict[str, str] = dict(kvs or {})
        self._trace = trace
        self._clients: dict[int, _Client] = {}
        self._barriers = Barriers(size, self._local_ranks)
        self._events: list[Event] = []
        maxes = f"kvsname_max={pmi.KVSNAME_MAX} keylen_max={pmi.KEYLEN_MAX} vallen_max={pmi.VALLEN_MAX}"
        not_implemented = "rc=-1 msg=command not implemented"
        self._constant_replies = {
            "get_maxes": f"cmd=maxes rc=0 {maxes}",
            "get_universe_size": f"cmd=universe_size rc=0 size={size}",
            "get_appnum": f"cmd=appnum rc=0 appnum={appnum}",
            "get_my_kvsname": f"cmd=my_kvsname rc=0 kvsname={kvsname}",
            "publish_name": f"cmd=publish_result {not_implemented}",
            "unpublish_name": f"cmd=unpublish_result {not_implemented}",
            "lookup_name": f"cmd=lookup_result {not_implemented}",
        }

    def receive(self, rank: int, data: bytes) -> list[Event]:
        """The events that result from ``data``, the next piece of ``rank``'s bytes. There are none after Finalized.

        Raises ClientError, a ProtocolError, if ``data`` breaks the protocol. Further calls for ``rank`` also raise
        ClientError, until :meth:`disconnect`. Other clients are not affected. Raises ValueError for an unknown rank.
        """
        client = self._clients.get(rank) or self._connect(rank)
        if client.fault:
            raise ClientError(rank, [], client.fault)
        if client.finalized:
            return []
        events: list[Event] = []
        self._events = events
        line = ""
        try:
            for line in client.buffer.feed(data):
                if self._request(client, line):
                    return events
            if client.buffer.fault is not None:
                raise client.buffer.fault
        except ProtocolError as error:
            client.fault = str(error) if error.where else f"{error}: {line[:64]!r}"
            self._barriers.leave(rank)
            raise ClientError(rank, events, client.fault) from None
        return events

    def disconnect(self, rank: int) -> None:
        """Forget the unfinished line of ``rank``, and its place in barriers, because its connection has closed.

        The next bytes of ``rank`` come from a restarted process, which passes the completed barriers without waiting.
        """
        if self._clients.pop(rank, None) is not None:
            self._barriers.leave(rank)

    def _connect(self, rank: int) -> _Client:
        if not 0 <= rank < self.size:
            raise ValueError(f"rank {rank} in a PMI program of size {self.size}")
        self._barriers.join(rank)
        client = self._clients[rank] = _Client(rank)
        return client

    def _reply(self, rank: int, line: str) -> None:
        if self._trace is not None:
            self._trace(f"{rank}: S: {line}")
        self._events.append(Reply(rank, line))

    def _request(self, client: _Client, line: str) -> bool:
        """Carry out the request in ``line``. Return whether this was the client's last request."""
        if self._trace is not None:
            self._trace(f"{client.rank}: C: {line}")
        if client.spawning:
            # A spawn request has many lines. Ignore those that describe the new program; "endcmd" ends the request.
            if line == "endcmd":
                client.spawning = False
                self._reply(client.rank, "cmd=spawn_result rc=-1")
            return False
        name = pmi.command_of(line)
        reply = self._constant_replies.get(name)
        if reply is None:
            reply = _HANDLERS[name](self, client, line)
        if reply is not None:
            self._reply(client.rank, reply)
        if client.finalized:
            self._events.append(Finalized(client.rank))
        return client.finalized

    # Each of the following methods carries out one command. It returns the reply, or None if the reply has to wait.

    def _init(self, client: _Client, line: str) -> str:
        version = pmi.unsigned_field(line, "pmi_version")
        subversion = pmi.unsigned_field(line, "pmi_subversion")
        if version is None or subversion is None:
            raise ProtocolError("PMI init without a version")
        granted = self._versions.grant(version, subversion)
        if granted is None:
            return "cmd=response_to_init rc=-1"
        return f"cmd=response_to_init rc=0 pmi_version=1 pmi_subversion={granted}"

    def _abort(self, client: _Client, line: str) -> None:
        # RFC 13 does not define the keys of abort. MPICH sends exitcode and message; flux-core sends exitcode and
        # error_msg, and in one place exit_code. flux-core ignores the key message, in which MPICH gives the reason
        # for the abort.
        code = pmi.unsigned_field(line, "exitcode")
        if code is None:
            code = pmi.unsigned_field(line, "exit_code")
        start = pmi.find_field(line, "error_msg")
        if start < 0:
            start = pmi.find_field(line, "message")
        message = line[start:] if start >= 0 and pmi.byte_length(line[start:]) < pmi.VALLEN_MAX else "aborted"
        self._events.append(Abort(client.rank, 1 if code is None else code, message))

    def _finalize(self, client: _Client, line: str) -> str:
        if not self._is_reusable:
            client.finalized = True
            self._barriers.leave(client.rank)
        return "cmd=finalize_ack rc=0"

    def _put(self, client: _Client, line: str) -> str:
        key, rc = _key(line)
        if rc == pmi.SUCCESS:
            start = pmi.mandatory_field(line, "value")
            if pmi.byte_length(line[start:]) >= pmi.VALLEN_MAX:
                rc = pmi.INVALID_VAL_LENGTH
            else:
                rc = self._store(key, pmi.string_at(line, start))
        return f"cmd=put_result rc={rc}"

    def _store(self, key: str, value: str) -> int:
        before = self.kvs.get(key)
        added = _cost(value) + (_cost(key) + _ENTRY if before is None else -_cost(before))
        if self._stored + added > self._room:
            return pmi.NO_MEMORY
        self._stored += added
        self.kvs[key] = value
        return pmi.SUCCESS

    def _get(self, client: _Client, line: str) -> str:
        key, rc = _key(line)
        value = self.kvs.get(key) if rc == pmi.SUCCESS else None
        if value is None:
            return f"cmd=get_result rc={rc or pmi.INVALID_KEY}"
        return f"cmd=get_result rc=0 value={value}"

    def _barrier_in(self, client: _Client, line: str) -> None:
        start = pmi.find_field(line, "group") if 2 in self._versions.offers else -1
        if start < 0:
            if ranks := self._barriers.enter(client.rank):
                self._barrier_out("", range(self.size), ranks)
        else:
            group = pmi.word_at(line, start)
            if ranks := self._barriers.enter_group(client.rank, group):
                self._barrier_out(group, self._barriers.members_of(group), ranks)

    def _barrier_out(self, group: str, members: Collection[int], ranks: list[int]) -> None:
        """Release ``ranks``, this server's part of the ``members`` of a barrier, or leave that to the caller."""
        # Threads use the tag to tell their barriers apart.
        answer = f"cmd=barrier_out tag={group.partition(':')[2]}" if group else "cmd=barrier_out"
        rc = pmi.SUCCESS
        if max(members) >= self.size:
            rc = pmi.FAIL
            if self._warn is not None:
                self._warn(f"group barrier: cannot map members to shells: there is no rank {max(members)}")
        elif not self._local_ranks.issuperset(members):
            self._events.append(SharedBarrier(group, members, [Reply(rank, f"{answer} rc={rc}") for rank in ranks]))
            return
        for rank in ranks:
            self._reply(rank, f"{answer} rc={rc}")

    def _spawn(self, client: _Client, line: str) -> None:
        client.spawning = True


_HANDLERS: dict[str, Callable[[PmiServer, _Client, str], str | None]] = {
    "init": PmiServer._init,
    "abort": PmiServer._abort,
    "finalize": PmiServer._finalize,
    "put": PmiServer._put,
    "get": PmiServer._get,
    "barrier_in": PmiServer._barrier_in,
    "spawn": PmiServer._spawn,
}


def _key(line: str) -> tuple[str, int]:
    """The key of a put or get, and a return code. There is only one KVS, whatever the kvsname."""
    if pmi.byte_length(pmi.word_at(line, pmi.mandatory_field(line, "kvsname"))) >= pmi.KVSNAME_MAX:
        return "", pmi.INVALID_LENGTH
    key = pmi.word_at(line, pmi.mandatory_field(line, "key"))
    return key, pmi.INVALID_KEY_LENGTH if pmi.byte_length(key) >= pmi.KEYLEN_MAX else pmi.SUCCESS


def _cost(text: str) -> int:
    """The most bytes that a text may need as JSON. Job shells exchange keys and values as JSON."""
    return len(text) if text.isprintable() else 6 * len(text)

"""The barriers of a PMI server (RFC 13): who has entered which, and whom that releases."""

from __future__ import annotations

from collections.abc import Iterable

from pytest_flux.protocol.errors import ProtocolError

# The maximum number of group barriers in which one client may wait at a time: one for each of its threads.
GROUPS_MAX = 1024


class Barriers:
    """The barriers of a program of ``size`` ranks, of which ``local_ranks`` are clients of this server.

    RFC 13 has one barrier for all clients ("barrier_in"); PMI 1.2 adds barriers for groups. Both ``enter`` methods
    return the ranks to release, in ascending order: none until the last rank has entered.
    """

    def __init__(self, size: int, local_ranks: Iterable[int]) -> None:
        self._size = size
        self._local_ranks = frozenset(local_ranks)
        self._present: set[int] = set()
        self._absent: set[int] = set()
        self._entered: dict[int, int] = {}
        self._entered_total = 0
        self._completed = 0
        self._to_repeat: dict[int, int] = {}
        self._groups: dict[str, _Group] = {}
        self._waiting_in: dict[int, int] = {}

    def join(self, rank: int) -> None:
        """Add ``rank``: from now on, barriers wait for it and release it.

        A rank that has left and joins again is a restarted process. The process enters all completed barriers again,
        but the other ranks do not. So the process passes the completed barriers without waiting.
        """
        self._present.add(rank)
        if rank in self._absent and self._completed:
            self._to_repeat[rank] = self._completed

    def leave(self, rank: int) -> None:
        """Remove ``rank``: it no longer counts in any barrier."""
        self._present.discard(rank)
        self._absent.add(rank)
        self._entered_total -= self._entered.pop(rank, 0)
        self._to_repeat.pop(rank, None)
        if self._waiting_in.pop(rank, 0):
            for name, group in list(self._groups.items()):
                group.waiting.pop(rank, None)
                if not group.waiting:
                    del self._groups[name]

    def enter(self, rank: int) -> list[int]:
        """Let ``rank`` enter the barrier of all clients."""
        if self._to_repeat.get(rank, 0):
            self._to_repeat[rank] -= 1
            return [rank]
        # Like flux-core, open the barrier after as many barrier_in lines as there are ranks, even if one rank sent
        # two of them and another none.
        self._entered[rank] = self._entered.get(rank, 0) + 1
        self._entered_total += 1
        if self._entered_total < len(self._local_ranks):
            return []
        self._entered.clear()
        self._entered_total = 0
        self._completed += 1
        return sorted(self._present)

    def enter_group(self, rank: int, name: str) -> list[int]:
        """Let ``rank`` enter the barrier of a group. ``name`` is the group as the request names it.

        The name is WORLD, NODE, or ranks separated by commas, then ``:TAG``, a number. Raises ProtocolError for any
        other name, for a rank that is not in the group, and for a rank in more than GROUPS_MAX barriers.
        """
        group = self._groups.get(name) or _Group(self.members_of(name) & self._local_ranks)
        if rank not in group.members:
            raise ProtocolError("PMI group barrier entered by a non-member")
        if self._waiting_in.get(rank, 0) >= GROUPS_MAX:
            raise ProtocolError(f"PMI client in more than {GROUPS_MAX} barriers")
        self._groups[name] = group
        self._waiting_in[rank] = self._waiting_in.get(rank, 0) + 1
        released = group.enter(rank)
        for member in released:
            self._waiting_in[member] -= 1
        if not group.waiting:
            del self._groups[name]
        return released

    def members_of(self, name: str) -> frozenset[int]:
        """All ranks of a group, including those of other servers. Raises ProtocolError for an invalid name."""
        ranks, _, tag = name.partition(":")
        if not _is_number(tag):
            raise ProtocolError("PMI barrier whose tag is not a number")
        if ranks == "WORLD":
            return frozenset(range(self._size))
        if ranks == "NODE":
            return self._local_ranks
        words = ranks.split(",")
        if not all(map(_is_number, words)):
            raise ProtocolError("PMI barrier of a group that does not exist")
        return frozenset(map(int, words))


class _Group:
    """The barrier of a group. It releases the ``members`` that are clients of this server once all have entered.

    ``waiting`` counts how often each member has entered without being released yet.
    """

    __slots__ = ("members", "waiting")

    def __init__(self, members: frozenset[int]) -> None:
        self.members = members
        self.waiting: dict[int, int] = {}

    def enter(self, rank: int) -> list[int]:
        self.waiting[rank] = self.waiting.get(rank, 0) + 1
        if len(self.waiting) < len(self.members):
            return []
        released = sorted(self.waiting)
        # A member that entered twice, from two threads, already waits in the next round.
        self.waiting = {rank: times - 1 for rank, times in self.waiting.items() if times > 1}
        return released


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 10

"""What a test has done to the brokers of one run, and which exit codes that excuses."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

_LOST_PARENT = 1


def parents_in(tree: Mapping[str, Any]) -> dict[int, int]:
    """The parent of each rank but the root, from the answer to ``overlay.topology``."""
    parents = {}
    # A chain of brokers can be too deep for recursion.
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        parents.update({child["rank"]: node["rank"] for child in node["children"]})
        waiting += node["children"]
    return parents


class BrokerEnds:
    """The ranks whose present process has been killed or suspended on purpose."""

    def __init__(self) -> None:
        self.expected: set[int] = set()
        """The ranks that are meant to exit."""
        self.killed: set[int] = set()
        """Those of them that have received SIGKILL."""
        self.exiting: dict[int, int] = {}
        """By rank, the id of the process that has received a deadly signal."""
        self.suspended: set[int] = set()
        self.has_full_disk = False
        """Whether a fault has filled the disk of rank 0, which then loses data and exits with an error."""
        self._restarted: set[int] = set()
        # The ranks that a fault has killed, and the test has not.
        self._lost: set[int] = set()
        # The ranks that have lost an ancestor, although that is running again.
        self._orphans: set[int] = set()
        self._parents: dict[int, int] | None = None

    def set_topology(self, tree: Mapping[str, Any]) -> None:
        """Take the tree of brokers from the answer to ``overlay.topology``."""
        self._parents = parents_in(tree)

    def descendants_of(self, ranks: set[int]) -> set[int]:
        """The ranks that are known to reach rank 0 through one of ``ranks``."""
        return {rank for rank in self._parents or () if self._is_below(rank, ranks)}

    def note_kill(self, rank: int, *, is_certain: bool, is_fault: bool = False) -> None:
        """Expect the exit of a rank. ``is_certain`` means that it cannot handle the signal."""
        self.expected.add(rank)
        if is_fault:
            self._lost.add(rank)
        else:
            self._lost.discard(rank)
        if is_certain:
            self.killed.add(rank)
            self.suspended.discard(rank)

    def note_restart(self, rank: int, size: int) -> None:
        """Forget the former process of a rank. Its successor is judged like any other broker."""
        if rank in self.expected:
            self._restarted.add(rank)
            self._orphans.update(other for other in range(size) if self._is_below(other, {rank}))
        for ranks in (self.expected, self.killed, self.suspended, self._orphans):
            ranks.discard(rank)
        self.exiting.pop(rank, None)

    def note_stop(self, dead: Collection[int]) -> None:
        """Excuse restarted ranks from the shutdown: a real broker that is still joining exits with an error."""
        self.expected.update(self._restarted.difference(dead))

    @property
    def is_disturbed(self) -> bool:
        """Whether the test has ended a broker or filled its disk, which explains any exit code of the session."""
        return bool(self.expected or self._restarted or self.has_full_disk)

    def is_healthy(self, dead: Collection[int]) -> bool:
        """Whether nothing has happened to the brokers, except that faults have killed some other than rank 0."""
        ended = self.expected | self._restarted
        return self.expected.issuperset(dead) and ended <= self._lost - {0} and not self.has_full_disk

    def unexpected(self, exit_codes: Mapping[int, int]) -> dict[int, int]:
        """Return the exit codes that the test has not caused."""
        excused = set(self.expected)
        if self.has_full_disk:
            excused.add(0)
        return {rank: code for rank, code in exit_codes.items() if not self._is_excused(rank, code, excused)}

    def _is_excused(self, rank: int, code: int, excused: set[int]) -> bool:
        if rank in excused:
            return True
        if rank in self._orphans or self._is_below(rank, excused):
            # A restarted broker may still be joining, and then does not notice the loss.
            return code == _LOST_PARENT or rank in self._restarted
        return False

    def _is_below(self, rank: int, ancestors: set[int]) -> bool:
        if self._parents is None:
            # Without the topology, any lower rank may be an ancestor.
            return any(ancestor < rank for ancestor in ancestors)
        while rank in self._parents:
            rank = self._parents[rank]
            if rank in ancestors:
                return True
        return False

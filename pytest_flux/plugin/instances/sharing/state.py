"""The state of an instance, and how the changes of one fixture are removed from it.

Fixtures may end in any order, so that is a three-way merge, like reverting a commit that is not the latest. It
descends into tables and KVS directories, because several fixtures may have written to the same one.

If two fixtures set an attribute to the same value, it is removed with the first of them. A KVS key that both have
written stays until both have ended (``written_keys.py``).
"""

# ruff: noqa: ANN401 - the merge works on values of any type

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.client.kvs import Kvs
from pytest_flux.plugin.instances.sharing.service_keys import split_key
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import encode_blobref

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.plugin.instances.sharing.reloads import Loads

_ABSENT = object()
# The keys that later fixtures have written, as nested dicts; None if they have written nothing here or below.
_Written = dict[str, Any] | None
_Merge = Callable[[Any, Any, Any, _Written], Any]

# Entries of a directory: tree objects (RFC 11) as JSON, which can be compared.
Entries = dict[str, dict[str, Any]]


class Facts:
    """The state of an instance at one moment: everything that a test can change."""

    def __init__(self) -> None:
        self.attributes: dict[str, str] = {}
        self.processes: dict[int, dict[int, str]] = {}
        self.config: dict[str, Any] | None = None
        self.modules: frozenset[str] = frozenset()
        self.loads: Loads = {}
        self.plugins: frozenset[str] = frozenset()
        self.namespaces: frozenset[str] = frozenset()
        self.roots: dict[str, str] = {}
        self.jobs: dict[int, dict[str, Any]] = {}
        self.inactive: list[int] = []
        # Waitable jobs that have finished, but that nobody has waited for. A purge does not remove them.
        self.zombies: list[int] = []
        self.queues: dict[str, dict[str, Any]] = {}
        self.drains: dict[str, str] = {}
        self.cron: dict[str, str] = {}
        self.health = "full"


class State:
    """The facts of an instance, and the entries of its KVS namespaces."""

    def __init__(self, facts: Facts, entries: dict[str, Entries]) -> None:
        self.facts = facts
        self.entries = entries
        # The namespaces and keys that the fixture which made this state is known to have written.
        self.written: set[tuple[str, str]] = set()

    def has_changed_since(self, earlier: State) -> bool:
        """Whether anything differs, apart from what changes by itself, such as jobs and processes."""
        names = ("attributes", "config", "modules", "plugins", "namespaces", "queues", "drains", "cron", "health")
        return (
            self.entries != earlier.entries
            or any(getattr(self.facts, name) != getattr(earlier.facts, name) for name in names)
            or not self.facts.loads.keys() <= earlier.facts.loads.keys()
        )

    def shows_work_since(self, earlier: State) -> bool:
        """Whether anything has been changed or started, or a key has been written again with the same value."""
        now, old = self.facts, earlier.facts
        return (
            self.has_changed_since(earlier)
            or not {*now.jobs, *now.inactive} <= {*old.jobs, *old.inactive}
            or any(pids.keys() - old.processes.get(rank, {}).keys() for rank, pids in now.processes.items())
            or any(split_key(space, key)[0] in self.entries.get(space, ()) for space, key in self.written)
        )

    def undo_keys(self, before: State, after: State, client: Flux, written: Iterable[tuple[str, str]]) -> None:
        """Undo the change from ``before`` to ``after``. Keep what has changed, or been ``written``, after that."""
        merge_namespace = partial(_merge_tables, merge=partial(_merge_directories, client))
        self.entries = _merge_tables(self.entries, before.entries, after.entries, _as_tree(written), merge_namespace)

    def undo_facts(self, before: State, after: State, present: Facts) -> None:
        """Do the same for the facts. ``present`` are those that the fixture's teardown has left."""
        facts = Facts()
        for name, value in vars(self.facts).items():
            old, new = getattr(before.facts, name), getattr(after.facts, name)
            if isinstance(value, (list, frozenset)):
                kept = _undo(dict.fromkeys(value), dict.fromkeys(old), dict.fromkeys(new))
                setattr(facts, name, type(value)(kept))
            else:
                kept = _undo(value, old, new)
                if kept != getattr(present, name):
                    kept = _undo(value, old, new, merge=_merge_outer_tables)
                # Copy dicts: a check updates those of the baseline, and must not change those of earlier states.
                setattr(facts, name, dict(kept) if isinstance(kept, dict) else kept)
        # The state of a job changes by itself, so recognize new jobs by their ids.
        new = {*after.facts.jobs, *after.facts.inactive}.difference(before.facts.jobs, before.facts.inactive)
        facts.jobs = {jobid: job for jobid, job in facts.jobs.items() if jobid not in new}
        facts.inactive = [jobid for jobid in facts.inactive if jobid not in new]
        facts.zombies = [jobid for jobid in facts.zombies if jobid not in new]
        self.facts = facts


def _as_tree(keys: Iterable[tuple[str, str]]) -> _Written:
    tree: dict[str, Any] = {}
    for namespace, key in keys:
        branch = tree
        for name in (namespace, *split_key(namespace, key)):
            branch = branch.setdefault(name, {})
    return tree


def _undo(value: Any, before: Any, after: Any, written: _Written = None, merge: _Merge | None = None) -> Any:
    """``value`` without the change from ``before`` to ``after``. If it has changed again, ``merge`` decides."""
    if before == after:
        return value
    if value == after and written is None:
        return before
    return (merge or _merge_tables)(value, before, after, written)


def _merge_tables(value: Any, before: Any, after: Any, written: _Written, merge: _Merge | None = None) -> Any:
    """Undo the change for each key of a dict. Any other value stays."""
    if not isinstance(value, dict):
        return value
    old, new, below = (each if isinstance(each, dict) else {} for each in (before, after, written))
    merged = {
        name: _undo(value.get(name, _ABSENT), old.get(name, _ABSENT), new.get(name, _ABSENT), below.get(name), merge)
        for name in {**old, **value}
    }
    return {name: inner for name, inner in merged.items() if inner is not _ABSENT}


def _merge_outer_tables(value: Any, before: Any, after: Any, written: _Written, depth: int = 2) -> Any:
    """Keep a new or inner table whole. The later fixture that has changed it may have loaded all of it."""
    if not depth or not isinstance(before, dict) or not isinstance(after, dict):
        return value
    return _merge_tables(value, before, after, written, partial(_merge_outer_tables, depth=depth - 1))


def _merge_directories(client: Flux, value: Any, before: Any, after: Any, written: _Written) -> Any:
    """Undo the change for each key of a KVS directory. Any other entry stays."""
    now, old, new = (_read_directory(client, each) for each in (value, before, after))
    if now is None:
        return value
    merged = _merge_tables(now, old, new, written, partial(_merge_directories, client))
    directory = treeobj.directory({name: treeobj.decode_treeobj(entry) for name, entry in merged.items()})
    # Store the directory as the KVS would, so that equal directories have equal references.
    digest = client.rpc("content.store", directory.encode()).get_bytes()
    return treeobj.dirref(encode_blobref(client.getattr("content.hash"), digest)).json()


def _read_directory(client: Flux, entry: Any) -> Entries | None:
    if entry is _ABSENT or entry["type"] != treeobj.DIRREF:
        return None
    return {name: inner.json() for name, inner in Kvs(client, at=entry).ls().items()}

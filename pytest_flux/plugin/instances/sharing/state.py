"""The state of an instance, and how the changes of one fixture are removed from it.

Fixtures may end in any order, so that is a three-way merge, like reverting a commit that is not the latest. It
descends into tables and KVS directories, because several fixtures may have written to the same one.
"""

# ruff: noqa: ANN401 - the merge works on values of any type

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.client.kvs import Kvs
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.blobref import encode_blobref

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.plugin.instances.sharing.reloads import Loads

_ABSENT = object()
_Merge = Callable[[Any, Any, Any], Any]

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
        self.namespaces: frozenset[str] = frozenset()
        self.roots: dict[str, str] = {}
        self.jobs: dict[int, dict[str, Any]] = {}
        self.inactive: list[int] = []
        self.queues: dict[str, dict[str, Any]] = {}
        self.drains: dict[str, str] = {}
        self.cron: dict[str, str] = {}
        self.health = "full"


class State:
    """The facts of an instance, and the entries of its KVS namespaces."""

    def __init__(self, facts: Facts, entries: dict[str, Entries]) -> None:
        self.facts = facts
        self.entries = entries

    def has_changed_since(self, earlier: State) -> bool:
        """Whether anything differs, apart from what changes by itself, such as jobs and processes."""
        names = ("attributes", "config", "modules", "namespaces", "queues", "drains", "cron", "health")
        return (
            self.entries != earlier.entries
            or any(getattr(self.facts, name) != getattr(earlier.facts, name) for name in names)
            or not self.facts.loads.keys() <= earlier.facts.loads.keys()
        )

    def undo(self, before: State, after: State, client: Flux) -> None:
        """Undo what has changed from ``before`` to ``after``. Keep the values that have changed again after that."""
        merge_namespace = partial(_merge_tables, merge=partial(_merge_directories, client))
        self.entries = _merge_tables(self.entries, before.entries, after.entries, merge_namespace)
        facts = Facts()
        for name, value in vars(self.facts).items():
            old, new = getattr(before.facts, name), getattr(after.facts, name)
            if isinstance(value, (list, frozenset)):
                kept = _undo(dict.fromkeys(value), dict.fromkeys(old), dict.fromkeys(new))
                setattr(facts, name, type(value)(kept))
            else:
                kept = _undo(value, old, new)
                # Copy dicts: a check updates those of the baseline, and must not change those of earlier states.
                setattr(facts, name, dict(kept) if isinstance(kept, dict) else kept)
        # The state of a job changes by itself, so recognize new jobs by their ids.
        new = {*after.facts.jobs, *after.facts.inactive}.difference(before.facts.jobs, before.facts.inactive)
        facts.jobs = {jobid: job for jobid, job in facts.jobs.items() if jobid not in new}
        facts.inactive = [jobid for jobid in facts.inactive if jobid not in new]
        self.facts = facts


def _undo(value: Any, before: Any, after: Any, merge: _Merge | None = None) -> Any:
    """``value`` without the change from ``before`` to ``after``. If it has changed again, ``merge`` decides."""
    if before == after:
        return value
    if value == after:
        return before
    return (merge or _merge_tables)(value, before, after)


def _merge_tables(value: Any, before: Any, after: Any, merge: _Merge | None = None) -> Any:
    """Undo the change for each key of a dict. Any other value stays."""
    if not isinstance(value, dict):
        return value
    before, after = (each if isinstance(each, dict) else {} for each in (before, after))
    merged = {
        name: _undo(value.get(name, _ABSENT), before.get(name, _ABSENT), after.get(name, _ABSENT), merge)
        for name in {**before, **value}
    }
    return {name: inner for name, inner in merged.items() if inner is not _ABSENT}


def _merge_directories(client: Flux, value: Any, before: Any, after: Any) -> Any:
    """Undo the change for each key of a KVS directory. Any other entry stays."""
    now, old, new = (_read_directory(client, each) for each in (value, before, after))
    if now is None:
        return value
    merged = _merge_tables(now, old, new, partial(_merge_directories, client))
    directory = treeobj.directory({name: treeobj.decode_treeobj(entry) for name, entry in merged.items()})
    # Store the directory as the KVS would, so that equal directories have equal references.
    digest = client.rpc("content.store", directory.encode()).get_bytes()
    return treeobj.dirref(encode_blobref(client.getattr("content.hash"), digest)).json()


def _read_directory(client: Flux, entry: Any) -> Entries | None:
    if entry is _ABSENT or entry["type"] != treeobj.DIRREF:
        return None
    return {name: inner.json() for name, inner in Kvs(client, at=entry).ls().items()}

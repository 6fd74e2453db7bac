"""Extend ``environ()`` to the processes of multiprocessing and joblib, which may not inherit ``os.environ``.

The children of a fork server inherit the environment of its first use, so we send them the current one. A worker that
is already running may be busy for someone else, or hold a connection. We leave it alone, and report when its pool
receives a task inside a block.
"""

# ruff: noqa: ANN401 - this module patches other libraries, and passes their arguments on

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from importlib import import_module
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakKeyDictionary

from pytest_flux.client.connection import SYSTEM_URI
from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.environment import dead_uri
from pytest_flux.environment.child_environment import SHELL_RC_PATH, entries
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.environment.site_environ import HOSTS_FILE
from pytest_flux.environment.stand_ins.shell_list import SHELL_RC
from pytest_flux.findings import Finding, report
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place

_LAUNCHER = "multiprocessing.popen_forkserver"

# This is text because the child runs it before it has our sys.path. Our sitecustomize only ran in the fork server.
_ENTER = f"""
import os
for name in removed:
    os.environ.pop(name, None)
os.environ.update(environ)
if {HOSTS_FILE!r} in environ:
    from pytest_flux.embedded.pedantic import host_names
    host_names.install()
"""

_NEW_POOL = "create the pool inside `with flux_instance.environ():`"
_NEW_LOKY_POOL = "call {package}.get_reusable_executor(reuse=True).shutdown() inside the block, to get new workers"

_known_variables: set[str] = set()
"""The names that a fork server may have inherited from us. Its preloaded modules may have set others, which stay."""


class _CurrentEnviron:
    """Gives the process that unpickles it the environment of this one."""

    def __reduce__(self) -> tuple[Any, ...]:
        _known_variables.update(os.environ)
        return exec, (_ENTER, {"environ": dict(os.environ), "removed": _known_variables.difference(os.environ)})


class _SpawnWithEnviron:
    """Stands for ``multiprocessing.spawn`` in the module that starts the children of the fork server."""

    def __getattr__(self, name: str) -> Any:
        return getattr(sys.modules["multiprocessing.spawn"], name)

    def get_preparation_data(self, name: str) -> dict[str, object]:
        """The data that a child unpickles before it imports any of the user's modules."""
        data = sys.modules["multiprocessing.spawn"].get_preparation_data(name)
        return {"pytest_flux_environ": _CurrentEnviron(), **data}


class _Setup(NamedTuple):
    """The parts of an environment that decide where a job goes, and what it runs."""

    uri: str
    stand_ins: frozenset[str]


def _setup_of(environ: Mapping[str, str]) -> _Setup:
    return _Setup(instance_uri(environ), frozenset(entries(environ, SHELL_RC_PATH)) - {SHELL_RC})


class _Pools:
    """The patches, which last while any block does. The blocks of fixtures and threads may end in any order."""

    def __init__(self) -> None:
        self._lock = _thread.allocate_lock()
        self._blocks = 0
        self._outer = _setup_of({})
        self._outer_server: int | None = None
        # The processes that were started inside a block.
        self._started: WeakKeyDictionary[object, _Setup] = WeakKeyDictionary()
        # The addresses that open blocks have had before a restart.
        self._earlier_uris: set[str] = set()
        self._replacements = Replacements(
            {
                _LAUNCHER: lambda module: [(module, "spawn", _SpawnWithEnviron())],
                "multiprocessing.process": self._process_places,
                "multiprocessing.pool": self._pool_places,
                "concurrent.futures.process": self._executor_places,
                "joblib.externals.loky.process_executor": self._executor_places,
                "loky.process_executor": self._executor_places,
            },
            keeps_patches=True,
        )

    @contextmanager
    def watching(self, outer: Mapping[str, str]) -> Iterator[None]:
        """Apply the patches for one block. ``outer`` is the environment before the block."""
        with self._lock:
            if not self._blocks:
                self._outer, self._outer_server = _setup_of(outer), _fork_server()
                self._replacements.apply()
            self._blocks += 1
            _known_variables.update(outer, os.environ)
        try:
            yield
        finally:
            with self._lock:
                self._blocks -= 1
                if not self._blocks:
                    self._restore()

    def note_restart(self, earlier_uri: str) -> None:
        """Note that an open block has followed its instance to a new address."""
        self._earlier_uris.add(earlier_uri)

    def _restore(self) -> None:
        self._earlier_uris.clear()
        self._replacements.undo()
        if _fork_server() not in (None, self._outer_server):
            # This server has the environment of a block for the rest of its life.
            vars(import_module(_LAUNCHER))["spawn"] = _SpawnWithEnviron()

    def _process_places(self, module: Any) -> Iterator[Place]:
        yield _call_first(self._note_start, module.BaseProcess, "start")

    def _note_start(self, process: object) -> None:
        self._started[process] = _setup_of(os.environ)

    def _pool_places(self, module: Any) -> Iterator[Place]:
        def check(pool: Any) -> None:
            self._check(list(getattr(pool, "_pool", ())), "multiprocessing.Pool", _NEW_POOL)

        for name in ("apply_async", "_map_async", "imap", "imap_unordered"):
            yield _call_first(check, module.Pool, name)

    def _executor_places(self, module: Any) -> Iterator[Place]:
        def check(pool: Any) -> None:
            workers = list((getattr(pool, "_processes", None) or {}).values())
            if hasattr(pool, "get_reusable_executor"):
                library = module.__name__.partition(".")[0]
                self._check(workers, f"{library} pool", _NEW_LOKY_POOL.format(package=module.__package__))
            else:
                self._check(workers, "ProcessPoolExecutor", _NEW_POOL)

        # Each submit() calls this method. The tested code may have saved submit() itself, or patched it.
        yield _call_first(check, module.ProcessPoolExecutor, "_start_executor_manager_thread")

    def _check(self, workers: list[object], pool: str, remedy: str) -> None:
        # When a test's own patch ends after the block, it restores ours.
        if not self._blocks:
            return
        ours = _setup_of(os.environ)
        # The workers of a ThreadPool are not processes.
        for theirs in {self._started.get(worker, self._outer) for worker in workers if hasattr(worker, "_popen")}:
            # The sockets of an instance, for its ranks and for its owner, are in one directory.
            is_elsewhere = os.path.dirname(theirs.uri) != os.path.dirname(ours.uri)
            if is_elsewhere and theirs.uri in self._earlier_uris:
                # This is no notice, because the pool was created in the right place, and may only compute.
                fact = f"a task was sent to a {pool} whose workers are older than the restart of the instance"
                report(Finding("worker-without-instance", fact, f"after start(), {remedy}", is_guess=True))
            elif is_elsewhere:
                report(_describe(theirs.uri, pool, remedy))
            elif ours.stand_ins - theirs.stand_ins:
                fact = f"a task was sent to a {pool} whose workers are older than a stand-in, so they would miss it"
                report(Finding("stale-worker", fact, f"after program(), {remedy}"))


def _describe(uri: str, pool: str, remedy: str) -> Finding:
    fact = f"a task was sent to a {pool} whose workers were started outside this environ() block"
    # Without a URI, Flux connects to the system instance.
    uri = uri or SYSTEM_URI
    is_missing = dead_uri.is_missing(uri)
    if is_missing and (uri == SYSTEM_URI or dead_uri.is_dead(uri)):
        return Finding("worker-without-instance", f"{fact}, so they cannot find the instance", remedy, is_guess=True)
    target = "an instance that has stopped" if is_missing else "another instance"
    return Finding("stale-worker", f"{fact}, so their jobs would go to {target} ({uri})", remedy)


def _call_first(function: Callable[[Any], None], owner: type, name: str) -> Place:
    """Replace a method by one that first passes its object to ``function``."""
    original = getattr(owner, name)

    @wraps(original)
    def method(self: object, /, *arguments: object, **keywords: object) -> object:
        function(self)
        return original(self, *arguments, **keywords)

    # A mock does not receive the object.
    return owner, name, method if isinstance(original, FunctionType) else original


def _fork_server() -> int | None:
    server = getattr(sys.modules.get("multiprocessing.forkserver"), "_forkserver", None)
    return getattr(server, "_forkserver_pid", None)


_pools = _Pools()
watching_pools, note_restart = _pools.watching, _pools.note_restart

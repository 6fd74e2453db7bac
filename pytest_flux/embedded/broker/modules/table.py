"""The list of loaded modules, with their arguments.

flux-core's services are modules: libraries that the script rc1 loads into the broker, and that rc3 removes. Here they
are built in, and this table enables each service only while its module is listed. Scripts and tests rely on that: one
may remove the scheduler to make jobs wait, or expect ENOSYS from a module that is not loaded. Other modules run in
their own processes (process.py).

* In an instance without ``broker.rc1_path``, all modules are loaded from the start: they are *implicit*. A request to
  load an implicit module succeeds, and its arguments apply.
* An instance that was started with ``broker.rc1_path``, even an empty one, begins without modules, as in flux-core.
  Its scripts may load them. If a module is still loaded at the end, the exit code is 1. In recovery mode all modules
  are implicit: rc1 may fail there, and users must still be able to inspect the state.
* The services of a module that is not loaded are not in the router. Nothing else in the broker knows about modules,
  except lazy_services.py and module_loader.py, which create and drop their services and state.

What must stay true: the names, arguments and errors are flux-core's. If flux-core has a module that is missing in
this table, loading it fails with a reason.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.schedulers import FEASIBILITY, QMANAGER, RESOURCE


class Module(NamedTuple):
    """A module of flux-core that is built into this broker.

    ``services`` are the services that it provides on rank 0, in addition to the one with its name. ``options`` are
    the names of its arguments, with "=" at the end if a value follows.
    """

    services: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    only_rank_0: bool = False


JOB_MODULES = ("job-manager", "job-info", "job-list", "job-ingest", "job-exec", "sched-simple")
"""Modules that belong together: either all are ours, or all are flux-core's. They are loaded in this order."""

_SCHEDULER = ("mode=", "queue-depth=", "log-level=", "queue-policy=", "test-hello-nopartial")
_JOB_EXEC = (
    "job-shell=",
    "imp=",
    "service=",
    "method=",
    "shell-exit-timeout=",
    "kill-timeout=",
    "kill-signal=",
    "term-signal=",
    "max-kill-count=",
    "max-kill-timeout=",
)

MODULES = {
    "heartbeat": Module(options=("period=",)),
    "content": Module(
        options=("purge-target-size=", "purge-old-entry=", "flush-batch-limit=", "blob-size-limit="),
    ),
    "content-sqlite": Module(
        ("content-backing",), ("journal_mode=", "synchronous=", "max-checkpoints=", "truncate"), only_rank_0=True
    ),
    "kvs": Module(options=("initial-rootref=", "transaction-merge=")),
    "kvs-watch": Module(),
    "resource": Module(options=("monitor-force-up", "noverify", "notruncate")),
    "job-manager": Module(only_rank_0=True),
    "job-info": Module(),
    "job-list": Module(only_rank_0=True),
    "job-ingest": Module(
        options=(
            "validator-args=",
            "validator-plugins=",
            "disable-validator",
            "batch-count=",
            "buffer-size=",
            "max-fluid-generator-id=",
            "allow-root-jobs",
        ),
    ),
    "job-exec": Module(options=_JOB_EXEC, only_rank_0=True),
    "cron": Module(options=("sync=", "sync_epsilon="), only_rank_0=True),
    "sched-simple": Module(("sched", "feasibility"), _SCHEDULER, only_rank_0=True),
}
"""The built-in modules, in the order in which flux-core's rc1 loads them (etc/modprobe/modprobe.toml)."""

FLUXION = {
    RESOURCE: Module(only_rank_0=True),
    FEASIBILITY: Module(("feasibility",), only_rank_0=True),
    QMANAGER: Module(("sched",), only_rank_0=True),
}
"""Modules that are built in only with ``scheduler="fluxion"``. fluxion/options.py checks their arguments."""

BUILTINS = ("config", "connector-local", "groups", "rexec", "overlay")
"""The modules that flux-core's broker loads by itself (modhash.c)."""

Arguments = dict[str, str]
"""The arguments of a module: names without "=", and their values. Flags have an empty value."""


def decode_arguments(name: str, arguments: Sequence[object]) -> Arguments:
    """Check the names of a module's arguments, and return them with their values. Raises FluxError EINVAL."""
    decoded: Arguments = {}
    for argument in arguments:
        key, equals, value = str(argument).partition("=")
        is_known = bool(equals) if name in FLUXION else key + equals in MODULES[name].options
        if not is_known:
            raise FluxError(errno.EINVAL, f"{name}: unknown option: {argument}")
        decoded[key] = value
    return decoded


class ModuleConfig(Mapping[str, object]):
    """The configuration for a module. The module's arguments override the values in its table."""

    def __init__(self, config: Mapping[str, object], table: str, arguments: Arguments) -> None:
        self._config = config
        self._table = table
        self._arguments = arguments

    def __getitem__(self, name: str) -> object:
        if name != self._table or not self._arguments:
            return self._config[name]
        table = self._config.get(name, {})
        return {**table, **self._arguments} if isinstance(table, dict) else table

    def __iter__(self) -> Iterator[str]:
        return iter({**self._config, self._table: None} if self._arguments else self._config)

    def __len__(self) -> int:
        return sum(1 for _ in self)


class Modules:
    """The loaded modules, with their arguments.

    ``is_explicit`` is set if the user has chosen the script rc1, ``has_rc3`` if the user has chosen rc3. With
    ``has_fluxion``, Fluxion's modules are built in and are loaded instead of sched-simple. ``builtin`` contains all
    modules that are built in, loaded or not.
    """

    def __init__(
        self, rank: int, *, is_explicit: bool = False, has_rc3: bool = False, has_fluxion: bool = False
    ) -> None:
        self.builtin = {**MODULES, **FLUXION} if has_fluxion else MODULES
        self.is_explicit = is_explicit
        self._has_rc3 = has_rc3
        self._loaded: dict[str, Arguments] = {}
        self._implicit: set[str] = set()
        if not self.is_explicit:
            self._implicit = {name for name, module in self.builtin.items() if rank == 0 or not module.only_rank_0}
            if has_fluxion:
                self._implicit.discard("sched-simple")
            self._loaded = {name: {} for name in self.builtin if name in self._implicit}

    def __contains__(self, name: object) -> bool:
        return name in self._loaded

    @property
    def has_scheduler(self) -> bool:
        """Whether a built-in scheduler is loaded."""
        return "sched-simple" in self._loaded or QMANAGER in self._loaded

    def names(self) -> list[str]:
        """The names of the loaded modules, in the order of loading."""
        return list(self._loaded)

    def arguments(self, name: str) -> Arguments:
        """The arguments of a module; empty if it is not loaded."""
        return self._loaded.get(name, {})

    def is_implicit(self, name: str) -> bool:
        """Whether a module is loaded although no client has requested that."""
        return name in self._implicit

    def add(self, name: str, arguments: Arguments) -> None:
        """Record that a module is loaded. FluxError EEXIST if it is already loaded."""
        if name in self._loaded:
            raise FluxError(errno.EEXIST)
        self._loaded[name] = arguments

    def remove(self, name: str) -> None:
        """Record that a module was removed. FluxError ENOENT if it is not loaded, EPERM if it cannot be removed."""
        if name in BUILTINS:
            raise FluxError(errno.EPERM)
        if name not in self._loaded:
            raise FluxError(errno.ENOENT)
        del self._loaded[name]
        self._implicit.discard(name)

    def left_behind(self) -> list[str]:
        """At the end of the broker, the modules that scripts have loaded and not removed."""
        return self.names() if self.is_explicit and self._has_rc3 else []

"""The settings for type checkers. Do not edit: ``python docs/reference.py`` writes this from ``table.py``."""

# ruff: noqa: E501, RUF036
# fmt: off

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, TypedDict

from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.timeouts import Timeout

Path = str | os.PathLike[str]


@dataclass(frozen=True, kw_only=True, repr=False, eq=False)
class SettingsFields:
    """The settings of an instance.

    * ``size``: the number of brokers, at least 1.
    * ``broker``: ``auto``, ``system``, ``embedded`` or the path of a broker.
    * ``personality``: the services to run, as in Flux's test suite: ``full``; ``job``, with 2 fake cores per rank;
      ``kvs``; ``minimal``, without rc scripts; ``system``, bootstrapped from a configuration file, with hosts named
      fake0 and so on.
    * ``rundir``: a directory for the sockets (default: a temporary one). A missing directory is created, and removed
      afterwards unless it has files of yours. Jobs and the KVS are not saved there.
    * ``recovery``: a state directory or dump file to start from; True for the state of the system instance.
    * ``attrs``: broker attributes by name. They are merged with ``--flux-attr``; None removes one.
    * ``conf``: the broker's configuration, as nested mappings. It is merged with ``--flux-conf``; None removes a key.
    * ``hosts``: the host names of the brokers, as a hostlist (RFC 29).
    * ``start_mode``: ``all``, or ``leader`` to start only rank 0; ``brokers[rank].start()`` starts the others.
      ``leader`` needs ``personality="system"``.
    * ``exit_timeout``: seconds for which brokers keep running after the first one exits.
    * ``wrap``: a command to wrap brokers in, as a tuple of words or a comma-separated string. In a marker or a custom
      fixture, a list parametrizes the test, with one command for each element.
    * ``timeout``: the timeout in seconds for startup and shutdown, and the default for other waits.
    * ``clock``: ``manual`` or ``auto`` for virtual time, controlled by ``flux_instance.clock`` (embedded brokers
      only); None for the system clock.
    * ``cluster``: a site's Flux configuration, which provides the nodes, queues and limits: a file, a directory, or a
      tuple of them. ``conf`` overrides single values.
    * ``pedantic``: make embedded brokers reject the settings that they ignore, and expose flux-core's race
      conditions.
    * ``scheduler``: ``simple`` or ``fluxion``. None selects Fluxion if it is configured or, on real brokers,
      installed.
    * ``role``: ``owner``, or ``guest`` to run the tested code as an ordinary user on a login node (embedded brokers
      only).
    * ``statedir``: a directory in which the instance saves its jobs and KVS, for ``recovery`` or a restart. It is
      created if missing, and never removed.
    * ``exit_mode``: ``any``, or ``leader`` if only the exit of rank 0 starts the ``exit_timeout``. None means
      ``any``, but ``leader`` with the personality ``system``.
    * ``pmi_clique``: which brokers appear to share a node: ``single`` (all), ``per-broker``, ``none`` (PMI does not
      say) or a task map (RFC 34).
    * ``broker_opts``: options for ``flux-broker``, as a sequence or a comma-separated string. To parametrize a test,
      pass a list of tuples.
    * ``sandbox``: run jobs and the programs of ``run()`` on a read-only machine, on which the given directories are
      empty and writable: a path, a tuple of paths, or True for a sandbox without such directories (embedded brokers
      only; needs bubblewrap). Each test gets a new sandbox and instance, whatever the fixture's scope, unless
      ``restore=False``. ``start()`` and ``day.instance()`` default to a sandbox of their own with the directories of
      the test, or in a wider fixture, of its class or module. ``--flux-keep`` keeps the files in ``sandbox/root``
      below the rundir, unless ``rundir`` is set. In a sandbox, ``run()`` returns 128 + N instead of -N for a program
      that signal N killed.
    * ``sandbox_copy``: a real directory, or a tuple of them, that jobs see with its content and may change, while the
      original stays unchanged. It implies a sandbox, even with ``sandbox=False``. The copy is made when the instance
      starts, and preserves modification times and permissions, but a read-only directory becomes writable if a
      setting names it or a directory below it. A subdirectory that is also in ``sandbox`` starts empty. For each
      directory, at most 512 MiB are copied and 50,000 entries examined.
    * ``restore``: whether an instance that several tests use is restored after each test. With False, the tests build
      on each other: the state stays for the scope of the fixture, and the instance is never replaced.
    * ``watch_scripts``: record the failed commands of bash scripts in jobs, which ``check()`` reports. With False,
      scripts get neither an ERR trap nor ``set -E``.
    * ``cores``: the number of cores that each broker offers, whatever the machine has; at most 1024. Tasks are not
      bound to them. Without ``gpus``, there are no GPUs.
    * ``gpus``: the number of GPUs that each broker offers, whatever the machine has; at most 64. Tasks are not bound.
      Without ``cores``, the number of cores is unchanged.
    * ``allow_damaged``: open what is left of an empty or truncated dump or database, instead of raising
      ``InstanceError``.
    """

    size: int = 1
    broker: str = "auto"
    personality: Literal["full", "job", "minimal", "kvs", "system"] = "full"
    rundir: Path | None = None
    recovery: bool | Path | None = False
    attrs: Mapping[str, object] = field(default_factory=dict)
    conf: Mapping[str, Any] = field(default_factory=dict)
    hosts: str | None = None
    start_mode: Literal["all", "leader"] = "all"
    exit_timeout: float = 20.0
    wrap: str | Sequence[str] = ()
    timeout: float = 60.0
    clock: Literal["manual", "auto"] | None = None
    cluster: Path | tuple[Path, ...] | None = None
    pedantic: bool = False
    scheduler: Literal["simple", "fluxion"] | None = None
    role: Literal["owner", "guest"] = "owner"
    statedir: Path | None = None
    exit_mode: Literal["any", "leader"] | None = None
    pmi_clique: str = "single"
    broker_opts: str | Sequence[str] = ()
    sandbox: bool | Path | tuple[Path, ...] = False
    sandbox_copy: tuple[str, ...] = ()
    restore: bool = True
    watch_scripts: bool = True
    cores: int | None = None
    gpus: int | None = None
    allow_damaged: bool = False


class SettingsKeywords(TypedDict, total=False):
    """The keywords of ``start()`` and of ``flux_instance_factory``."""

    size: int
    broker: str
    personality: Literal["full", "job", "minimal", "kvs", "system"]
    rundir: Path | None
    recovery: bool | Path | None
    attrs: Mapping[str, object]
    conf: Mapping[str, Any]
    hosts: str | None
    start_mode: Literal["all", "leader"]
    exit_timeout: Timeout
    wrap: Path | Sequence[Path]
    timeout: Timeout
    clock: Literal["manual", "auto"] | None
    cluster: Path | tuple[Path, ...] | None
    pedantic: bool
    scheduler: Literal["simple", "fluxion"] | None
    role: Literal["owner", "guest"]
    statedir: Path | None
    exit_mode: Literal["any", "leader"] | None
    pmi_clique: str
    broker_opts: str | Sequence[str]
    sandbox: bool | Path | tuple[Path, ...]
    sandbox_copy: Path | tuple[Path, ...]
    restore: bool
    watch_scripts: bool
    cores: int | None
    gpus: int | None
    allow_damaged: bool


class MarkerKeywords(TypedDict, total=False):
    """The keywords of ``pytest.mark.flux``. A list of values runs the test once for each value."""

    size: int | list[int]
    broker: str | list[str]
    personality: Literal["full", "job", "minimal", "kvs", "system"] | list[Literal["full", "job", "minimal", "kvs", "system"]]
    rundir: Path | None | Sequence[Path | None]
    recovery: bool | Path | None | Sequence[bool | Path | None]
    attrs: Mapping[str, object] | Sequence[Mapping[str, object]]
    conf: Mapping[str, Any] | Sequence[Mapping[str, Any]]
    hosts: str | None | Sequence[str | None]
    start_mode: Literal["all", "leader"] | list[Literal["all", "leader"]]
    exit_timeout: Timeout | list[Timeout]
    wrap: Path | Sequence[Path] | Sequence[Path | Sequence[Path]]
    timeout: Timeout | list[Timeout]
    clock: Literal["manual", "auto"] | None | Sequence[Literal["manual", "auto"] | None]
    cluster: Path | tuple[Path, ...] | None | Sequence[Path | tuple[Path, ...] | None]
    pedantic: bool | list[bool]
    scheduler: Literal["simple", "fluxion"] | None | Sequence[Literal["simple", "fluxion"] | None]
    role: Literal["owner", "guest"] | list[Literal["owner", "guest"]]
    statedir: Path | None | Sequence[Path | None]
    exit_mode: Literal["any", "leader"] | None | Sequence[Literal["any", "leader"] | None]
    pmi_clique: str | list[str]
    broker_opts: str | Sequence[str] | Sequence[str | Sequence[str]]
    sandbox: bool | Path | tuple[Path, ...] | Sequence[bool | Path | tuple[Path, ...]]
    sandbox_copy: Path | tuple[Path, ...] | Sequence[Path | tuple[Path, ...]]
    restore: bool | list[bool]
    watch_scripts: bool | list[bool]
    cores: int | None | Sequence[int | None]
    gpus: int | None | Sequence[int | None]
    allow_damaged: bool | list[bool]
    fresh: bool | list[bool]
    stall_timeout: Timeout | None
    findings: str | Sequence[str]


class FixtureKeywords(TypedDict, total=False):
    """The keywords of a custom fixture. A function is called with its ``request``, and returns the value."""

    size: int | list[int] | Callable[[Any], int]
    broker: str | list[str] | Callable[[Any], str]
    personality: Literal["full", "job", "minimal", "kvs", "system"] | list[Literal["full", "job", "minimal", "kvs", "system"]] | Callable[[Any], Literal["full", "job", "minimal", "kvs", "system"]]
    rundir: Path | None | Sequence[Path | None] | Callable[[Any], Path | None]
    recovery: bool | Path | None | Sequence[bool | Path | None] | Callable[[Any], bool | Path | None]
    attrs: Mapping[str, object] | Sequence[Mapping[str, object]] | Callable[[Any], Mapping[str, object]]
    conf: Mapping[str, Any] | Sequence[Mapping[str, Any]] | Callable[[Any], Mapping[str, Any]]
    hosts: str | None | Sequence[str | None] | Callable[[Any], str | None]
    start_mode: Literal["all", "leader"] | list[Literal["all", "leader"]] | Callable[[Any], Literal["all", "leader"]]
    exit_timeout: Timeout | list[Timeout] | Callable[[Any], Timeout]
    wrap: Path | Sequence[Path] | Sequence[Path | Sequence[Path]] | Callable[[Any], Path | Sequence[Path]]
    timeout: Timeout | list[Timeout] | Callable[[Any], Timeout]
    clock: Literal["manual", "auto"] | None | Sequence[Literal["manual", "auto"] | None] | Callable[[Any], Literal["manual", "auto"] | None]
    cluster: Path | tuple[Path, ...] | None | Sequence[Path | tuple[Path, ...] | None] | Callable[[Any], Path | tuple[Path, ...] | None]
    pedantic: bool | list[bool] | Callable[[Any], bool]
    scheduler: Literal["simple", "fluxion"] | None | Sequence[Literal["simple", "fluxion"] | None] | Callable[[Any], Literal["simple", "fluxion"] | None]
    role: Literal["owner", "guest"] | list[Literal["owner", "guest"]] | Callable[[Any], Literal["owner", "guest"]]
    statedir: Path | None | Sequence[Path | None] | Callable[[Any], Path | None]
    exit_mode: Literal["any", "leader"] | None | Sequence[Literal["any", "leader"] | None] | Callable[[Any], Literal["any", "leader"] | None]
    pmi_clique: str | list[str] | Callable[[Any], str]
    broker_opts: str | Sequence[str] | Sequence[str | Sequence[str]] | Callable[[Any], str | Sequence[str]]
    sandbox: bool | Path | tuple[Path, ...] | Sequence[bool | Path | tuple[Path, ...]] | Callable[[Any], bool | Path | tuple[Path, ...]]
    sandbox_copy: Path | tuple[Path, ...] | Sequence[Path | tuple[Path, ...]] | Callable[[Any], Path | tuple[Path, ...]]
    restore: bool | list[bool] | Callable[[Any], bool]
    watch_scripts: bool | list[bool] | Callable[[Any], bool]
    cores: int | None | Sequence[int | None] | Callable[[Any], int | None]
    gpus: int | None | Sequence[int | None] | Callable[[Any], int | None]
    allow_damaged: bool | list[bool] | Callable[[Any], bool]

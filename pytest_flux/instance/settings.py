"""The settings of one instance: an immutable value, which is checked here, wherever it comes from."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar

from pytest_flux.client.hints import nearest
from pytest_flux.client.timeouts import suggest_duration, to_seconds
from pytest_flux.instance import PERSONALITIES
from pytest_flux.launcher.spec import (
    CLOCK_MODES,
    EXIT_MODES,
    PMI_CLIQUES,
    ROLES,
    START_MODES,
    LaunchError,
    LaunchSpec,
    check_clique,
    hostnames,
)
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.config_names import find_mistake
from pytest_flux.protocol.literals import ClockMode, ExitMode, Personality, Role, Scheduler, StartMode
from pytest_flux.protocol.schedulers import FLUXION_MODULES, SCHEDULERS
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.timeouts import Timeout

_T = TypeVar("_T")

_PLAIN_NAME = re.compile(r"[^.=]+")
_SECONDS = ("exit_timeout", "timeout")
_TYPES: tuple[tuple[str, tuple[type, ...], str], ...] = (
    ("attrs", (Mapping,), "a mapping"),
    ("conf", (Mapping,), "a mapping"),
    ("rundir", (str, os.PathLike, type(None)), "a path or None"),
    ("recovery", (str, os.PathLike, bool), "a path, True or False"),
    ("hosts", (str, type(None)), "a hostlist such as 'node[1-4]', or None"),
    ("wrap", (Iterable,), "a sequence of words or a comma-separated string"),
    ("statedir", (str, os.PathLike, type(None)), "a path or None"),
    ("pmi_clique", (str,), f"{', '.join(PMI_CLIQUES)} or a task map"),
    ("broker_opts", (Sequence,), "a sequence of options or a comma-separated string"),
)
_OF_USE = ("broker", "rundir", "exit_timeout", "exit_mode", "wrap", "timeout", "pedantic")
"""Settings that an existing instance need not match. All others define the instance."""


Path = str | os.PathLike[str]
Cluster = Path | tuple[Path, ...]
SandboxPaths = bool | Path | tuple[Path, ...]


class SettingsKeywords(TypedDict, total=False):
    """The keywords that make settings, for type checkers. They are explained at Settings."""

    size: int
    broker: str
    personality: Personality
    rundir: Path | None
    recovery: bool | Path | None
    attrs: Mapping[str, object]
    conf: Mapping[str, Any]
    hosts: str | None
    start_mode: StartMode
    exit_timeout: Timeout
    wrap: str | Sequence[str]
    timeout: Timeout
    clock: ClockMode | None
    cluster: Cluster | None
    pedantic: bool
    scheduler: Scheduler | None
    role: Role
    sandbox: SandboxPaths
    statedir: Path | None
    exit_mode: ExitMode | None
    pmi_clique: str
    broker_opts: str | Sequence[str]


class MarkerKeywords(TypedDict, total=False):
    """The keywords of ``pytest.mark.flux``. A list of values runs the test once for each value."""

    size: int | list[int]
    broker: str | list[str]
    personality: Personality | list[Personality]
    rundir: Path | None
    recovery: bool | Path | list[bool | Path] | None
    attrs: Mapping[str, object] | Sequence[Mapping[str, object]]
    conf: Mapping[str, Any] | Sequence[Mapping[str, Any]]
    hosts: str | list[str] | None
    start_mode: StartMode | list[StartMode]
    exit_timeout: Timeout | list[Timeout]
    wrap: str | Sequence[str]
    timeout: Timeout | list[Timeout]
    clock: ClockMode | list[ClockMode | None] | None
    cluster: Cluster | Sequence[Cluster | None] | None
    pedantic: bool | list[bool]
    scheduler: Scheduler | list[Scheduler] | None
    role: Role | list[Role]
    sandbox: SandboxPaths | Sequence[SandboxPaths]
    statedir: Path | None
    exit_mode: ExitMode | list[ExitMode] | None
    pmi_clique: str | list[str]
    broker_opts: str | Sequence[str]
    fresh: bool
    stall_timeout: Timeout | None


class FixtureKeywords(TypedDict, total=False):
    """The keywords of a fixture.

    If the value of a keyword is a list, the tests run once for each element. A function as value is called with the
    fixture's ``request``, and returns the actual value.
    """

    size: int | list[int] | Callable[[Any], int]
    broker: str | list[str] | Callable[[Any], str]
    personality: Personality | list[Personality] | Callable[[Any], Personality]
    rundir: Path | Callable[[Any], Path | None] | None
    recovery: bool | Path | list[bool | Path] | Callable[[Any], bool | Path] | None
    attrs: Mapping[str, object] | Sequence[Mapping[str, object]] | Callable[[Any], Mapping[str, object]]
    conf: Mapping[str, Any] | Sequence[Mapping[str, Any]] | Callable[[Any], Mapping[str, Any]]
    hosts: str | list[str] | Callable[[Any], str | None] | None
    start_mode: StartMode | list[StartMode] | Callable[[Any], StartMode]
    exit_timeout: Timeout | list[Timeout] | Callable[[Any], Timeout]
    wrap: str | Sequence[str] | Callable[[Any], str | Sequence[str]]
    timeout: Timeout | list[Timeout] | Callable[[Any], Timeout]
    clock: ClockMode | list[ClockMode | None] | Callable[[Any], ClockMode | None] | None
    cluster: Cluster | Sequence[Cluster | None] | Callable[[Any], Cluster | None] | None
    pedantic: bool | list[bool] | Callable[[Any], bool]
    scheduler: Scheduler | list[Scheduler] | Callable[[Any], Scheduler | None] | None
    role: Role | list[Role] | Callable[[Any], Role]
    sandbox: SandboxPaths | Sequence[SandboxPaths] | Callable[[Any], SandboxPaths]
    statedir: Path | Callable[[Any], Path | None] | None
    exit_mode: ExitMode | list[ExitMode] | Callable[[Any], ExitMode | None] | None
    pmi_clique: str | list[str] | Callable[[Any], str]
    broker_opts: str | Sequence[str] | Callable[[Any], str | Sequence[str]]


class SettingsError(ValueError, PytestFluxError):
    """A setting is invalid. The message names the setting, its value and a valid alternative.

    Fixtures and markers, including ``flux_instance_factory``, raise ``pytest.UsageError`` with this message instead.
    """

    __module__ = "pytest_flux"


def _suggesting(kind: type[_T]) -> type[_T]:
    """Make the constructor of a dataclass suggest the nearest keyword when it gets an unknown one."""
    make: Callable[..., None] = vars(kind)["__init__"]

    @functools.wraps(make)
    def init(self: _T, *values: object, **given: object) -> None:
        _check_names(given, f"{kind.__name__}()", ())
        make(self, *values, **given)

    kind.__init__ = init  # type: ignore[method-assign,assignment]
    return kind


@_suggesting
@dataclass(frozen=True)
class Settings:
    """The settings of an instance.

    * ``size``: the number of brokers, at least 1.
    * ``broker``: ``auto``, ``system``, ``embedded`` or the path of a broker.
    * ``personality``: the services to run, as in Flux's test suite: ``full``; ``job``, with 2 fake cores per
      rank; ``kvs``; ``minimal``, without rc scripts; ``system``, bootstrapped from a configuration file, with
      hosts named fake0 and so on.
    * ``rundir``: a directory for the sockets (default: a temporary one). A missing directory is created, and
      removed afterwards. It holds no state.
    * ``statedir``: a directory in which the instance saves its jobs and KVS, for ``recovery`` or a restart. It is
      created if missing, and never removed.
    * ``recovery``: a state directory or dump file to start from; True for the state of the system instance.
    * ``attrs``: broker attributes by name; ``conf``: the broker's configuration, as nested mappings.
    * ``hosts``: the host names of the brokers, as a hostlist (RFC 29).
    * ``start_mode``: ``all``, or ``leader`` to start only rank 0; ``brokers[rank].start()`` starts the others.
    * ``exit_timeout``: seconds for which brokers keep running after the first one exits.
    * ``exit_mode``: ``any``, or ``leader`` if only the exit of rank 0 starts that timer. None means ``any``, except
      for the personality ``system``.
    * ``pmi_clique``: which brokers appear to share a node: ``single`` (all), ``per-broker``, ``none`` (PMI does not
      say) or a task map (RFC 34).
    * ``broker_opts``: options for ``flux-broker``, as a sequence or a comma-separated string. To parametrize a
      test, pass a list of tuples.
    * ``wrap``: a command to wrap brokers in, as a sequence or a comma-separated string.
    * ``clock``: ``manual`` or ``auto`` for virtual time, controlled by ``flux_instance.clock`` (embedded brokers
      only); None for the system clock.
    * ``cluster``: a site's Flux configuration, which provides the nodes, queues and limits: a file, a
      directory, or a tuple of them. ``conf`` overrides single values.
    * ``scheduler``: ``simple`` or ``fluxion``. None selects Fluxion if it is configured or installed.
    * ``pedantic``: make embedded brokers reject what flux-core rejects, and expose its race conditions.
    * ``role``: ``owner``, or ``guest`` to run the tested code as an ordinary user on a login node (embedded brokers
      only).
    * ``sandbox``: run jobs and the programs of ``run()`` on a read-only machine, on which the given directories are
      empty and writable: a path, a tuple of paths, or True for none (embedded brokers only; needs bubblewrap).
    * ``timeout``: the timeout in seconds for startup and shutdown, and the default for other waits.
    """

    size: int = 1
    broker: str = "auto"
    personality: Personality = field(default="full", metadata={"choices": PERSONALITIES})
    rundir: str | os.PathLike[str] | None = None
    recovery: bool | str | os.PathLike[str] | None = False
    attrs: Mapping[str, object] = field(default_factory=dict)
    conf: Mapping[str, Any] = field(default_factory=dict)
    hosts: str | None = None
    start_mode: StartMode = field(default="all", metadata={"choices": START_MODES})
    exit_timeout: float = 20.0
    wrap: str | Sequence[str] = ()
    timeout: float = 60.0
    clock: ClockMode | None = field(default=None, metadata={"choices": CLOCK_MODES})
    cluster: Cluster | None = None
    pedantic: bool = False
    scheduler: Scheduler | None = None
    role: Role = field(default="owner", metadata={"choices": ROLES})
    statedir: Path | None = None
    exit_mode: ExitMode | None = field(default=None, metadata={"choices": EXIT_MODES})
    pmi_clique: str = "single"
    broker_opts: str | Sequence[str] = ()
    sandbox: SandboxPaths = False
    sandbox_copy: Path | tuple[Path, ...] = ()

    def __post_init__(self) -> None:
        if type(self.size) is not int or self.size < 1:
            raise SettingsError(f"size={self.size!r}: expected an integer >= 1")
        if self.recovery is None:
            object.__setattr__(self, "recovery", False)
        for name, kinds, expected in _TYPES:
            if not isinstance(getattr(self, name), kinds):
                raise SettingsError(f"{name}={getattr(self, name)!r}: expected {expected}")
        mistake = find_mistake(self.conf)
        if mistake:
            raise SettingsError(f"conf: {mistake}")
        for item in fields(self):
            if "choices" in item.metadata and (value := getattr(self, item.name)) != item.default:
                _choose(item.name, value, item.metadata["choices"])
        if not isinstance(self.pedantic, bool):
            raise SettingsError(f"pedantic={self.pedantic!r}: expected True or False")
        if self.scheduler:
            _choose("scheduler", self.scheduler, SCHEDULERS)
        if self.clock is not None and "clock.mode" in self.attrs:
            raise SettingsError(f"clock={self.clock!r}, attrs={{'clock.mode': ...}}: these are mutually exclusive")
        for name in _SECONDS:
            object.__setattr__(self, name, parse_seconds(name, getattr(self, name)))
        if self.personality == "system":
            if self.hosts is not None:
                raise SettingsError("hosts=, personality='system': that personality sets its own hostnames")
            if self.rundir is not None:
                raise SettingsError("rundir=, personality='system': that personality needs its own rundir")
            if self.recovery and self.size > 1 and self.start_mode == "all":
                text = "the recovery of a system instance starts only rank 0; use size=1"
                raise SettingsError(f"recovery=, personality='system', size={self.size}: {text}")
        elif self.start_mode == "leader" and self.size > 1:
            text = "brokers that bootstrap over PMI must start together; did you mean personality='system'?"
            raise SettingsError(f"start_mode='leader', personality={self.personality!r}: {text}")
        if self.hosts is not None:
            self._check_hosts(self.hosts)
        if self.cluster is not None:
            self._check_cluster(self.cluster)
        if self.statedir is not None:
            self._check_statedir(os.fspath(self.statedir))
        if self.pmi_clique != "single":
            self._check_clique()
        if self.broker_opts:
            self._check_broker_options()
        given = self.sandbox_copy if isinstance(self.sandbox_copy, tuple) else (self.sandbox_copy,)
        object.__setattr__(self, "sandbox_copy", tuple(os.path.abspath(os.path.expanduser(each)) for each in given))
        if self.sandbox_copy and self.sandbox is False:
            object.__setattr__(self, "sandbox", True)
        if self.sandbox is not False:
            self._check_sandbox()

    def _check_sandbox(self) -> None:
        from pytest_flux.sandbox import SandboxError
        from pytest_flux.sandbox.policy import parse_directories

        try:
            # An empty tuple must not turn the protection off.
            object.__setattr__(self, "sandbox", parse_directories(self.sandbox) or True)
        except SandboxError as error:
            raise SettingsError(f"sandbox={self.sandbox!r}: {error}") from None

    def _check_statedir(self, path: str) -> None:
        if not path:
            raise SettingsError("statedir='': expected the path of a directory")
        if "statedir" in self.attrs:
            raise SettingsError(f"statedir={path!r}, attrs={{'statedir': ...}}: these are mutually exclusive")
        if self.recovery:
            fix = f"use recovery={path!r} to inspect its state, or statedir= alone to run more jobs"
            raise SettingsError(f"statedir={path!r}, recovery=: these are mutually exclusive; {fix}")
        object.__setattr__(self, "statedir", os.path.abspath(path))

    def _check_clique(self) -> None:
        if self.personality == "system":
            raise SettingsError("pmi_clique=, personality='system': that personality does not use PMI")
        try:
            check_clique(self.pmi_clique)
        except LaunchError:
            expected = f"expected {', '.join(PMI_CLIQUES)} or a task map such as '[[0,2,1,1]]'"
            raise SettingsError(f"pmi_clique={self.pmi_clique!r}: {expected}") from None

    def _check_broker_options(self) -> None:
        words = _words(self.broker_opts)
        # A broker would take any other first word for its initial program.
        if not all(isinstance(word, str) for word in words) or not words[0].startswith("-"):
            raise SettingsError(f"broker_opts={self.broker_opts!r}: expected options, such as '-Stbon.topo=kary:1'")

    def _check_cluster(self, cluster: Cluster) -> None:
        paths: tuple[Any, ...] = cluster if isinstance(cluster, tuple) else (cluster,)
        if not paths or not all(isinstance(path, (str, os.PathLike)) and os.fspath(path) for path in paths):
            raise SettingsError(f"cluster={cluster!r}: expected the path of a file or directory, or a tuple of paths")
        if self.personality != "full":
            raise SettingsError(f"cluster and personality={self.personality!r} are mutually exclusive")
        # The test may change its working directory before the instance starts.
        absolute = tuple(os.path.abspath(path) for path in paths)
        object.__setattr__(self, "cluster", absolute if isinstance(cluster, tuple) else absolute[0])

    def _with_cluster(self, spec: LaunchSpec) -> LaunchSpec:
        if self.cluster is None:
            return spec
        from pytest_flux.launcher.cluster import with_cluster

        paths = self.cluster if isinstance(self.cluster, tuple) else (self.cluster,)
        try:
            return with_cluster(spec, [os.fspath(path) for path in paths])
        except LaunchError as error:
            raise SettingsError(f"cluster: {error}") from None

    def _check_hosts(self, hosts: str) -> None:
        try:
            count = len(hostnames(hosts))
        except LaunchError as error:
            raise SettingsError(f"hosts={hosts!r}: {error}") from None
        if count != self.size:
            raise SettingsError(
                f"hosts={hosts!r}, size={self.size}: that is {count} hosts: did you mean size={count}?"
            )

    def spec(self) -> LaunchSpec:
        """The launch spec for these settings. It has no initial program, so the instance runs until it is stopped."""
        own = {"broker.rc2_none": "1", "log-stderr-mode": "local", "log-stderr-level": "6"}
        attrs = {**own, **{name: str(value) for name, value in self.attrs.items()}}
        if self.statedir is not None:
            attrs["statedir"] = os.fspath(self.statedir)
        target = None if self.recovery is None or isinstance(self.recovery, bool) else os.fspath(self.recovery)
        conf = tuple(_assignments(self.conf, ""))
        implied = "fluxion" if any(setting.startswith(FLUXION_MODULES) for setting in conf) else None
        # A setting goes to the field of the same name. Only those that need a conversion are named here.
        spec = LaunchSpec(**{name: getattr(self, name) for name in NAMES if name in LaunchSpec._fields})._replace(
            rundir=None if self.rundir is None else os.fspath(self.rundir),
            rundir_create=self.rundir is not None,
            setattrs=tuple(f"{name}={value}" for name, value in attrs.items()),
            conf=conf,
            recovery=bool(self.recovery),
            recovery_target=target,
            exit_timeout=float(self.exit_timeout),
            scheduler=self.scheduler or implied,
            exit_mode=self.exit_mode or ("leader" if self.personality == "system" else "any"),
            wrap=wrap_words(self),
            sandbox=() if self.sandbox else None,
            broker_opts=_words(self.broker_opts),
            admits_guests="access.allow-guest-user=true" in conf,
        )
        return self._with_cluster(spec)


def wrap_words(settings: Settings) -> tuple[str, ...]:
    """The words of the setting ``wrap``."""
    return _words(settings.wrap)


def _words(value: str | Sequence[str]) -> tuple[str, ...]:
    return tuple(value.split(",")) if isinstance(value, str) and value else tuple(value)


NAMES = tuple(item.name for item in fields(Settings))
DEFINING = tuple(name for name in NAMES if name not in _OF_USE)
"""The settings that an existing instance must match for a test to run on it."""


def parse_seconds(name: str, value: Timeout) -> float:
    """The seconds of the keyword ``name``. Raises SettingsError."""
    with suppress(TypeError, ValueError):
        if not isinstance(value, bool) and (seconds := to_seconds(value)) >= 0:
            return seconds
    expected = "expected seconds, a duration such as '90s', or a timedelta"
    raise SettingsError(f"{name}={value!r}: {expected}{suggest_duration(value)}")


def _choose(name: str, value: object, choices: Sequence[str]) -> None:
    if value not in choices:
        raise SettingsError(f"{name}={value!r}: {nearest(str(value), choices)}")


def _assignments(table: Mapping[str, Any], prefix: str) -> list[str]:
    """Convert a table to arguments of `--conf`: NAME.NAME=JSON. Raises SettingsError."""
    result: list[str] = []
    for name, value in table.items():
        key = f"{prefix}{name}"
        if not _PLAIN_NAME.fullmatch(str(name)):
            raise SettingsError(f"conf: {key!r}: a table name cannot contain '.' or '='")
        # Make a separate argument for each entry of a table, unless the table is empty or has a name that cannot be
        # part of a dotted name.
        if isinstance(value, Mapping) and value and all(_PLAIN_NAME.fullmatch(str(inner)) for inner in value):
            result += _assignments(value, f"{key}.")
            continue
        try:
            result.append(f"{key}={json.dumps(value, allow_nan=False)}")
        except (TypeError, ValueError) as error:
            raise SettingsError(f"conf: {key}={value!r}: {error}") from None
    return result


_OTHER_NAMES = {
    "'size'": "n nodes nnodes num_nodes ranks brokers nbrokers workers count",
    "'conf'": "configuration config settings",
    "'attrs'": "attributes setattr attr",
    "'broker'": "engine backend kind",
    "'role'": "user guest owner",
    "'hosts'": "hostnames nodelist",
    "'cluster'": "site machine cores gpus resources",
    "pytest.mark.flux_faults(...), or flux_instance.faults": "faults fault",
    "pytest.mark.flux(stall_timeout=...), which applies to a whole test": "stall_timeout",
}
"""Other names that people try for the settings."""


def _check_names(given: Iterable[str], where: str, others: tuple[str, ...]) -> None:
    for name in given:
        if name not in NAMES:
            hint = nearest(name, (*NAMES, *others), _OTHER_NAMES)
            raise SettingsError(f"{where}: unknown keyword {name!r}: {hint}")


def with_size(size: object, given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Add ``size`` to the keywords of a call. It was the call's first argument: ``flux_instance_factory(4)``."""
    if size is None:
        return given
    if "size" in given:
        raise SettingsError(f"{size!r}, size={given['size']!r}: the size was given twice")
    return {"size": size, **given}


def update(settings: Settings, given: Mapping[str, Any], where: str, others: tuple[str, ...] = ()) -> Settings:
    """The settings with changed values. ``where`` names the source of the values in errors. Raises SettingsError.

    ``others`` are further keywords that the caller accepts, so that errors can suggest them.
    """
    _check_names(given, where, others)
    try:
        if given.get("hosts") is not None and "size" not in given and settings.size == 1:
            # There is one broker for each of the hosts.
            given = {**given, "size": _count_hosts(given["hosts"])}
        return replace(settings, **given)
    except SettingsError as error:
        raise SettingsError(f"{where}: {error}") from None


def _count_hosts(hosts: str) -> int:
    try:
        return len(hostnames(hosts))
    except LaunchError:
        return 1


def non_defaults(settings: Settings) -> dict[str, Any]:
    """The settings that differ from the defaults, by name."""
    default = Settings()
    return {name: getattr(settings, name) for name in NAMES if getattr(settings, name) != getattr(default, name)}


def describe(settings: Settings) -> str:
    """Show the settings that differ from the defaults, as keywords: ``size=4, broker='embedded'``."""
    return ", ".join(f"{name}={value!r}" for name, value in non_defaults(settings).items()) or "size=1"

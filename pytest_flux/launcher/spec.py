"""What to launch: one immutable value, made by command line, plugin or scripts, and checked here."""

from __future__ import annotations

import functools
from typing import NamedTuple, get_args

from pytest_flux.protocol import literals
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.literals import DEFAULT_EXIT_TIMEOUT, MAX_TEST_CORES, MAX_TEST_GPUS

CLOCK_MODES = get_args(literals.ClockMode)
EXIT_MODES = get_args(literals.ExitMode)
ROLES = get_args(literals.Role)
SCHEDULERS = get_args(literals.Scheduler)
START_MODES = get_args(literals.StartMode)
PMI_CLIQUES = ("single", "per-broker", "none")

#: The end of error messages about a process that could not be forked.
PROCESS_LIMITS = "(limits of processes: ulimit -u, pids.max of the cgroup)"


class LaunchError(ValueError, PytestFluxError):
    """An instance cannot be launched. The text is the message without its prefix ``flux-start: ``."""


class LaunchSpec(NamedTuple):
    """Everything that determines a launch, except the environment. Arguments keep their order.

    ``size`` is the number of brokers to start. None means normal mode, in which this process becomes one broker of an
    instance that another launcher starts. ``hosts`` is a hostlist (RFC 29), ``exit_timeout`` is in seconds.
    ``recovery`` without a ``recovery_target`` (statedir or dump file) uses the state of the system instance.
    Unless ``recovery_in_place`` is set, a statedir is copied.

    If ``rundir`` is None, a temporary directory is used. Otherwise the directory must exist, and is kept. With
    ``rundir_create``, a missing directory is created, and later removed if it is empty. With ``rundir_cleanup``, the
    directory is removed with all files. With ``has_own_tmpdir``, the brokers' TMPDIR is a new temporary directory.
    ``instance_name`` is the name that the PMI server gives the brokers; None means ``test-PID``.

    ``clock`` selects a clock that stops and jumps (see CLOCK_MODES); None means the system's time.
    ``scheduler`` is one of SCHEDULERS; None leaves the choice to the broker.
    ``pedantic`` makes embedded brokers as unforgiving as flux-core; real brokers need no such option.
    ``role`` is one of ROLES.
    ``cores`` and ``gpus`` are the counts that each broker offers. If both are None, it offers those of the machine.

    ``test_options`` names the given options that need a ``size``, in Flux's order. Without a ``size``, these
    options are rejected, even if they repeat a default.

    All fields are plain values, because the spec reaches the fork server and the sandbox as one flat tuple.
    """

    # -- The request: options and settings.

    command: tuple[str, ...] = ()
    size: int | None = None
    setattrs: tuple[str, ...] = ()
    broker_opts: tuple[str, ...] = ()
    config_path: str | None = None
    conf: tuple[str, ...] = ()
    recovery: bool = False
    recovery_target: str | None = None
    recovery_in_place: bool = False
    allow_damaged: bool = False
    sysconfig: bool = False
    wrap: tuple[str, ...] = ()
    hosts: str | None = None
    exit_timeout: float = DEFAULT_EXIT_TIMEOUT
    exit_mode: str = "any"
    start_mode: str = "all"
    rundir: str | None = None
    rundir_create: bool = False
    rundir_cleanup: bool = False
    has_own_tmpdir: bool = False
    instance_name: str | None = None
    pmi_clique: str = "single"
    caliper_profile: str | None = None
    broker: str = "auto"
    clock: str | None = None
    verbose: int = 0
    noexec: bool = False
    test_options: tuple[str, ...] = ()
    pedantic: bool = False
    scheduler: str | None = None
    role: str = "owner"
    cores: int | None = None
    gpus: int | None = None

    # -- The plan, which ``plan.py``, ``cluster/`` and ``instance/preparation.py`` add before the launch.

    admits_guests: bool = False
    """The users of the modelled site are guests."""
    notes: tuple[str, ...] = ()
    """The parts of the site's files that the instance does not use."""
    count_notes: tuple[str, ...] = ()
    """The ids in these files that look like counts."""
    sandbox: tuple[tuple[str, ...], ...] | None = None
    """The fields of a ``sandbox/policy.py:Policy``. In a request for a sandbox, it is empty."""
    rundir_is_ours: bool = False
    """``rundir`` was made for this launch, so it has no files of the user."""
    rundir_setting: str = "--test-rundir"
    """The setting that has chosen ``rundir``, for error messages."""
    resources: str | None = None
    """An R (RFC 20) in JSON, which the brokers use instead of discovering theirs."""
    wants_saved_nodes: bool = False
    """A restart is to offer the saved nodes, whatever the machine has (``saved_nodes.py``)."""
    wants_named_nodes: bool = False
    """Discovered resources are to get the names in ``hosts``, if that is possible (``named_hosts.py``)."""
    may_generate_table: bool = False
    """Late brokers may get a generated ``[bootstrap]`` table (``bootstrap_config.py``)."""

    # -- The results of the launch's own steps, once engine and run directory are known.

    recovery_copy: str | None = None
    """The copy of the statedir that real brokers recover."""
    has_named_nodes: bool = False
    """The discovered resources get other names."""
    named_resources: str | None = None
    """An R with these names, if the brokers need one."""
    modelled_hosts: str = ""
    """The names that ssh must not reach (``modelled_hosts.py``)."""

    @property
    def has_custom_socket(self) -> bool:
        """Whether the brokers listen somewhere other than ``local-RANK`` in the run directory."""
        return any("local-uri=" in word for word in (*self.setattrs, *self.broker_opts))

    @property
    def has_counts(self) -> bool:
        """Whether the brokers get a generated topology."""
        return self.cores is not None or self.gpus is not None


def validate(spec: LaunchSpec) -> None:
    """Raise LaunchError for the first error in a spec. The order of the checks and the messages are those of Flux.

    Values that depend on the file system (rundir, recovery target, broker) are checked when they are used.
    """
    # `not >=` instead of `<`, to reject NaN, too.
    if not spec.exit_timeout >= 0:
        raise LaunchError(f"Invalid argument for option 'test-exit-timeout': '{spec.exit_timeout}'")
    if spec.exit_mode not in EXIT_MODES:
        raise LaunchError(f"unknown --test-exit-mode: {spec.exit_mode}")
    if spec.start_mode not in START_MODES:
        raise LaunchError(f"unknown --test-start-mode: {spec.start_mode}")
    if spec.clock is not None and spec.clock not in CLOCK_MODES:
        raise LaunchError(f"--clock={spec.clock}: expected {' or '.join(CLOCK_MODES)}")
    if spec.scheduler is not None and spec.scheduler not in SCHEDULERS:
        raise LaunchError(f"invalid --scheduler={spec.scheduler}: expected {' or '.join(SCHEDULERS)}")
    if spec.role not in ROLES:
        raise LaunchError(f"invalid --role={spec.role}: expected {' or '.join(ROLES)}")
    if spec.size is None:
        if spec.test_options:
            raise LaunchError(f"--{spec.test_options[0]} only works with --test-size")
        return
    if spec.size <= 0:
        raise LaunchError("--test-size argument must be > 0")
    if spec.instance_name is not None:
        _check_instance_name(spec.instance_name)
    check_clique(spec.pmi_clique)
    if spec.hosts is not None and len(hostnames(spec.hosts)) != spec.size:
        raise LaunchError("--test-hosts hostlist has incorrect size")
    if spec.cores is not None and not 1 <= spec.cores <= MAX_TEST_CORES:
        raise LaunchError(f"invalid --test-cores={spec.cores}: expected an integer from 1 to {MAX_TEST_CORES}")
    if spec.gpus is not None and not 0 <= spec.gpus <= MAX_TEST_GPUS:
        raise LaunchError(f"invalid --test-gpus={spec.gpus}: expected an integer from 0 to {MAX_TEST_GPUS}")


def _check_instance_name(name: str) -> None:
    """Raise LaunchError unless ``name`` can be both a component of jobid-path and PMI's kvsname."""
    from pytest_flux.protocol import pmi

    if not name or not set(name).isdisjoint(f"/\n{pmi.WHITE_SPACE}") or pmi.byte_length(name) >= pmi.KVSNAME_MAX:
        raise LaunchError(
            f"invalid --test-instance-name={name!r}: expected 1 to {pmi.KVSNAME_MAX - 1} bytes, "
            "without '/' or whitespace"
        )


# This is called once for each rank, and decoding a thousand names takes long.
@functools.lru_cache(maxsize=1)
def hostnames(hosts: str) -> tuple[str, ...]:
    """The host of each rank. Raises LaunchError if ``hosts`` is not a hostlist (RFC 29)."""
    from pytest_flux.protocol.hostlist import decode_hostlist
    from pytest_flux.protocol.limits import limit_note

    try:
        return tuple(decode_hostlist(hosts))
    except ValueError as error:
        raise LaunchError(f"could not decode --test-hosts hostlist{limit_note(error)}") from None


def check_clique(clique: str) -> None:
    """Raise LaunchError unless ``clique`` is one of PMI_CLIQUES or a task map (RFC 34)."""
    if clique in PMI_CLIQUES:
        return
    from pytest_flux.protocol.taskmap import decode_taskmap

    try:
        decode_taskmap(clique)
    except ValueError as error:
        raise LaunchError(f"test-pmi-clique: {error}") from None

"""`flux broker` of the embedded engine: parse the command line, and start up in flux-core's order."""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # saves memory: see launcher/spawn.py
import errno
import gc
import os
import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, get_args

from pytest_flux import findings
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.boot import recovery
from pytest_flux.embedded.broker.boot.boot import BootError, bootstrap
from pytest_flux.embedded.broker.boot.start_up import (
    Cleanups,
    StartError,
    configure,
    create_directories,
    describe,
    inherit,
    take_settings,
)
from pytest_flux.embedded.broker.broker import Broker
from pytest_flux.embedded.broker.core import defaults
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.findings import record
from pytest_flux.embedded.broker.core.leniency_reports import Reporter
from pytest_flux.embedded.broker.core.log import BrokerLog
from pytest_flux.embedded.broker.lazy_services import preload
from pytest_flux.embedded.broker.lifecycle.hangup import hang_up_group
from pytest_flux.embedded.broker.lifecycle.runat import extra_scripts, load_crontabs
from pytest_flux.embedded.broker.modules.table import Modules
from pytest_flux.embedded.broker.pedantic_setup import attach, checked_initial_program
from pytest_flux.embedded.broker.site_setup import apply_model, publish_hosts, publish_id_style, warn_of_newer_site
from pytest_flux.embedded.initial_program import is_interactive
from pytest_flux.environment import clock_socket, following
from pytest_flux.protocol import literals, schedulers
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option, OptionExit, OptionParser, Options
from pytest_flux.protocol.stdlog import LOG_CRIT, LOG_ERR, LOG_INFO, LOG_NOTICE
from pytest_flux.protocol.taskmap import Taskmap, decode_taskmap
from pytest_flux.reactor.clock import Clock
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.current_process import open_standard_descriptors
from pytest_flux.system.limits import raise_open_files
from pytest_flux.system.optional_features import name_process

__all__ = ["main", "preload", "prepare"]

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.boot.boot import Boot


class Lifeline(Protocol):
    """The connection by which a forked broker notices that its launcher is dead."""

    descriptor: int

    def has_ended(self) -> bool:
        """Whether the launcher is dead."""

    def wake_parent(self, signum: int) -> None:
        """Resume the process that cleans up, in case it is suspended."""

    def kill_instance(self, clean_up: Callable[[], None]) -> NoReturn:
        """Kill and remove the rest of the instance."""


PARSER = OptionParser(
    "flux-broker",
    (
        Option("verbose", "v", "[LEVEL]", optional=True, usage="Be annoyingly informative by degrees"),
        Option("setattr", "S", "ATTR=VAL", usage="Set broker attribute"),
        Option("config-path", "c", "PATH", usage="Set broker config from PATH (default: none)"),
        Option("conf", argument="VALUE", usage="Update broker config from VALUE"),
        Option("version", "V", usage="Show the version and exit"),
    ),
)

_GC_THRESHOLD = (10_000, 20, 20)
_DEADLY = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGALRM)


def prepare() -> None:
    """Do initial work once, in the process from which brokers are forked, not in each broker."""
    # Call this parser once, so that it compiles its pattern. Forked brokers then share the compiled pattern.
    decode_taskmap(Taskmap.single(1).encode_pmi())


def main(argv: Sequence[str] | None = None, lifeline: Lifeline | None = None) -> int:
    """Run one broker until it ends, and return its exit code.

    If ``lifeline`` ends, the broker kills and removes the rest of the instance, and exits at once.
    """
    open_standard_descriptors()
    try:
        options = PARSER.parse(sys.argv[1:] if argv is None else argv)
        verbose = options.integer("verbose", 0)
    except OptionExit as stop:
        sys.stderr.write(stop.text)
        return stop.status
    if options.has("version"):
        print(f"flux-broker {defaults.VERSION} (embedded, pytest-flux)")
        return 0
    attributes = Attributes()
    try:
        take_settings(attributes, options)
        clock = _make_clock(attributes)
    except (StartError, ValueError) as error:
        print(f"flux-broker: {error}", file=sys.stderr)
        return 1
    log = BrokerLog(attributes, clock=clock)
    cleanup: Cleanups = []
    try:
        try:
            early = _die_at_once()
            broker = _create(attributes, options, log, clock, cleanup)
        except (StartError, BootError) as error:
            log.write(LOG_CRIT, str(error))
            return 1
        if lifeline is None:
            # `flux uri` uses this name to find instances under other resource managers.
            name_process(f"flux-broker-{broker.router.rank}")
        else:
            broker.reactor.on_readable(
                lifeline.descriptor, partial(lifeline.kill_instance, partial(_clean_up, cleanup))
            )
            broker.reactor.on_signal(signal.SIGCONT, lifeline.wake_parent)
        return _run(broker, verbose, early)
    finally:
        if lifeline is not None and lifeline.has_ended():
            lifeline.kill_instance(partial(_clean_up, cleanup))
        _clean_up(cleanup)


def _make_clock(attributes: Attributes) -> Clock:
    """Make the clock that the broker attributes ask for. Raises ValueError if they are invalid."""
    has_own = any(name in attributes for name in ("clock.mode", "clock.start"))
    # A tool that follows the clock may run `flux start` outside a job, as Parsl does.
    is_inside = "FLUX_JOB_ID" in os.environ or following.is_followed(os.environ)
    if not has_own and clock_socket.VARIABLE in os.environ and is_inside:
        from pytest_flux.embedded.broker.clock.start import make_shared_clock

        if (shared := make_shared_clock(attributes)) is not None:
            return shared
    # The programs of this instance must not use the clock of the instance from which it was started.
    os.environ.pop(clock_socket.VARIABLE, None)
    if not has_own:
        return Clock()
    from pytest_flux.embedded.broker.clock.start import make_clock

    return make_clock(attributes)


def _clean_up(cleanup: Cleanups) -> None:
    """Call all clean-up functions in reverse order, even if one fails."""
    if cleanup:
        try:
            cleanup.pop()()
        finally:
            _clean_up(cleanup)


def _die_at_once() -> list[int]:
    """Until the reactor handles signals, let a deadly signal clean up and end the broker.

    The handler raises SystemExit. Python drops this exception if the signal arrives in the callback of a weak
    reference, for example during an import. So the caller must also check the returned list, which collects all
    signals that have arrived.
    """
    early: list[int] = []

    def die(signum: int, _: object) -> NoReturn:
        early.append(signum)
        raise SystemExit(128 + signum)

    for signum in _DEADLY:
        _signal.signal(signum, die)
    return early


def _create(attributes: Attributes, options: Options, log: BrokerLog, clock: Clock, cleanup: Cleanups) -> Broker:
    reporter = Reporter(attributes)
    pedantic.report = reporter.report
    findings.forward = partial(record, attributes)
    config = configure(attributes, options)
    raise_open_files()
    attributes.set("broker.starttime", f"{clock.time():.2f}")
    boot = bootstrap(
        os.environ,
        config,
        attributes.get("hostname") or "",
        method=attributes.get("broker.boot-method"),
        is_recovery=recovery.is_recovery(attributes),
    )
    cleanup.append(boot.close)
    log.write(LOG_INFO, f"boot: rank={boot.rank} size={boot.size}")
    try:
        broker = _make(attributes, options, log, config, boot, Reactor(clock), cleanup)
    except StartError as error:
        log.write(LOG_CRIT, str(error))
        boot.give_up()
        raise SystemExit(error.exit_code) from None
    reporter.begin(boot.rank)
    if "broker.caliper" in attributes:
        from pytest_flux.embedded.broker.caliper import profile_requests

        profile_requests(broker.router, log)
    if clock.is_virtual:
        from pytest_flux.embedded.broker.exec import forked_tasks

        forked_tasks.enable(defaults.command_directory(attributes.get("rundir") or "") + "/flux", main)
    return broker


def _make(
    attributes: Attributes,
    options: Options,
    log: BrokerLog,
    config: dict[str, Any],
    boot: Boot,
    reactor: Reactor,
    cleanup: Cleanups,
) -> Broker:
    cleanup.append(reactor.close)
    describe(attributes, boot)
    inherit(attributes)
    broker: Broker | None = None

    def forward(line: bytes) -> None:
        if broker is not None:
            broker.forward_log(line)

    try:
        log.initialize(boot.rank, forward)
    except FluxError as error:
        log.write(LOG_ERR, error.text or str(error))
        raise StartError(f"Error initializing logging: {os.strerror(error.errnum)}") from None
    modules = Modules(
        boot.rank,
        is_explicit="broker.rc1_path" in attributes and not recovery.is_recovery(attributes),
        has_rc3="broker.rc3_path" in attributes,
        has_fluxion=_choose_scheduler(config) == "fluxion",
    )
    if recovery.is_recovery(attributes) and "cron" in modules:
        modules.remove("cron")
    for name, value in defaults.ATTRIBUTES.items():
        attributes.setdefault(name, value)
    try:
        apply_model(attributes, config)
        if boot.rank == 0 and "jobid" not in attributes:
            warn_of_newer_site()
        if config and boot.rank == 0:
            if recovery.is_recovery(attributes):
                from pytest_flux.embedded.broker.modules.recovery_config import restrict_config

                restrict_config(config, partial(log.write, LOG_NOTICE))
            _check_tables(config, boot.size, log, attributes)
        create_directories(attributes, boot.rank, log, cleanup)
        publish_hosts(attributes, config)
        publish_id_style(attributes)
        personality = attributes.get("broker.personality")
        if personality is not None:
            from pytest_flux.embedded.broker.modules.personality import apply_personality

            apply_personality(personality, modules)
        if not (modules.is_explicit or personality == "minimal"):
            _check_shell()
        broker = Broker(reactor, attributes, config, log, boot, modules)
        attach(broker)
    except FluxError as error:
        raise StartError(str(error.text or error.strerror)) from None
    except ValueError as error:
        raise StartError(str(error)) from None
    _define_phases(broker, options.arguments, has_own_scripts=modules.is_explicit)
    if "SLURM_JOB_ID" in os.environ and not modules.is_explicit:
        _follow_slurm(broker, cleanup)
    return broker


def _check_shell() -> None:
    """flux-core runs its startup script with the user's shell, and exits with 127 if that is missing."""
    shell = os.environ.get("SHELL", "")
    if shell.startswith("/") and not os.path.exists(shell):
        raise StartError(f"SHELL={shell} does not exist, but Flux needs it to run rc1; correct or unset SHELL", 127)


def _follow_slurm(broker: Broker, cleanup: Cleanups) -> None:
    from pytest_flux.embedded.broker.lifecycle.slurm import SlurmTimeLimit, inherits_time_limit

    if inherits_time_limit(broker.attributes):
        limit = SlurmTimeLimit(broker.reactor, broker.router, broker.log, os.environ["SLURM_JOB_ID"])
        broker.state_machine.before_rc1 = limit.start
        cleanup.append(limit.close)


def _choose_scheduler(config: dict[str, Any]) -> str | None:
    """Return the scheduler named in the environment or implied by Fluxion's tables. Nested instances inherit it."""
    if not os.environ.get(schedulers.VARIABLE) and config.keys() & schedulers.FLUXION_MODULES:
        os.environ[schedulers.VARIABLE] = "fluxion"
    name = os.environ.get(schedulers.VARIABLE)
    known = get_args(literals.Scheduler)
    if name and name not in known:
        raise StartError(f"invalid {schedulers.VARIABLE}={name}: expected {' or '.join(known)}")
    return name


def _is_new(attributes: Attributes) -> bool:
    """Whether neither an enclosing instance nor an earlier run determines the resources."""
    statedir = attributes.get("statedir")
    has_run = statedir is not None and os.path.exists(os.path.join(statedir, "content.sqlite"))
    return not has_run and all(attributes.get(name) is None for name in ("parent-uri", "content.restore"))


def _check_tables(config: dict[str, Any], size: int, log: BrokerLog, attributes: Attributes) -> None:
    """Refuse a configuration with which a module of flux-core would not start."""
    from pytest_flux.embedded.broker.modules.config_check import TableError, check_start

    try:
        check_start(config, size, is_new=_is_new(attributes), is_recovery=recovery.is_recovery(attributes))
    except TableError as error:
        from pytest_flux.protocol.config_names import explain_unknown_key

        log.write(LOG_ERR, explain_unknown_key(str(error)), error.module)
        raise StartError(f"{error.module}: {os.strerror(errno.EINVAL)}") from None


# Cleanup commands of flux-core's rc1, in reverse order, for instances that are jobs. The commands take a moment. So a
# batch job is still running just after its script has ended, as with flux-core, and programs have time to find or
# cancel the job. In other instances, and on a virtual clock, where that moment takes no time, Subsystems.settle ends
# the jobs without these commands.
_CLEANUP = (
    "flux queue idle --quiet",
    "flux cancel --user=all --quiet --states RUN",
    "flux resource acquire-mute",
    "flux queue stop --quiet --all --nocheckpoint",
)


def _define_phases(broker: Broker, command: list[str], *, has_own_scripts: bool) -> None:
    attributes = broker.attributes
    for phase in ("rc1", "rc3"):
        path = attributes.get(f"broker.{phase}_path")
        if path:
            broker.runat.push_shell(phase, path, logged=True)
        elif not has_own_scripts:
            for script in reversed(extra_scripts(phase, os.environ)):
                broker.runat.push(phase, [script], logged=True)
    if broker.router.rank == 0 and not has_own_scripts and not recovery.is_recovery(attributes):
        for command_line in reversed(load_crontabs(attributes.get("cron.directory") or "")):
            # The shell of the user may be tcsh, which has another syntax.
            broker.runat.push("rc1", ["/bin/sh", "-c", command_line], logged=True)
    is_of_job = broker.router.rank == 0 and attributes.get("instance-level") != "0"
    lingers = is_of_job and not broker.reactor.clock.is_virtual
    if lingers and not has_own_scripts and "FLUX_DISABLE_JOB_CLEANUP" not in os.environ:
        for command_line in _CLEANUP:
            broker.runat.push_shell("cleanup", command_line, logged=True)
    if broker.router.rank == 0 and "broker.rc2_none" not in attributes:
        if is_interactive(command) and not os.isatty(0):
            raise StartError("stdin is not a tty - can't run interactive shell")
        if is_interactive(command) and recovery.is_recovery(attributes):
            broker.state_machine.greeting = recovery.banner(attributes)
        broker.runat.push("rc2", checked_initial_program(command), logged=False)


def _run(broker: Broker, verbose: int, early: list[int]) -> int:
    try:
        broker.start()
        for signum in _DEADLY:
            broker.reactor.on_signal(signum, broker.deadly_signal)
        for signum in (signal.SIGUSR1, signal.SIGUSR2):
            broker.reactor.on_signal(signum, broker.user_signal)
        if early:
            raise SystemExit(128 + early[0])
        if verbose > 1:
            broker.log.write(LOG_INFO, "entering event loop")
        # Collect garbage rarely: little of a broker's garbage has cycles, and with thousands of jobs each search is
        # slow.
        gc.set_threshold(*_GC_THRESHOLD)
        gc.enable()
        broker.reactor.run()
    except BaseException:
        broker.close()
        raise
    # Block deadly signals, so that they cannot change the exit code. One of them is the SIGHUP that the leader of the
    # process group sends to the whole group (see below).
    signal.pthread_sigmask(signal.SIG_BLOCK, _DEADLY)
    if verbose > 1:
        broker.log.write(LOG_INFO, "exited event loop")
        broker.log.write(LOG_INFO, "cleaning up")
    hang_up_group(broker.attributes)
    return broker.state_machine.exit_code


if __name__ == "__main__":
    sys.exit(main())

"""The `flux-start` command: `flux start` of Flux, including options that only its manual mentions."""

from __future__ import annotations

import gc
import sys

from pytest_flux.environment.python_path import prefer_installed
from pytest_flux.environment.user_coverage import stop_measuring
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os

if __name__ == "__main__" or os.path.basename(sys.argv[0]) == "flux-start":
    # Call this before the imports below: they must not find modules of the user's project.
    prefer_installed()
    stop_measuring()
    # Imports create many objects and no garbage. Supervisor and brokers enable the collector before their loops run.
    gc.disable()

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING, NoReturn

from pytest_flux.launcher.command import announcement, broker_argv, broker_environ, copy_notice, with_conf_file
from pytest_flux.launcher.directories.rundir import prepare_rundir
from pytest_flux.launcher.engine import Engine, find_engine, installed_flux
from pytest_flux.launcher.plan import choose_engine, plan_state
from pytest_flux.launcher.spec import LaunchError, LaunchSpec, validate
from pytest_flux.protocol.literals import DEFAULT_EXIT_TIMEOUT
from pytest_flux.protocol.options import Option, OptionExit, OptionParser, Options
from pytest_flux.system.directories import SYSTEM_STATEDIR
from pytest_flux.system.program_exit import end_by_signal, end_program
from pytest_flux.system.stderr import report, write_error

if TYPE_CHECKING:
    from pytest_flux.launcher.directories.rundir import Rundir

_INTRODUCTION = (
    "Start a Flux instance, run the command (or a shell) in it, and shut the instance down when the command exits.",
    "\nExamples:",
    "  flux-start -s4 flux run -N4 hostname    # run a job on four local brokers",
    "  flux-start -s2                          # open a shell in an instance",
    "\nOptions:",
)
_REFERENCES = (
    "\nManual page: man pytest-flux-start",
    'Tab completion: see "Manual pages and completion" in docs/flux-start.rst',
)

OPTIONS = (
    Option("setattr", "S", "ATTR=VAL", split=True, usage="Set broker attribute ATTR to VAL"),
    Option("config-path", "c", "PATH", usage="Read broker configuration from PATH (default: none)"),
    Option("conf", argument="VALUE", usage="Add VALUE to the broker configuration"),
    Option(
        "recovery",
        "r",
        "[TARGET]",
        optional=True,
        attached=True,
        usage="Recovery mode: start from a dump file or a copy of a statedir. Without TARGET, open the system "
        "instance's statedir, which an installed Flux changes in place",
    ),
    Option("sysconfig", usage="Read the configuration of the system instance"),
    Option("verbose", "v", "[LEVEL]", optional=True, usage="1: show broker commands, 2: trace PMI as well"),
    Option("noexec", "X", usage="Do not start anything (useful with -v, --verbose)"),
    Option("broker-opts", "o", "OPTS", split=True, usage='Broker options separated by commas, e.g. "-o,-v"'),
    Option("wrap", argument="ARGS,...", split=True, group=1, usage="Run brokers under the command ARGS"),
    Option("", usage="\nTest mode (start all brokers on this host):", group=2),
    Option("test-size", "s", "N", group=2, usage="Start an instance of N brokers"),
    Option("test-hosts", argument="HOSTLIST", group=2, usage="Pretend to run on these hosts, one per broker"),
    Option(
        "test-exit-timeout",
        argument="FSD",
        group=2,
        usage=f"Kill the remaining brokers this long after the first one exits (default={DEFAULT_EXIT_TIMEOUT:g}s). "
        "FSD is a Flux Standard Duration: a number of seconds, a value such as 500ms, 30s, 5m, 2h or 1d, or inf",
    ),
    Option(
        "test-exit-mode",
        argument="any|leader",
        group=2,
        usage="Which broker's exit starts that timer and sets the exit code (default=any)",
    ),
    Option(
        "test-start-mode",
        argument="all|leader",
        group=2,
        usage="Start all brokers, or only the leader (default=all)",
    ),
    Option("test-rundir", argument="DIR", group=2, usage="Use the existing DIR as run directory, and keep it"),
    Option("test-rundir-cleanup", group=2, usage="Remove the --test-rundir directory on exit, with all files in it"),
    Option("test-tmpdir", group=2, usage="Set TMPDIR to a new directory, and remove it on exit"),
    Option(
        "test-instance-name",
        argument="NAME",
        group=2,
        usage="Name the instance; the attribute jobid-path begins with NAME (default=test-PID)",
    ),
    Option(
        "test-pmi-clique",
        argument="single|per-broker|none|TASKMAP",
        group=2,
        usage="Set PMI_process_mapping, which says which brokers share a node (default=single)",
    ),
    Option("", usage="\nExtensions to flux start:", group=3),
    Option(
        "rundir",
        argument="DIR",
        exact=True,
        group=3,
        usage="Use DIR as the run directory (test mode); if missing, it is created, and removed if left empty",
    ),
    Option(
        "test-cores",
        argument="N",
        exact=True,
        group=3,
        usage="Make each broker offer N cores, whatever the machine has (test mode); tasks are not bound",
    ),
    Option(
        "test-gpus",
        argument="N",
        exact=True,
        group=3,
        usage="Make each broker offer N GPUs (test mode; default with --test-cores: none)",
    ),
    Option(
        "recovery-in-place",
        exact=True,
        group=3,
        usage="Keep the changes made under --recovery=STATEDIR, instead of working on a copy",
    ),
    Option(
        "recovery-rollback",
        exact=True,
        group=3,
        usage="With --recovery-in-place, return permanently to an older checkpoint if the newest is damaged",
    ),
    Option("allow-damaged", exact=True, group=3, usage="Open what is left of an empty or truncated dump or database"),
    Option(
        "caliper-profile",
        argument="PROFILE",
        exact=True,
        group=3,
        usage="Profile embedded brokers with libcaliper.so, using this Caliper profile",
    ),
    Option(
        "broker",
        argument="auto|system|embedded|PATH",
        exact=True,
        group=3,
        usage="Broker to run (default=auto: an installed Flux if it "
        "supports the options, otherwise the embedded broker); -v shows the choice",
    ),
    Option(
        "clock",
        argument="manual|auto|follow",
        exact=True,
        group=3,
        usage="Use a virtual clock (embedded brokers only): manual advances only with "
        "`flux clock advance', auto skips to the next event when idle, and follow also runs the command and all "
        "its Python processes on the clock",
    ),
    Option(
        "cluster",
        argument="PATH",
        exact=True,
        group=3,
        usage="Model a site: take its nodes, queues and limits from its Flux configuration, a file or a directory;"
        " may be repeated, and implies --test-size=1",
    ),
    Option(
        "scheduler",
        argument="simple|fluxion",
        exact=True,
        group=3,
        usage="Scheduler of this instance and nested ones; embedded brokers imitate Fluxion",
    ),
    Option(
        "pedantic",
        exact=True,
        group=3,
        usage="Make embedded brokers reject the settings that they ignore, and expose flux-core's race conditions",
    ),
    Option(
        "role",
        argument="owner|guest",
        exact=True,
        group=3,
        usage="Run the command as the owner (default), or as a guest on a login node (embedded brokers only)",
    ),
    Option(
        "attach",
        argument="URI|PID|last",
        exact=True,
        group=3,
        usage="Run the command or a shell in a running instance, given by URI or process id, or the latest",
    ),
    Option(
        "link",
        argument="DIR",
        exact=True,
        group=3,
        usage="Install a flux command in DIR and exit; it connects to the instance given by FLUX_URI or --attach",
    ),
    Option(
        "install-bindings",
        argument="[VERSION]",
        optional=True,
        exact=True,
        group=3,
        usage="Install the files for `import flux' where flux-python has no wheel, as on Python 3.15, and exit",
    ),
    Option(
        "report",
        argument="FILE",
        exact=True,
        group=3,
        usage="Write an HTML report of the jobs, overlay and log to FILE when the command exits",
    ),
    Option("version", exact=True, group=3, usage="Show the version and exit"),
    Option("killer-timeout", argument="FSD", hidden=True, usage="Old name of --test-exit-timeout"),
)


def main(argv: Sequence[str] | None = None) -> int:
    """Run `flux-start` with the arguments ``argv``, and return the exit code.

    Without ``argv``, use the arguments of this process, and end the process with the exit code, or by SIGINT after
    Ctrl-C. In normal mode, this function does not return: the process becomes the broker.
    """
    try:
        status = run(sys.argv[1:] if argv is None else argv, has_extensions=True)
    except KeyboardInterrupt as interrupt:
        from pytest_flux.launcher.terminal import is_from_terminal

        # A shell stops its script or loop only if the command dies of the signal.
        if argv is None and is_from_terminal(interrupt):
            end_by_signal("SIGINT")
        status = 130
    return end_program(status) if argv is None else status


def run(argv: Sequence[str], *, has_extensions: bool = False) -> int:
    """As ``main(argv)``, but raise KeyboardInterrupt after Ctrl-C.

    ``has_extensions`` is true for `flux-start`, which allows ``~`` in the options of `flux start` and a generated
    ``[bootstrap]`` table, keeps a new statedir, and restarts with saved nodes that the machine lacks. Our
    `flux start` does not, or a script would pass its test and then fail with flux-core's.
    """
    try:
        # Check the working directory first, to report one clear error: otherwise each program below would fail in its
        # own way.
        _check_working_directory()
        options = _parse(argv)
        if not has_extensions:
            _check_site_release(options)
        if options.has("version"):
            return _show_version()
        if any(options.has(name) for name in ("link", "install-bindings")):
            return _prepare_machine(options)
        if options.has("attach"):
            _attach(options)
        spec, engine = _plan(options, has_extensions=has_extensions)
        if spec.size is None:
            return _become_broker(spec, engine)
        if spec.noexec:
            return _print_session(spec, engine)
        from pytest_flux.launcher.session import run_session

        return run_session(spec, engine)
    except OptionExit as error:
        write_error(error.text)
        if meant := _option_meant_by(error.unknown):
            report(
                f"did you mean --{meant.name}={meant.argument}?"
                if meant.argument
                else f"did you mean --{meant.name}?"
            )
        return error.status
    except LaunchError as error:
        report(str(error))
        return 1


def _check_site_release(options: Options) -> None:
    """Reject the options that the `flux start` of the modelled site does not have yet."""
    from pytest_flux.environment import site_environ
    from pytest_flux.protocol.changes import INSTANCE_NAME, TEST_TMPDIR

    for name, change in (("test-instance-name", INSTANCE_NAME), ("test-tmpdir", TEST_TMPDIR)):
        if options.has(name) and not site_environ.has(change):
            raise LaunchError(f"--{name} needs flux-core {change.since}, but the site has {site_environ.version()}")


def _plan(options: Options, *, has_extensions: bool) -> tuple[LaunchSpec, Engine]:
    """Decide what to launch, and with which brokers. Prints warnings, and raises LaunchError."""
    spec = _make_spec(options)
    if has_extensions:
        spec = _with_expanded_paths(spec)._replace(may_generate_table=True)
    if spec.recovery and spec.recovery_target is None and options.arguments:
        _warn_of_detached_target(options.arguments[0])
    if options.has("cluster"):
        from pytest_flux.launcher.cluster import with_cluster

        spec = with_cluster(spec, [_expand_home(path) for path in options.all("cluster")])
    validate(spec)
    if has_extensions:
        spec = plan_state(_with_installed_broker(spec), discovers_nodes=spec.size is not None)
    if spec.has_counts:
        from pytest_flux.launcher.counts import check_counts

        check_counts(spec, os.environ)
    engine = choose_engine(spec, os.environ, dry_run=spec.noexec)
    if options.has("cluster") and engine.kind != "embedded":
        report("real brokers run only mock jobs on fake nodes; real tasks need --broker=embedded")
    if options.has("recovery-in-place"):
        spec = _recover_in_place(spec, engine)
    if options.has("recovery-rollback"):
        spec = _allow_rollback(spec)
    if engine.kind != "embedded":
        _warn_of_real_brokers(spec, engine)
    if not spec.noexec:
        _check_saved_state(spec, has_extensions=has_extensions)
    return spec, engine


def _parse(argv: Sequence[str]) -> Options:
    headings = [Option("", usage=line, group=-1) for line in _INTRODUCTION]
    headings += (Option("", usage=line, group=4) for line in _REFERENCES)
    return OptionParser("flux-start", (*headings, *OPTIONS), "[OPTIONS] command ...", width=32).parse(argv)


def _option_meant_by(word: str) -> Option | None:
    """The option of test mode for which users try ``word``, such as ``--test-size`` for ``--size`` or ``-N``."""
    name = word.partition("=")[0]
    if name in ("-N", "-n", "--nodes", "--nnodes", "--brokers"):
        name = "--size"
    return next((option for option in OPTIONS if option.name == f"test-{name.removeprefix('--')}"), None)


def _warn_of_detached_target(word: str) -> None:
    """Point out the missing "=" in ``--recovery dump.tar``, unless ``word`` looks like a command."""
    from pytest_flux.system.unpatched import shutil

    is_command_line = " " in word and not os.path.exists(word)
    # `flux` may be on PATH only inside the instance.
    if not (is_command_line or word == "flux" or shutil.which(word)):
        report(f"Warning: {word} is taken as the command; to recover from it, write --recovery={shlex.quote(word)}")


def _warn_of_real_brokers(spec: LaunchSpec, engine: Engine) -> None:
    from pytest_flux.launcher.recovery.old_broker import find_reused_database
    from pytest_flux.protocol.changes import INSTANCE_NAME, NO_CALIPER

    if spec.caliper_profile is not None:
        report(
            f"Warning: --caliper-profile needs a flux-core older than {NO_CALIPER.since} that was built with "
            "--enable-caliper; otherwise, use --broker=embedded"
        )
    if spec.instance_name is not None and engine.lacks(INSTANCE_NAME, os.environ):
        report(f"Warning: --test-instance-name has no effect before flux-core {INSTANCE_NAME.since}")
    if spec.recovery:
        _warn_of_scripts(spec, engine)
    if finding := find_reused_database(spec, engine, os.environ):
        report(f"Warning: {finding}")


def _warn_of_scripts(spec: LaunchSpec, engine: Engine) -> None:
    from pytest_flux.launcher.recovery.recovery_risk import find_recovery_risk

    risk = find_recovery_risk(spec, engine, os.environ)
    # A missing target is an error, so nothing will start.
    if risk and os.path.exists(spec.recovery_target or SYSTEM_STATEDIR):
        report(f"Warning: {risk}")


def _check_saved_state(spec: LaunchSpec, *, has_extensions: bool) -> None:
    """Reject a damaged dump or database. Our `flux start` only warns in a recovery, which flux-core's would start."""
    if not has_extensions:
        spec = spec._replace(allow_damaged=True)
    if spec.recovery or (has_extensions and spec.setattrs + spec.broker_opts):
        from pytest_flux.launcher.recovery.saved_state import check_state

        if finding := check_state(spec):
            report(f"Warning: {finding}")


def _with_installed_broker(spec: LaunchSpec) -> LaunchSpec:
    """Keep ``auto`` from finding the embedded broker of a test's instance, which the test has not asked to enter."""
    # The name of the variable is in environment/environ_changes.py, which is too slow to import here.
    if spec.broker == "auto" and "PYTEST_FLUX_IMPLICIT" in os.environ and "FLUX_JOB_ID" not in os.environ:
        from pytest_flux.launcher.requirements import falls_back

        if installed_flux(os.environ) and not falls_back(spec, find_engine("system", os.environ), os.environ):
            return spec._replace(broker="system")
    return spec


def _prepare_machine(options: Options) -> int:
    """Carry out --link and --install-bindings, which do not start an instance. Raises LaunchError."""
    from pytest_flux.launcher.install_bindings import install_bindings
    from pytest_flux.launcher.linking import link

    directory = options.get("link")
    if options.has("link"):
        _exclude_others(options, "link", "install-bindings", "attach")
    else:
        _exclude_others(options, "install-bindings")
    if options.arguments:
        raise LaunchError("--link and --install-bindings take no command")
    if directory is not None:
        link(_expand_home(directory, may_be_new=True), options.get("attach"))
    if options.has("install-bindings"):
        install_bindings(options.get("install-bindings"))
    return 0


def _make_spec(options: Options) -> LaunchSpec:
    """Make a launch spec from the options. It still has to be validated."""
    exit_timeout = options.duration("test-exit-timeout", DEFAULT_EXIT_TIMEOUT)
    if not options.has("test-exit-timeout"):
        exit_timeout = options.duration("killer-timeout", exit_timeout)
    verbose = options.integer("verbose", 0)
    size = options.integer("test-size", -1) if options.has("test-size") else None
    is_replay = list(options.arguments[:2]) == ["flux", "replay"]
    return LaunchSpec(
        command=_command(options),
        size=size,
        cores=options.integer("test-cores", 0) if options.has("test-cores") else None,
        gpus=options.integer("test-gpus", 0) if options.has("test-gpus") else None,
        setattrs=tuple(options.all("setattr")),
        broker_opts=tuple(options.all("broker-opts")),
        config_path=options.get("config-path"),
        conf=tuple(options.all("conf")),
        recovery=options.has("recovery"),
        recovery_target=options.get("recovery"),
        allow_damaged=options.has("allow-damaged"),
        sysconfig=options.has("sysconfig"),
        wrap=tuple(options.all("wrap")),
        hosts=options.get("test-hosts"),
        exit_timeout=exit_timeout,
        exit_mode=options.get("test-exit-mode", "any") or "",
        start_mode=options.get("test-start-mode", "all") or "",
        rundir=_rundir(options),
        rundir_create=options.has("rundir"),
        rundir_cleanup=options.has("test-rundir-cleanup"),
        has_own_tmpdir=options.has("test-tmpdir"),
        instance_name=options.get("test-instance-name"),
        pmi_clique=options.get("test-pmi-clique", "single") or "",
        caliper_profile=options.get("caliper-profile"),
        # flux-core has no `flux replay`.
        broker=options.get("broker", "embedded" if is_replay else "auto") or "",
        clock="manual" if options.get("clock") == "follow" else options.get("clock"),
        pedantic=options.has("pedantic"),
        scheduler=options.get("scheduler"),
        role=options.get("role", "owner") or "",
        verbose=verbose,
        noexec=options.has("noexec"),
        test_options=tuple(
            option.name
            for option in OPTIONS
            if option.name.startswith(("test-", "rundir")) and options.has(option.name)
        ),
    )


def _with_expanded_paths(spec: LaunchSpec) -> LaunchSpec:
    # With an unset variable, --test-rundir=~/$NAME --test-rundir-cleanup would remove the home directory.
    if spec.rundir and not spec.rundir_cleanup:
        spec = spec._replace(rundir=_expand_home(spec.rundir, may_be_new=spec.rundir_create))
    return spec._replace(
        broker=_expand_home(spec.broker),
        conf=tuple(map(_expand_home, spec.conf)),
        config_path=spec.config_path and _expand_home(spec.config_path),
        recovery_target=spec.recovery_target and _expand_home(spec.recovery_target),
    )


def _expand_home(path: str, *, may_be_new: bool = False) -> str:
    """Expand ``~``, as no shell does after ``--option=``, unless the path exists or can be created as written."""
    if not path.startswith("~") or os.path.lexists(path) or (may_be_new and os.path.isdir(os.path.dirname(path))):
        return path
    return os.path.expanduser(path)


def _command(options: Options) -> tuple[str, ...]:
    """The initial program: the command, inside the programs that implement --clock=follow and --report."""
    command, path = tuple(options.arguments), options.get("report")
    if options.get("clock") == "follow":
        command = ("flux", "clock", "follow", "--", *command)
    if path is None:
        return command
    path = os.path.abspath(_expand_home(path, may_be_new=True))
    if os.path.isdir(path) or not os.access(os.path.dirname(path), os.W_OK):
        what = "is a directory" if os.path.isdir(path) else f"cannot write into {os.path.dirname(path)}"
        raise LaunchError(f"--report={options.get('report')}: {what}: expected a file in an existing directory")
    from pytest_flux.client.report import page

    if page.is_other_file(path):
        raise LaunchError(f"--report={options.get('report')}: {page.NOT_A_REPORT}")
    program = f"{LIBEXEC}/flux-report"
    return (sys.executable, program, path, *command)


def _recover_in_place(spec: LaunchSpec, engine: Engine) -> LaunchSpec:
    if not spec.recovery or os.path.isfile(spec.recovery_target or ""):
        raise LaunchError(
            "--recovery-in-place requires --recovery=STATEDIR; to save a changed archive, use flux dump"
        )
    if engine.kind == "embedded":
        spec = spec._replace(setattrs=(*spec.setattrs, "broker.recovery-in-place=1"))
    return spec._replace(recovery_in_place=True)


def _allow_rollback(spec: LaunchSpec) -> LaunchSpec:
    if "broker.recovery-in-place=1" not in spec.setattrs:
        raise LaunchError("--recovery-rollback requires --recovery-in-place and --broker=embedded")
    return spec._replace(setattrs=(*spec.setattrs, "broker.recovery-rollback=1"))


def _rundir(options: Options) -> str | None:
    if options.has("rundir") and options.has("test-rundir"):
        raise LaunchError("--rundir and --test-rundir are mutually exclusive")
    return options.get("rundir") if options.has("rundir") else options.get("test-rundir")


def _become_broker(spec: LaunchSpec, engine: Engine) -> int:
    """Replace this process by the broker (normal mode). Returns only with ``--noexec``."""
    from pytest_flux.system.execute import execute

    spec = with_conf_file(spec, engine, None)
    if spec.recovery and not spec.noexec:
        from pytest_flux.launcher.recovery.recovery_copy import with_copied_statedir

        spec = with_copied_statedir(spec, engine, _remove_after_broker)
    argv = broker_argv(spec, engine, None, "")
    write_error(announcement(spec, argv, None))
    if "PMIX_RANK" in os.environ:
        from pytest_flux.launcher.pmix import pmix_warning

        if warning := pmix_warning(spec, engine, os.environ):
            report(warning)
    if spec.noexec:
        return 0
    write_error(copy_notice(spec, engine))
    if engine.kind != "embedded" and (spec.setattrs or spec.broker_opts):
        from pytest_flux.launcher.directories.named_directories import make_kept_rundir

        make_kept_rundir(spec)
    environ = broker_environ(spec, engine, None, "", os.environ)
    if engine.kind == "embedded" and not spec.wrap:
        argv = [sys.executable, *argv]
    try:
        execute(argv[0], argv, environ)
    except OSError as error:
        raise LaunchError(f"error execing broker: {error.strerror}") from None


def _remove_after_broker(directory: Rundir) -> None:
    """Have a directory removed even if the broker is killed, fails early, or turns out not to be rank 0."""
    from pytest_flux.launcher.sweeper import Sweeper

    sweeper = Sweeper()
    sweeper.remove(directory)
    sweeper.follow_exec()


def _attach(options: Options) -> NoReturn:
    _exclude_others(options, "attach")
    from pytest_flux.launcher.attach import attach

    attach(options.get("attach") or "", options.arguments)


def _exclude_others(options: Options, name: str, *companions: str) -> None:
    """Raise LaunchError if options other than ``name`` and ``companions`` are given: they would have no effect."""
    allowed = ("", name, *companions)
    others = [option.name for option in OPTIONS if option.name not in allowed and options.has(option.name)]
    if others:
        raise LaunchError(f"--{name} starts no instance, and cannot be combined with --{others[0]}")


def _print_session(spec: LaunchSpec, engine: Engine) -> int:
    """Make all checks of test mode, for ``--noexec``. With ``-v``, print the command lines."""
    rundir = prepare_rundir(spec)
    if spec.rundir is not None and rundir.cleanup and rundir.is_served():
        report(f"Warning: {rundir.path} is not removed, because another instance is running in it")
        rundir = rundir._replace(cleanup=False)
    try:
        spec = with_conf_file(spec, engine, rundir.path)
        for rank in range(spec.size or 0):
            write_error(announcement(spec, broker_argv(spec, engine, rank, rundir.path), rank))
    finally:
        rundir.remove()
    return 0


def _check_working_directory() -> None:
    try:
        os.getcwd()
    except OSError as error:
        raise LaunchError(f"Unable to get current working directory: {error.strerror}") from None


def _show_version() -> int:
    from pytest_flux._version import __version__

    print(f"flux-start {__version__}")
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""The command line and the environment of a broker."""

from __future__ import annotations

import json
import stat
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux.environment import python_path, scratch
from pytest_flux.environment.login_node import unblock
from pytest_flux.launcher.spec import LaunchError, hostnames
from pytest_flux.system.directories import SYSTEM_STATEDIR, find_statedir
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

CONF_FILE = "start-conf.json"
"""The scratch file with the values of ``--conf``, for brokers that do not have this option."""

_RESOURCE_FILE = "pytest-flux.R"


def broker_argv(spec: LaunchSpec, engine: Engine, rank: int | None, rundir: str) -> list[str]:
    """The command line of one broker; ``rank`` is None in normal mode, which has no ``rundir``.

    The arguments have the same order as in Flux (see vX-order and vX-hosts in the conformance tests): a later setting
    of the same attribute wins, and rank 0's initial program must be last. Raises LaunchError if the recovery target
    is not usable, or the engine does not support a setting.
    """
    if spec.clock is not None and engine.kind != "embedded":
        raise LaunchError(
            f"--clock={spec.clock}: virtual time is not supported by {engine.broker}; use --broker=embedded"
        )
    if spec.scheduler is not None or engine.kind != "embedded":
        from pytest_flux.launcher.requirements import unmet_requirement

        if reason := unmet_requirement(spec, engine, os.environ):
            raise LaunchError(reason)
    if engine.kind != "embedded" and any("start-queues" in setting for setting in spec.conf):
        from pytest_flux.launcher.cluster import for_real_broker

        spec = for_real_broker(spec, engine)
    argv = engine.command(spec.wrap)
    argv += (f"-S{setting}" for setting in spec.setattrs)
    if spec.clock is not None:
        argv.append(f"-Sclock.mode={spec.clock}")
    if engine.kind == "embedded" and (spec.role == "guest" or spec.admits_guests):
        from pytest_flux.launcher.role import role_options

        argv += role_options(spec, os.environ)
    if engine.kind == "embedded" and spec.caliper_profile is not None:
        argv.append("-Sbroker.caliper=1")
    argv += spec.broker_opts
    if spec.recovery:
        argv += _recovery_options(spec, engine)
    config_path = _config_path(spec, engine)
    if config_path is not None:
        argv.append(f"-c{config_path}")
    argv += (f"--conf={value}" for value in spec.conf)
    if spec.recovery:
        from pytest_flux.launcher.recovery.recovery_risk import options_against_scripts

        argv += options_against_scripts(spec, engine, os.environ)
    if rank is not None:
        argv.append(f"--setattr=rundir={rundir}")
        if spec.hosts is not None:
            argv.append(f"--setattr=hostname={hostnames(spec.hosts)[rank]}")
    if not rank:
        argv += spec.command
    return argv


def with_conf_file(spec: LaunchSpec, engine: Engine, rundir: str | None) -> LaunchSpec:
    """Write the scratch files of the configuration: ``resources``, and ``--conf`` if the broker lacks that option.

    Also write a ``[bootstrap]`` table if brokers may start late. Raises LaunchError if a file cannot express the same
    settings.
    """
    if spec.hosts is not None or any("fake-resources" in word for word in (*spec.conf, *spec.broker_opts)):
        from pytest_flux.launcher.modelled_hosts import with_modelled_hosts

        spec = with_modelled_hosts(spec)
    if spec.start_mode == "leader" and spec.rundir is None and rundir is not None:
        from pytest_flux.launcher.bootstrap_config import with_generated_table

        spec = with_generated_table(spec, engine, rundir)
    if spec.wants_saved_nodes:
        from pytest_flux.launcher.recovery.saved_nodes import with_saved_nodes

        spec = with_saved_nodes(spec, engine)
    if spec.wants_named_nodes:
        from pytest_flux.launcher.named_hosts import with_named_resources

        spec = with_named_resources(spec, engine)
    if spec.resources is not None and rundir is not None:
        # A configuration cannot list the same host for several ranks, so R must be in a file.
        path = json.dumps(_write_scratch(spec, rundir, _RESOURCE_FILE, spec.resources))
        spec = spec._replace(conf=("resource.noverify=true", f"resource.path={path}", *spec.conf))
    if not spec.conf or engine.kind == "embedded":
        return spec
    from pytest_flux.launcher.requirements import conf_as_tables
    from pytest_flux.protocol.changes import CONF

    if not engine.lacks(CONF, os.environ):
        return spec
    tables = conf_as_tables(spec, engine, has_rundir=rundir is not None)
    assert rundir is not None
    return spec._replace(conf=(), config_path=_write_scratch(spec, rundir, CONF_FILE, json.dumps(tables)))


def _write_scratch(spec: LaunchSpec, rundir: str, name: str, text: str) -> str:
    path = f"{scratch.directory_of(rundir)}/{name}"
    try:
        # A dry run has no scratch directory.
        if not spec.noexec:
            with open(path, "w", encoding="utf-8") as file:
                file.write(text)
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    return path


def broker_environ(
    spec: LaunchSpec, engine: Engine, rank: int | None, rundir: str, base: Mapping[str, str]
) -> dict[str, str]:
    """The environment of one broker, based on ``base``. The caller adds PMI_FD when it opens the descriptor."""
    environ = engine.apply(base)
    unblock(environ)
    if engine.kind == "embedded":
        # embedded/libexec/flux-broker is a script, which must find the Python that has this package.
        environ["PYTEST_FLUX_PYTHON"] = sys.executable
        if spec.pedantic:
            from pytest_flux.embedded import pedantic

            environ[pedantic.VARIABLE] = "1"
    elif "PYTHONPATH" in environ:
        # The brokers of an installed Flux have their own bindings.
        python_path.remove_bindings(environ)
    if spec.recovery and engine.kind != "embedded":
        # flux-core only keeps the nodes offline. That stops neither a job that already has its resources, nor any
        # job on fake nodes.
        disabled = filter(None, (environ.get("FLUX_MODPROBE_DISABLE"), "job-exec", "cron"))
        environ["FLUX_MODPROBE_DISABLE"] = ",".join(disabled)
        # Without job-exec, the cleanup at shutdown would wait forever for the jobs that have resources.
        environ["FLUX_DISABLE_JOB_CLEANUP"] = "1"
    if spec.scheduler is not None:
        from pytest_flux.launcher.scheduler import choose_scheduler

        choose_scheduler(spec.scheduler, engine, environ)
    if engine.kind != "embedded":
        from pytest_flux.launcher.scheduler import protect_saved_jobs

        protect_saved_jobs(spec, engine, environ)
    if engine.kind != "embedded" and any("start-queues" in setting for setting in spec.conf):
        scripts = f"{LIBEXEC}/cluster"
        environ["FLUX_RC_EXTRA"] = ":".join(filter(None, (environ.get("FLUX_RC_EXTRA"), scripts)))
    if engine.kind != "embedded" and not rank and (spec.setattrs or spec.broker_opts):
        from pytest_flux.launcher.recovery.private_files import protect_files

        protect_files(spec, environ)
    if spec.recovery or any(setting.startswith("fake-resources") for setting in spec.conf):
        # These resources are not the Slurm job's, so flux-core must not give them its time limit.
        environ.pop("SLURM_JOB_ID", None)
    if spec.modelled_hosts:
        from pytest_flux.environment import ssh_guard

        ssh_guard.protect(environ, spec.modelled_hosts, is_flux_core=engine.kind != "embedded")
    if spec.caliper_profile is not None:
        # Embedded brokers load the library themselves, which keeps the loader's errors out of the stderr of jobs.
        if engine.kind != "embedded":
            preloaded = environ.get("LD_PRELOAD")
            environ["LD_PRELOAD"] = f"{preloaded} libcaliper.so" if preloaded else "libcaliper.so"
        environ["CALI_CONFIG_PROFILE"] = spec.caliper_profile
        environ.setdefault("CALI_LOG_VERBOSITY", "0")
    if rank is not None:
        environ["PMI_RANK"] = str(rank)
        environ["PMI_SIZE"] = str(spec.size)
        environ["FLUX_START_URI"] = f"local://{rundir}/start"
        # If a test has started us, its mark would make our cleanup leave these processes to that test.
        environ.pop("PYTEST_FLUX_STARTED_BY", None)
        if spec.hosts is not None:
            environ["FLUX_FAKE_HOSTNAME"] = hostnames(spec.hosts)[rank]
        if spec.has_named_nodes:
            from pytest_flux.launcher.named_hosts import export_node_names

            export_node_names(environ, spec, engine, rank, rundir)
        if spec.has_counts:
            from pytest_flux.environment import topology

            environ |= topology.variables_for(os.path.abspath(f"{scratch.directory_of(rundir)}/{topology.FILE}"))
    return environ


def announcement(spec: LaunchSpec, argv: list[str], rank: int | None) -> str:
    """The lines to print to stderr before starting a broker with ``argv``; '' if there are none.

    With ``-v``, they contain the command line. If ``config_path`` overrides another configuration, there is also a
    warning, which is repeated for each rank, as in Flux.
    """
    lines = ""
    if spec.config_path is not None and (spec.sysconfig or _recovers_system(spec)):
        lines = f"flux-start: Warning: overriding recovery/--sysconfig path with {spec.config_path}\n"
    if spec.notes and not rank:
        from pytest_flux.embedded.pedantic import PREFIX

        lines += "".join(f"{PREFIX}cluster: {note}\n" for note in spec.notes)
    if not rank:
        lines += "".join(f"flux-start: cluster: {note}\n" for note in spec.count_notes)
    if spec.verbose >= 1:
        prefix = "" if rank is None else f"{rank}: "
        lines += f"flux-start: {prefix}{' '.join(argv)}\n"
    return lines


def copy_notice(spec: LaunchSpec, engine: Engine) -> str:
    """The line that says that a recovery works on a copy; '' for any other launch."""
    if not spec.recovery:
        return ""
    from pytest_flux.launcher.recovery.recovery_copy import protected_statedir

    statedir = protected_statedir(spec, engine)
    if statedir is None:
        return ""
    return f"flux-start: recovering a copy of {statedir}; changes are discarded without --recovery-in-place\n"


def _config_path(spec: LaunchSpec, engine: Engine) -> str | None:
    if spec.config_path is not None:
        return spec.config_path
    if spec.sysconfig or _recovers_system(spec):
        prefix = engine.prefix(os.environ)
        # If the prefix is /usr, the configuration is in /etc, not in /usr/etc.
        return f"{'' if prefix == '/usr' else prefix}/etc/flux/system/conf.d"
    return None


def _recovers_system(spec: LaunchSpec) -> bool:
    return spec.recovery and spec.recovery_target is None


def _recovery_options(spec: LaunchSpec, engine: Engine) -> list[str]:
    from pytest_flux.launcher.recovery.recovery_copy import check_dump_directory, options_for_copy, protected_statedir

    options = [
        "-Sbroker.recovery-mode=1",
        "-Sbroker.quorum=1",
        "-Sbroker.module-nopanic=1",
        "-Slog-stderr-level=5",
    ]
    target = spec.recovery_target
    if target is None:
        target = SYSTEM_STATEDIR
        if _system_instance_runs(engine):
            raise LaunchError("system instance is already running")
    target = find_statedir(target)
    try:
        status = os.stat(target)
    except OSError as error:
        raise LaunchError(f"{target}: {error.strerror}") from None
    if not stat.S_ISDIR(status.st_mode):
        return [*options, f"-Scontent.restore={target}"]
    is_protected = protected_statedir(spec, engine) is not None
    if not _can_be_copied(target) or (engine.kind != "embedded" and not is_protected):
        _check_statedir(target, status)
    if is_protected:
        check_dump_directory(spec, target)
    if spec.recovery_copy is not None:
        return [*options, *options_for_copy(spec, target)]
    return [*options, f"-Sstatedir={target}"]


def _can_be_copied(path: str) -> bool:
    """Whether the statedir has a readable database. That is enough for a recovery on a copy."""
    database = f"{path}/content.sqlite"
    try:
        # Reject pipes, which would block us.
        if not stat.S_ISREG(os.stat(database).st_mode):
            return False
        with open(database, "rb") as file:
            return file.read(16) == b"SQLite format 3\0"
    except OSError:
        return False


def _check_statedir(path: str, status: os.stat_result) -> None:
    if status.st_uid != os.getuid():
        raise LaunchError(f"{path}: not owned by you")
    if status.st_mode & stat.S_IRWXU != stat.S_IRWXU:
        raise LaunchError(f"{path}: no access")
    store = f"{path}/content.sqlite"
    try:
        os.stat(store)
    except OSError as error:
        raise LaunchError(f"{store}: {error.strerror}") from None
    if not os.access(store, os.R_OK):
        raise LaunchError(f"{store}: no read permission")
    if not os.access(store, os.W_OK):
        raise LaunchError(f"{store}: no write permission")


def _system_instance_runs(engine: Engine) -> bool:
    """Whether a process listens on the socket of the system instance."""
    from pytest_flux.system.sockets import is_served

    prefix = engine.prefix(os.environ)
    directories = dict.fromkeys((f"{prefix}/var/run", f"{prefix}/run", "/run"))
    return any(is_served(f"{directory}/flux/local") for directory in directories)

"""Turn settings into a launch spec: handle personalities, kept directories, and tracing."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import shlex
import stat
from collections.abc import Mapping
from typing import NamedTuple

from pytest_flux import _host
from pytest_flux.environment import command_link, environ_changes, following, machine_tmpdirs, python_path, topology
from pytest_flux.environment.login_node import SYSTEM_URI, log_out
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.environment.stand_ins import shell_list
from pytest_flux.environment.temporary_rundir import make_temporary_directory
from pytest_flux.instance.settings import CORES_OF_PERSONALITY, Settings, SettingsError, check_counts
from pytest_flux.instance.shell_initrc import with_our_initrc
from pytest_flux.launcher.broker_options import parse_attributes
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.plan import choose_engine, plan_state
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.launcher.system_sockets import system_sockets
from pytest_flux.protocol.changes import CONF, HOST_NAMES, MODPROBE
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.system.directories import KEPT_STATE, discard_tree, make_socket_directory
from pytest_flux.system.file_locks import has_locks
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.sockets import gethostname
from pytest_flux.system.unpatched import open, os

# Embedded instances need no rc scripts: their services are built in, and cost nothing until they are used.
_RC = {"job": "rc1-job.py", "kvs": "rc1-kvs.py"}


class Preparation(NamedTuple):
    """A prepared launch: spec, environment, the directory created for it, if any, and our process id."""

    spec: LaunchSpec
    environ: dict[str, str]
    directory: str | None
    pid: int

    def finish(self, log: str, *, keep: bool) -> str | None:
        """After the instance has ended, remove its directory. With ``keep``, add the log to it, and return its path.

        If the log cannot be written, it is missing in the directory. In a forked child, do nothing: the instance
        belongs to the parent.
        """
        if self.directory is None or self.pid != os.getpid():
            return None
        if not keep:
            discard_tree(self.directory)
            return None
        # Ignore errors, such as a full disk: the end of an instance must not fail because of them.
        with (
            contextlib.suppress(OSError),
            open(f"{self.directory}/log", "w", encoding="utf-8", errors="surrogateescape") as file,
        ):
            file.write(log)
        return self.directory if os.path.isdir(self.directory) else None


def with_capable_broker(settings: Settings) -> Settings:
    """Replace ``broker="auto"`` by the embedded broker if the installed Flux cannot provide the settings."""
    if settings.broker == "auto":
        # The start reports these errors.
        with contextlib.suppress(LaunchError, SettingsError):
            environ = environ_changes.outside_blocks()
            engine = find_engine("auto", environ, dry_run=True)
            if engine.kind == "embedded":
                return settings
            # This personality has a configuration of its own, which the spec does not show yet.
            lacks_conf = settings.personality == "system" and settings.conf and engine.lacks(CONF, environ)
            if lacks_conf or choose_engine(settings.spec(), environ, dry_run=True).kind == "embedded":
                return dataclasses.replace(settings, broker="embedded")
    return settings


def prepare(
    settings: Settings,
    environ: Mapping[str, str],
    *,
    keep: bool,
    trace: bool,
    parent: str | None = None,
    commands: str | None = None,
) -> Preparation:
    """Prepare the launch of an instance with these settings. Raises LaunchError.

    Unless the settings name a run directory, it is created in ``parent``, by default in the temporary directory.
    ``commands`` is a directory whose `flux` embedded brokers put on PATH instead of their own.
    """
    check_counts(settings)
    if settings.statedir is not None:
        _make_statedir(os.fspath(settings.statedir))
    spec, directory = settings.spec(), None
    # Without counts, the personality "job" makes up its resources. The others discover none.
    discovers = settings.personality == "full" or (settings.personality == "job" and spec.has_counts)
    spec = plan_state(spec, discovers_nodes=discovers)._replace(
        wants_named_nodes=discovers and spec.hosts is not None
    )
    environ = _heritable(environ)
    if python_path.find_files(environ):
        # If the test has changed HOME, the brokers cannot find these files by themselves.
        python_path.add_bindings(environ)
    if commands is not None:
        environ[command_link.VARIABLE] = commands
    machine_tmpdirs.add_to(environ, _host.current().facts().base_directory)
    if _host.current().facts().admits_guests:
        spec = spec._replace(admits_guests=True)
    if spec.hosts is not None and find_engine(spec.broker, environ, dry_run=True).lacks(HOST_NAMES, environ):
        spec = _with_attributes(spec, {"hostlist": spec.hosts})
    spec = with_our_initrc(spec, environ)
    if trace:
        spec = spec._replace(verbose=2)
    if settings.rundir is not None:
        chooser = "rundir="
    elif parent:
        chooser = "--flux-rundir"
    else:
        chooser = "TMPDIR"
    spec = spec._replace(rundir_setting=chooser)
    if settings.rundir is None and (keep or parent or settings.personality == "system"):
        directory = make_temporary_directory(parent) if parent else make_socket_directory()
        spec = spec._replace(rundir=directory, rundir_create=False, rundir_cleanup=not keep, rundir_is_ours=True)
    elif keep:
        # The user chose the run directory, so create another directory for state and log.
        directory = make_socket_directory()
    try:
        if settings.personality == "system":
            assert directory is not None
            spec = _bootstrap_from_file(settings, spec, directory, environ)
        elif settings.personality != "full":
            spec = _with_services(settings, spec, environ)
        if keep and directory is not None and not settings.recovery:
            spec = _with_statedir(spec, directory)
        if directory is not None:
            spec = _with_private_statedir(spec, directory, environ)
        if settings.sandbox:
            spec = _with_sandbox(settings, spec, environ)
    except BaseException:
        if directory is not None:
            discard_tree(directory)
        raise
    return Preparation(spec, environ, directory, os.getpid())


def _heritable(inherited: Mapping[str, str]) -> dict[str, str]:
    """Copy an environment without the variables that would tie a new instance to another one, or to a test."""
    environ = dict(inherited)
    log_out(environ)
    for name in ("FLUX_URI", SYSTEM_URI, STARTED_BY, shell_list.VARIABLE, command_link.VARIABLE):
        environ.pop(name, None)
    # This variable would put our rundir into that of the other instance, which may stop first.
    environ.pop("FLUX_START_URI", None)
    # This one makes rc scripts record our jobs for the other instance, and a fault that delays them blocks the stop.
    environ.pop("PYTEST_FLUX_ARCHIVER", None)
    # Inside follow(processes=True), this instance would share the clock of the other one.
    following.uninvite(environ)
    topology.withdraw(environ)
    _host.current().facts().hide_slurm_job(environ)
    return environ


def _make_statedir(path: str) -> None:
    """Create the directory with its parents, which a broker does not do."""
    try:
        os.makedirs(path, mode=0o700, exist_ok=True)
    except OSError as error:
        raise LaunchError(f"statedir={path!r}: cannot create a directory: {error.strerror}") from None
    if os.stat(path).st_mode & stat.S_ISVTX:
        raise LaunchError(f"statedir={path!r}: Flux keeps no state in a sticky directory; use a subdirectory")


def _with_sandbox(settings: Settings, spec: LaunchSpec, environ: Mapping[str, str]) -> LaunchSpec:
    from pytest_flux.sandbox import SandboxError
    from pytest_flux.sandbox.link_calls import wrap_functions
    from pytest_flux.sandbox.policy import make_policy, parse_directories

    attributes = parse_attributes(spec.setattrs)
    # ``environ`` no longer names the enclosing instance.
    uris = [_host.current().facts().inherited_uri, *(os.environ.get(name, "") for name in ("FLUX_URI", SYSTEM_URI))]
    enclosing = [uri.removeprefix("local://") for uri in uris if uri.startswith("local:///")]
    commands = [environ.get(command_link.VARIABLE), _host.current().stand_in_directory()]
    try:
        policy = make_policy(
            parse_directories(settings.sandbox),
            environ,
            copied=settings.sandbox_copy,
            own=filter(None, (spec.rundir, attributes.get("statedir"))),
            inputs=filter(None, (spec.recovery_target, attributes.get("content.restore"), *commands)),
            sockets=[*system_sockets(environ), *enclosing],
        )
    except SandboxError as error:
        copies = f", sandbox_copy={settings.sandbox_copy!r}" if settings.sandbox_copy else ""
        raise LaunchError(f"sandbox={settings.sandbox!r}{copies}: {error}") from None
    # path() would be too late: in `os.utime(flux.path(...))`, Python looks up the function first.
    wrap_functions()
    return spec._replace(sandbox=tuple(policy))


def _with_statedir(spec: LaunchSpec, directory: str) -> LaunchSpec:
    if any(setting.startswith("statedir=") for setting in spec.setattrs):
        return spec
    os.makedirs(f"{directory}/{KEPT_STATE}", mode=0o700, exist_ok=True)
    return _with_attributes(spec, {"statedir": f"{directory}/{KEPT_STATE}"})


def _with_private_statedir(spec: LaunchSpec, directory: str, environ: Mapping[str, str]) -> LaunchSpec:
    """Let embedded brokers use a statedir in our new ``directory`` even if its file system has no locks."""
    is_ours = any(setting.startswith(f"statedir={directory}/") for setting in spec.setattrs)
    if not is_ours or has_locks(directory, of_records=True):
        return spec
    is_embedded = find_engine(spec.broker, environ, dry_run=True).kind == "embedded"
    return _with_attributes(spec, {"broker.statedir-private": "1"}) if is_embedded else spec


def _with_attributes(spec: LaunchSpec, attributes: Mapping[str, str]) -> LaunchSpec:
    """Add attributes to the spec, except those that it already has: some attributes cannot be set twice."""
    present = parse_attributes(spec.setattrs)
    added = (f"{name}={value}" for name, value in attributes.items() if name not in present)
    return spec._replace(setattrs=(*added, *spec.setattrs))


def _with_services(settings: Settings, spec: LaunchSpec, environ: dict[str, str]) -> LaunchSpec:
    engine = find_engine(settings.broker, environ, dry_run=True)
    has_fake_cores = settings.personality == "job" and not spec.has_counts
    if engine.kind == "embedded":
        if not settings.recovery:
            spec = _with_attributes(spec, {"broker.personality": settings.personality})
        return _with_fake_cores(settings, spec) if has_fake_cores else spec
    if settings.personality == "minimal":
        return _with_attributes(spec, {"broker.rc1_path": "", "broker.rc3_path": ""})
    if os.path.isfile(spec.recovery_target or ""):
        # Only Flux's own rc1 restores a dump.
        return spec
    environ["PYTEST_FLUX_CORES"] = str(CORES_OF_PERSONALITY["job"]) if has_fake_cores else ""
    scripts = shlex.quote(LIBEXEC)
    if engine.lacks(MODPROBE, environ):
        script, what = f"{scripts}/rc-without-modprobe", settings.personality
        return _with_attributes(
            spec, {"broker.rc1_path": f"{script} load {what}", "broker.rc3_path": f"{script} remove {what}"}
        )
    paths = {
        "broker.rc1_path": f"flux modprobe run {scripts}/{_RC[settings.personality]}",
        "broker.rc3_path": f"flux modprobe run {scripts}/modprobe/rc3.py",
    }
    return _with_attributes(spec, paths)


def _with_fake_cores(settings: Settings, spec: LaunchSpec) -> LaunchSpec:
    hosts = settings.hosts or ",".join([gethostname()] * settings.size)
    return spec._replace(resources=json.dumps(_resources(hosts, settings.size, CORES_OF_PERSONALITY["job"])))


def _bootstrap_from_file(settings: Settings, spec: LaunchSpec, rundir: str, environ: dict[str, str]) -> LaunchSpec:
    """Write the configuration and the certificate of a system instance into its rundir."""
    from pytest_flux.launcher.bootstrap_config import config_directory, fake_hosts, write_config

    engine = find_engine(settings.broker, environ)
    hosts = fake_hosts(settings.size)
    os.mkdir(f"{rundir}/state")
    cores = spec.cores or CORES_OF_PERSONALITY["system"]
    write_config(engine, rundir, hosts, _resources(hosts, settings.size, cores, spec.gpus or 0), environ)
    attributes = {
        "broker.quorum": "1" if settings.start_mode == "leader" else str(settings.size),
        "tbon.topo": "custom",
        "statedir": f"{rundir}/state",
    }
    if settings.recovery:
        # Recovery sets the quorum, and the state directory if it starts from one.
        del attributes["broker.quorum"], attributes["statedir"]
    spec = spec._replace(hosts=hosts, config_path=config_directory(rundir))
    return _with_attributes(spec, attributes)


def _resources(hosts: str, size: int, cores: int, gpus: int = 0) -> dict[str, object]:
    """R (RFC 20) with this many cores and GPUs on each host."""
    children = {name: encode_idset(range(count)) for name, count in (("core", cores), ("gpu", gpus)) if count}
    lite = [{"rank": encode_idset(range(size)), "children": children}]
    execution = {"R_lite": lite, "starttime": 0, "expiration": 0, "nodelist": [hosts]}
    return {"version": 1, "execution": execution}

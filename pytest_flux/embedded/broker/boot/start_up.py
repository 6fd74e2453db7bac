"""Set the attributes and the configuration of a new broker, from command line, bootstrap and enclosing instance."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from typing import Any

from pytest_flux.embedded.broker.boot import recovery
from pytest_flux.embedded.broker.boot.boot import Boot, interface_hint, mapping
from pytest_flux.embedded.broker.boot.rundir import (
    Cleanup,
    check_directory,
    check_socket_unused,
    create_directory,
    remove_command,
)
from pytest_flux.embedded.broker.core import defaults
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.log import BrokerLog
from pytest_flux.embedded.flux_script import write_flux_script
from pytest_flux.environment import fake_node, scratch
from pytest_flux.environment.command_link import link_commands
from pytest_flux.environment.temporary_rundir import record_nested, temporary_parent
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import wants_ascii
from pytest_flux.protocol.options import Options
from pytest_flux.protocol.pmi import REPEATABLE_PID, SINGLE_NAME_PREFIX
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR, LOG_INFO
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.sockets import gethostname

_SOCKET_PATH_MAX = 107

type Cleanups = list[Callable[[], object]]


class StartError(Exception):
    """The broker cannot start. The text gives the reason."""

    def __init__(self, text: str, exit_code: int = 1) -> None:
        super().__init__(text)
        self.exit_code = exit_code


def take_settings(attributes: Attributes, options: Options) -> None:
    """Set attributes from the command line. Raises StartError if that is not allowed."""
    attributes.set("broker.pid", str(os.getpid()))
    attributes.set("version", defaults.VERSION)
    attributes.set("security.owner", str(os.getuid()))
    for setting in options.all("setattr"):
        name, equals, value = setting.partition("=")
        try:
            attributes.set_command_line(name, value if equals else None)
        except FluxError as error:
            raise StartError(f"{name}: {error.strerror}") from None
    verbose = options.integer("verbose", 0)
    attributes.has_fake_nodes = fake_node.HOST in os.environ
    os.environ.pop(fake_node.RANK, None)
    attributes.setdefault("hostname", os.environ.get(fake_node.HOST) or gethostname())
    if verbose:
        attributes.setdefault("log-stderr-mode", "local")
    attributes.setdefault("log-stderr-level", str({0: LOG_ERR, 1: LOG_INFO}.get(verbose, LOG_DEBUG)))


def configure(attributes: Attributes, options: Options) -> dict[str, Any]:
    """Read the configuration that the command line or the environment specifies. StartError if it is invalid."""
    path = options.get("config-path") or os.environ.get("FLUX_CONF_DIR")
    config: dict[str, Any] = {}
    if not path and not options.has("conf"):
        return config
    from pytest_flux.embedded.broker.core.config import ConfigError, load_config, update_config

    if path:
        try:
            config = load_config(path, waits=True)
        except ConfigError as error:
            raise StartError(f"Config file error: {error}") from None
        attributes.set("config.path", path)
    for value in options.all("conf"):
        try:
            update_config(config, value)
        except ConfigError as error:
            raise StartError(f"--conf: {error}") from None
    attributes.has_fake_nodes |= "fake-resources" in config
    return config


def describe(attributes: Attributes, boot: Boot) -> None:
    """Set the attributes whose values the broker has learned in the bootstrap, such as rank and size."""
    attributes.set("rank", str(boot.rank))
    if fake_node.CONDENSED_HOSTS in os.environ:
        from pytest_flux.embedded.broker.boot.condensed import describe_condensed

        try:
            describe_condensed(attributes)
        except ValueError as error:
            raise StartError(str(error)) from None
    attributes.setdefault("size", str(boot.size))
    attributes.setdefault("broker.boot-method", boot.method)
    attributes.set("instance-level", boot.instance_level or "0")
    if boot.under_flux:
        attributes.set("jobid", _encodable(_jobid(boot.name)))
        if (constrained := boot.get("flux.constrained-resources")) is not None:
            attributes.set("constrained-resources", constrained)
    if (hint := interface_hint(boot)) is not None:
        attributes.setdefault("tbon.interface-hint", hint)
    if not attributes.condensed_size:
        attributes.set("broker.mapping", mapping(boot))
    attributes.set("jobid-path", f"/{_instance_name(attributes, boot)}")


def _instance_name(attributes: Attributes, boot: Boot) -> str:
    if boot.method == "single" and "clock.mode" in attributes:
        return f"{SINGLE_NAME_PREFIX}{REPEATABLE_PID}"
    # Other launchers may have the separator of jobid-path in their names.
    return attributes.get("jobid") or boot.name.replace("/", "-")


def _jobid(name: str) -> str:
    """The job id in a job's PMI kvsname, which may also contain a dot and the job's start time (see ``pmi_name``)."""
    return name.partition(".")[0] if name.startswith(("ƒ", "f")) else name


def _encodable(ids: str) -> str:
    """Write ``f`` for the ``ƒ`` of an enclosing instance, unless our locale has that letter."""
    if not wants_ascii(os.environ):
        return ids
    # The environment has the letter's UTF-8 bytes, which Python may have decoded with our locale.
    return os.fsdecode(os.fsencode(ids.replace("ƒ", "f")).replace("ƒ".encode(), b"f"))


def inherit(attributes: Attributes) -> None:
    """If this broker is a job of an enclosing instance, set attributes from its environment variables."""
    is_job = "jobid" in attributes
    uri, namespace, path = (
        os.environ.pop(name, None) for name in ("FLUX_URI", "FLUX_KVS_NAMESPACE", "FLUX_JOB_ID_PATH")
    )
    path = _encodable(path or "")
    os.environ.pop("FLUX_PROXY_REMOTE", None)
    attributes.set("parent-uri", uri if is_job else None)
    if is_job:
        attributes.set("parent-kvs-namespace", namespace)
        if path:
            attributes.correct("jobid-path", path)


def create_directories(attributes: Attributes, rank: int, log: BrokerLog, cleanup: Cleanups) -> None:
    """Create rundir, statedir and the flux command, and add their clean-ups to ``cleanup``.

    Raises StartError or FluxError.
    """
    check_socket_unused(attributes, rank)
    is_named = "rundir" in attributes
    made = create_directory(attributes, "rundir", temporary_parent(os.environ))
    rundir = attributes.get("rundir") or ""
    if made is not None:
        cleanup.append(made.remove)
        if not is_named:
            record_nested(rundir, os.environ)
    _provide_flux(rundir, rank, _system_uri(attributes), cleanup)
    try:
        if (directory := link_commands(rundir)) is not None:
            cleanup.append(Cleanup.of(directory).remove)
    except OSError as error:
        reason = f"rundir {rundir} has a colon, and no link to it can be created ({error})"
        log.write(LOG_ERR, f"flux is not on PATH: {reason}; choose another rundir or TMPDIR")
    if rank == 0:
        cleanup.extend(each.remove for each in recovery.provide_state(attributes, rundir, log) if each is not None)
    elif "statedir" in attributes:
        attributes.delete("statedir")
    uri = attributes.get("local-uri")
    if uri is None:
        attributes.set("local-uri", f"local://{rundir}/local-{rank}")
    else:
        _check_local_uri(uri)


def _check_local_uri(uri: str) -> None:
    path = uri.removeprefix("local://")
    if path == uri:
        raise StartError("local-uri is malformed")
    length = len(os.fsencode(path))
    if length > _SOCKET_PATH_MAX:
        raise StartError(
            f"local-uri length of {length} bytes exceeds max {_SOCKET_PATH_MAX} AF_UNIX socket path length"
        )
    try:
        check_directory(os.path.dirname(path) or ".")
    except FluxError as error:
        raise StartError(f"local-uri directory {error.text}") from None


def _system_uri(attributes: Attributes) -> str | None:
    """The URI that the ``flux`` command of a guest uses without FLUX_URI; None for other instances."""
    if attributes.get("guests.mode") != "enforce":
        return None
    return attributes.get("local-uri") or f"local://{attributes.get('rundir')}/local-0"


def _provide_flux(rundir: str, rank: int, system_uri: str | None, cleanup: Cleanups) -> None:
    """Write the ``flux`` command into the rundir. Rank 0 removes it, because rank 0 is the last to run programs."""
    parent = scratch.bin_parent(rundir)
    directory, command = f"{parent}/bin", f"{parent}/bin/flux"
    # Without a scratch directory, as with -Srundir, `bin` may be the user's, or the work of another rank.
    if os.path.islink(command) and not os.readlink(command).startswith(LIBEXEC):
        if system_uri is not None:
            # Without FLUX_URI, another `flux` would connect to the system instance of the machine.
            raise FluxError(errno.EEXIST, f"rundir cannot write {command}: {os.strerror(errno.EEXIST)}")
        # As in flux-core, a link that is already there serves as the command.
        return
    is_ours = parent == rundir and (not os.path.lexists(directory) or os.path.lexists(command))
    write_flux_script(parent, sys.executable, system_uri)
    if rank == 0:
        cleanup.append(lambda: remove_command(directory, with_directory=is_ours))

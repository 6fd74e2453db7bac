"""Generate a ``[bootstrap]`` table, with which brokers can join at any time. Over PMI, all must start together.

``personality="system"`` always gets the table. So does ``flux-start --test-start-mode=leader`` with a quorum below
the size, as flux-start(1) advises it, unless the table could conflict with another wish of the user. The resources
are configured too: without them, flux-core runs no job until all ranks have joined, and hangs at shutdown if one
never does.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot.table import bootstrap_hosts
from pytest_flux.embedded.broker.core.config import ConfigError
from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.environment.temporary_rundir import MAX_RUNDIR
from pytest_flux.launcher.broker_options import all_attributes, parse_broker_options
from pytest_flux.launcher.named_hosts import ask_flux
from pytest_flux.launcher.spec import LaunchError, LaunchSpec, hostnames
from pytest_flux.protocol.changes import GENERATED_TABLE
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine

# What the user may give together with a generated table. In particular, a named run directory is missing: a script
# that starts the other ranks from outside relies on PMI to hold the command back.
_FIELDS = (
    *("command", "size", "hosts", "start_mode", "exit_mode", "exit_timeout", "test_options", "verbose", "noexec"),
    *("broker", "clock", "pedantic", "scheduler", "role", "setattrs", "broker_opts", "conf", "may_generate_table"),
    *("modelled_hosts", "has_own_tmpdir"),
)
_ATTRIBUTES = ("broker.quorum", "broker.rc", "broker.shutdown-", "broker.cleanup-", "log-", "tbon.topo")
_TABLES = ("policy.", "queues.", "ingest.", "job-manager.", "sched-")

_MAX_SOCKET_PATH = MAX_RUNDIR + len("/local-9999")


def fake_hosts(size: int) -> str:
    """A hostlist with a name for each broker, by which it finds its rank in the table."""
    return f"fake[0-{size - 1}]" if size > 1 else "fake0"


def configured_quorum(spec: LaunchSpec) -> int:
    """The number of brokers that rank 0 waits for. Invalid values are left for the broker to report."""
    value = all_attributes(spec).get("broker.quorum", "")
    if not (value.isascii() and value.isdigit() and len(value) < 10):
        return spec.size or 1
    # Brokers still accept "0", which was once the set of ranks.
    return max(int(value), 1)


def with_generated_table(spec: LaunchSpec, engine: Engine, rundir: str) -> LaunchSpec:
    """Let rank 0 of the start mode ``leader`` run without the ranks that its quorum spares. Raises LaunchError."""
    size = spec.size or 1
    if configured_quorum(spec) >= size or not can_generate_table(spec, engine, rundir):
        return spec
    hosts = spec.hosts or fake_hosts(size)
    if not spec.noexec:
        node = _discover(engine)
        nodes = {rank: node._replace(hostname=host) for rank, host in enumerate(hostnames(hosts))}
        try:
            write_config(engine, rundir, hosts, ResourceSet(nodes).encode(), os.environ)
        except OSError as error:
            raise LaunchError(f"{error.filename or rundir}: {error.strerror}") from None
    return spec._replace(hosts=hosts, config_path=config_directory(rundir))


def can_generate_table(spec: LaunchSpec, engine: Engine, rundir: str) -> bool:
    """Whether a launch gets a table if its quorum is below its size."""
    options = parse_broker_options(spec)
    if options is None or options.arguments or options.has("config-path"):
        return False
    return (
        spec.may_generate_table
        and spec == LaunchSpec()._replace(**{name: getattr(spec, name) for name in _FIELDS})
        and "test-pmi-clique" not in spec.test_options
        and all(name.startswith(_ATTRIBUTES) for name in all_attributes(spec))
        and all(value.startswith(_TABLES) and "=" in value for value in (*spec.conf, *options.all("conf")))
        and not any(map(os.environ.get, ("FLUX_CONF_DIR", "FLUX_PMI_CLIENT_METHODS")))
        and _is_valid(rundir, spec.hosts or fake_hosts(spec.size or 1))
        and not engine.lacks(GENERATED_TABLE, os.environ)
    )


def config_directory(rundir: str) -> str:
    """The directory that :func:`write_config` fills, for ``--config-path``."""
    return f"{rundir}/conf.d"


def write_config(
    engine: Engine, rundir: str, hosts: str, resources: Mapping[str, object], environ: Mapping[str, str]
) -> None:
    """Write the table, a certificate and ``resources`` (RFC 20) into our rundir. Raises LaunchError, OSError."""
    directory = config_directory(rundir)
    os.mkdir(directory)
    table = _table(rundir, hosts)
    _make_certificate(engine, table["curve_cert"], environ)
    paths = (f"{key} = {_quote(value)}" for key, value in table.items() if key != "hosts")
    _write(f"{directory}/bootstrap.toml", "[bootstrap]", *paths, f"hosts = [{{ host = {_quote(hosts)} }}]")
    _write(f"{rundir}/R", json.dumps(resources))
    _write(f"{directory}/resource.toml", "[resource]", f"path = {_quote(f'{rundir}/R')}", "noverify = true")


def _table(rundir: str, hosts: str) -> dict[str, Any]:
    uri = f"ipc://{rundir.replace('%', '%%')}/tbon-%h"
    return {"curve_cert": f"{rundir}/cert", "default_bind": uri, "default_connect": uri, "hosts": [{"host": hosts}]}


def _is_valid(rundir: str, hosts: str) -> bool:
    """Whether a table can express these. PMI also accepts equal or odd host names, and paths that are not UTF-8."""
    names = hostnames(hosts)
    try:
        bootstrap_hosts({"bootstrap": _table(rundir, hosts)}, names[0])
    except ConfigError, UnicodeError:
        return False
    longest = os.fsencode(f"{rundir}/tbon-{max(names, key=len)}")
    return len(set(names)) == len(names) and len(longest) <= _MAX_SOCKET_PATH


def _discover(engine: Engine) -> Node:
    """The cores and GPUs that each broker would find."""
    if engine.kind != "embedded":
        return ask_flux(engine, "--test-start-mode=leader")
    node = Node("", (1 << discovery.core_count()) - 1, (1 << discovery.gpu_count()) - 1)
    # Embedded brokers may be forks of this process, and must not inherit what it has found.
    discovery.forget()
    return node


def _make_certificate(engine: Engine, path: str, environ: Mapping[str, str]) -> None:
    if engine.kind == "embedded":
        # Embedded brokers do not encrypt, but the configuration is valid only with the path of a certificate.
        _write(path)
        return
    from pytest_flux.system.unpatched import subprocess

    command = ["flux", "keygen", "--name=pytest-flux", path]
    done = subprocess.run(command, env=engine.apply(environ), capture_output=True, text=True)
    if done.returncode:
        raise LaunchError(f"flux keygen: {done.stderr.strip()}")


def _quote(text: str) -> str:
    # TOML has the escapes of JSON, except surrogate pairs.
    return json.dumps(text, ensure_ascii=False)


def _write(path: str, *lines: str) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.write("\n".join(lines) + "\n")

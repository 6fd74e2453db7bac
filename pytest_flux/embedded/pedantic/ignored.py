"""Find the settings and jobspec contents that flux-core honours, and embedded brokers do not.

The tables cover flux-environment(7), flux-broker-attributes(7), flux-config(5) and flux-shell-options(7). Remove a
line when embedded brokers start to honour the setting. Unknown tables and shell options are left alone, because they
may belong to a module or a plugin.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from typing import Any

from pytest_flux.embedded import pedantic
from pytest_flux.environment import topology
from pytest_flux.environment.child_environment import is_in_any_installation
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import schedulers
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.json_value import value_at
from pytest_flux.system.unpatched import os

_SYSTEMD = "uses it to run jobs under systemd"
_SHELL_RC = "runs the Lua scripts there in each job shell"
_TOPOLOGY = "takes its topology from it"
_MODPROBE = "loads modules and runs rc tasks from it"
_TUNING = "tunes performance or networking with it"
"""The effect of settings that cannot change a test's result on one host. Even pedantic mode only reports these."""

VARIABLES = {
    "FLUX_FRIPP_STATSD": "sends metrics there",
    "FLUX_IPADDR_HOSTNAME": _TUNING,
    "FLUX_IPADDR_INTERFACE": _TUNING,
    "FLUX_IPADDR_V6": _TUNING,
    "FLUX_MODPROBE_PATH": _MODPROBE,
    "FLUX_MODPROBE_PATH_APPEND": _MODPROBE,
    "FLUX_MODPROBE_PATH_PREPEND": _MODPROBE,
    "FLUX_PMI_CLIENT_SEARCHPATH": "loads PMI plugins from it",
    "FLUX_SCHED_MODULE": "loads that scheduler",
    "FLUX_SHELL_RC_PATH": _SHELL_RC,
    "HWLOC_SYNTHETIC": _TOPOLOGY,
    "HWLOC_XMLFILE": _TOPOLOGY,
}

ATTRIBUTES = {
    "broker.sd-notify": "reports its state to systemd",
    "conf.shell_initrc": "runs that Lua script in each job shell",
    "conf.shell_pluginpath": "loads job shell plugins from it",
    "tbon.child_rcvhwm": _TUNING,
    "tbon.tcp_user_timeout": _TUNING,
    "tbon.zmq_io_threads": _TUNING,
    "tbon.zmqdebug": _TUNING,
}

CONFIG = {
    "access.roles": "grants users those roles",
    "bootstrap.enable_ipv6": _TUNING,
    "exec.sdexec-constrain-resources": _SYSTEMD,
    "exec.sdexec-properties": _SYSTEMD,
    "exec.sdexec-stop-timer-sec": _SYSTEMD,
    "exec.sdexec-stop-timer-signal": _SYSTEMD,
    "exec.service": "launches job shells with that service",
    "exec.service-override": "lets jobs choose the service that launches them",
    "ingest.batch-count": _TUNING,
    "ingest.buffer-size": _TUNING,
    "job-manager.housekeeping.exit-on-first-error": "stops at the first failing housekeeping script",
    "modules": "chooses and configures its modules with it",
    "sdexec": _SYSTEMD,
    "systemd.enable": _SYSTEMD,
    "tbon.child_rcvhwm": _TUNING,
    "tbon.tcp_user_timeout": _TUNING,
    "tbon.zmq_io_threads": _TUNING,
    "tbon.zmqdebug": _TUNING,
}

_REXEC = "applies it to `flux exec --jobid`"
SHELL_OPTIONS = {
    "coprocess": "starts those processes beside the tasks",
    "rexec-shutdown-timeout": _REXEC,
    "rexec.sign-required": _REXEC,
}

_PMI_PLUGINS = ("pmix", "cray-pals")

_HONOURED = {
    "broker.sd-notify": "0",
    "exec.service": "rexec",
    "modules": {"alternatives": {"sched": "sched-simple"}},
    "tbon.tcp_user_timeout": "20s",
}
"""Values that are defaults, or that describe what embedded brokers do anyway."""


def check_start(get_attribute: Callable[[str], str | None], config: Mapping[str, Any]) -> None:
    """Check the settings with which an instance starts. Raises FluxError in pedantic mode."""
    # An rc1 of the user's may run flux-core's `flux modprobe`, which honours these.
    has_rc1 = bool(get_attribute("broker.rc1_path"))
    # flux-core prefers this file to hwloc's own variables, and so do we.
    has_topology = os.path.isfile(os.environ.get(topology.XML_FILE, ""))
    for name, effect in VARIABLES.items():
        if not (has_rc1 and effect == _MODPROBE) and not (has_topology and effect == _TOPOLOGY):
            _check_setting(name, _without_stand_ins(name, os.environ), effect)
    for name in ATTRIBUTES:
        check_attribute(name, get_attribute(name))
    check_config({name: table for name, table in config.items() if not (has_rc1 and name == "modules")}, {})
    if not os.environ.get(schedulers.VARIABLE):
        for name in dict.fromkeys(schedulers.OPTIONS_VARIABLES.values()):
            _check_setting(name, os.environ.get(name), "passes it to an installed Fluxion, so set scheduler=fluxion")


def _without_stand_ins(name: str, environ: Mapping[str, str]) -> str:
    """The value of a variable, without the directories that stand-in programs add."""
    if not environ.get(name):
        return ""
    from pytest_flux.environment.login_shell import kept_directories
    from pytest_flux.environment.stand_ins.shell_list import SHELL_RC

    places = str(environ[name]).split(":")
    kept = kept_directories(environ)
    others = (place for place in places if place not in kept and not is_in_any_installation(place, SHELL_RC))
    return ":".join(place for place in others if not _has_stand_in(place))


def _has_stand_in(directory: str) -> bool:
    from pytest_flux.environment.stand_ins.stand_in import LINK_SUFFIX

    # A tool may pass on FLUX_* without our own variables.
    try:
        return any(name.endswith(LINK_SUFFIX) for name in os.listdir(directory))
    except (OSError, ValueError):
        return False


def check_attribute(name: str, value: str | None) -> None:
    """Check a broker attribute that is being set. Raises FluxError in pedantic mode."""
    if name in ATTRIBUTES:
        _check_setting(name, value, ATTRIBUTES[name])


def check_config(config: Mapping[str, Any], before: Mapping[str, Any]) -> None:
    """Check the keys that differ from the configuration ``before``. Raises FluxError in pedantic mode."""
    if not config:
        return
    for key, effect in CONFIG.items():
        path = key.split(".")
        if (value := value_at(config, *path)) != value_at(before, *path):
            _check_setting(key, value, effect)


def _check_setting(name: str, value: object, effect: str) -> None:
    if not value or value == _HONOURED.get(name):
        return
    setting = f"{name}={value}" if type(value) in (str, int) else name
    if effect != _TUNING:
        pedantic.check("ignored settings", setting=setting, effect=effect)
    else:
        report_setting(setting, effect)


def report_setting(setting: str, effect: str) -> None:
    """Report an ignored setting that cannot make a wrong test pass. Even pedantic mode continues."""
    if pedantic.report is not None:
        from pytest_flux.embedded.pedantic.leniencies import LENIENCIES

        pedantic.report(LENIENCIES["ignored settings"][1].format(setting=setting, effect=effect))


def check_job(system: Mapping[str, Any], environment: object) -> None:
    """Check the ``system`` attributes and the ``environment`` of a job that is being submitted.

    Raises FluxError in pedantic mode.
    """
    if options := value_at(system, "shell", "options"):
        _check_shell_options(options)
    name = "FLUX_SHELL_RC_PATH"
    if isinstance(environment, dict) and name in environment:
        _check_setting(name, _without_stand_ins(name, environment), _SHELL_RC)


def check_overwrite(key: str, exists: Callable[[str], bool]) -> None:
    """Check a KVS key below ``job.`` that a client is writing. Raises FluxError.

    New keys are fine: flux-core's job modules write them after `flux jobtap load` has replaced ours.
    """
    # The keys of a job are job.XXXX.XXXX.XXXX.XXXX.NAME (RFC 16).
    name = key.split(".", 5)[5:]
    if name == ["J"] and exists(key):
        text = (
            f"embedded brokers cannot replace {key}, a job's signed jobspec; use `flux update`, or submit a new job"
        )
        # `flux kvs` prints only the errno.
        explain(text)
        raise FluxError(errno.ENOTSUP, text)
    if name == ["eventlog"] and exists(key):
        pedantic.mention("event logs come in few pieces", key=key)


def _check_shell_options(options: object) -> None:
    for name, effect in SHELL_OPTIONS.items():
        if not value_at(options, *name.split(".")):
            continue
        if effect == _REXEC:
            # These options only tune that command, so they cannot make a wrong test pass.
            report_setting(f"the shell option {name}", effect)
        else:
            pedantic.check("ignored settings", setting=f"the shell option {name}", effect=effect)
    for name in str(value_at(options, "pmi")).split(","):
        if name in _PMI_PLUGINS:
            # Not an error in pedantic mode: flux-core ignores the name too, unless the site has installed the plugin.
            report_setting(f"the shell option pmi={name}", "uses that plugin where it is installed")

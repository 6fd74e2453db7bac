"""The options and ini settings. Every pytest run declares them; ``options.py`` reads their values."""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from pytest_flux.plugin.session import essentials

SCOPES = ("function", "class", "module", "package", "session")
# Importing these two from their layers would slow down the start. tests/instance/test_declarations.py compares them.
PERSONALITIES = ("full", "job", "minimal", "kvs", "system")
SCHEDULERS = ("simple", "fluxion")
KEPT = ("no", "failed", "all")
UNSET: tuple[Any, ...] = (None, "", [])

MARKER = (
    "flux(size=, broker=, personality=, scheduler=, pedantic=, role=, cluster=, recovery=, start_mode=,"
    " exit_timeout=, exit_mode=, pmi_clique=, broker_opts=, wrap=, timeout=, rundir=, statedir=, attrs=, conf=,"
    " hosts=, clock=, sandbox=, fresh=, stall_timeout=):"
    " configure flux_instance; a list parametrizes the test"
)
FAULTS_MARKER = (
    "flux_faults(drain(rank=1, at='3m'), ..., kinds=[]): faults to inject while the test runs, and the kinds of"
    " faults that --flux-bad-days may inject"
)


class Setting(NamedTuple):
    """An option ``--flux-NAME`` together with its ini setting ``flux_NAME``."""

    name: str
    metavar: str
    default: object
    text: str
    choices: tuple[str, ...] = ()


SHAPE = (
    Setting("size", "N", 1, "default number of brokers per instance"),
    Setting("broker", "auto|system|embedded|PATH", "auto", "broker to run; auto prefers an installed Flux"),
    Setting("personality", "NAME", "full", "services: full, job, minimal, kvs or system", PERSONALITIES),
    Setting("scheduler", "simple|fluxion", "", "the scheduler; embedded brokers imitate Fluxion", ("", *SCHEDULERS)),
    Setting("pedantic", "", False, "make embedded brokers reject what flux-core rejects, and expose races"),
    Setting("role", "owner|guest", "owner", "run the tested code as the owner, or as a guest", ("owner", "guest")),
    Setting("cluster", "PATH", "", "model a site, given its Flux configuration (a TOML file or a directory)"),
    Setting("sandbox", "DIR,...|true|false", "", "give jobs a read-only machine with these empty directories"),
    Setting("recovery", "PATH", "", "start instances from a dump archive or state directory"),
    Setting("start_mode", "all|leader", "all", "brokers to start", ("all", "leader")),
    Setting("exit_timeout", "SECONDS", 20.0, "how long brokers keep running after the first one exits"),
    Setting("exit_mode", "any|leader", "", "which broker's exit starts that timer", ("", "any", "leader")),
    Setting("pmi_clique", "single|per-broker|none|TASKMAP", "single", "which brokers appear to share a node"),
    Setting("broker_opts", "OPTS,...", "", "options for flux-broker"),
    Setting("wrap", "ARGS,...", "", "wrap brokers in a command"),
    Setting("timeout", "SECONDS", 60.0, "timeout for startup, shutdown and other waits"),
)
"""Settings of instances. Markers and calls override them."""

RUN = (
    Setting("scope", "SCOPE", "function", "scope of the flux_instance fixture", SCOPES),
    Setting(
        "environ",
        "session|test",
        "no",
        "set os.environ for one instance during the whole session, or for the instance of each test",
        ("no", "session", "test"),
    ),
    Setting("shared", "", False, "share flux_instance between all pytest-xdist workers"),
    Setting("strict", "", False, "report state leaked into a reused instance as an error"),
    Setting("stall_timeout", "SECONDS", 0.0, "fail a test if no job is submitted or changes state for this long"),
    Setting(
        "keep", "failed|all", "no", "keep the rundir, state and log of instances, and print their location", KEPT
    ),
    Setting("rundir", "DIR", "", "give each instance a run directory of its own inside DIR"),
    Setting("dump", "failed|all", "no", "dump the KVS of instances, and print how to open the dump", KEPT),
    Setting("dump_dir", "DIR", "", "directory for dumps (default: pytest's cache directory)"),
    Setting("report", "FILE", "", "write an HTML report of the tests, instances, jobs and logs"),
    Setting("prestart", "N", 0, "start up to N instances in advance"),
    Setting(
        "require", "system", "", "fail if this engine is missing, or if no Flux test has reached it", ("", "system")
    ),
    Setting("pmi_trace", "", False, "include a PMI trace in failure reports"),
    Setting("keep_alive", "", False, "keep instances running for reuse by the next run"),
    Setting("keep_programs", "", False, "do not end the programs that tests leave running outside their instances"),
    Setting("bindings", "", False, "enable `import flux` without libflux (pip install 'pytest-flux[bindings]')"),
    Setting("max_instances", "N", 8, "maximum number of shared or kept-alive instances"),
    Setting("workers", "", False, "run the workers of pytest-xdist (-n) as tasks of a Flux job"),
    Setting("workers_args", "ARGS", "", "options of flux submit for --flux-workers, such as '-c 2 -q debug'"),
    Setting("uri", "URI", "", "use the existing instance at URI"),
    Setting("attach", "", False, "use the instance that pytest is running in (FLUX_URI)"),
    Setting("bad_days", "N", 0, "run each test on N days with random faults, and report the smallest failing day"),
    Setting("faults", "KIND,...", "drain,stop_queue", "kinds of faults that --flux-bad-days injects"),
)
"""Settings of the whole run."""

PAIRS = {
    "attr": ("NAME=VALUE", "a broker attribute"),
    "conf": ("TABLE.NAME=VALUE", "a broker configuration value"),
}
"""Settings of instances that can be given several times, each time with a name and a value."""

REPEATABLE = {
    **PAIRS,
    "findings": ("ACTION[:CODE]", "error, ignore or default for the findings with a code, or for all notices"),
}

COMMANDS = {
    "show_config": "show each setting and its source, and exit",
}
SWEEP = "clean up after earlier runs and exit; all also removes directories saved by --flux-keep"
VERIFY = "check the job requests of each test with the installed Flux; with URI, for the site at that URI"

MOST_USED = "size broker cluster role bindings stall_timeout timeout pedantic verify report keep scope show_config"
"""``pytest --help`` lists these first."""


def add_options(parser: pytest.Parser) -> None:
    """Declare ``--flux-NAME`` and the ini setting ``flux_NAME``."""
    options: dict[str, dict[str, Any]] = {}
    ini_settings: dict[str, dict[str, Any]] = {}
    # Since pytest 9, numbers and booleans in TOML files must be declared.
    types: dict[type, Any] = {bool: "bool"}
    if pytest.version_tuple >= (8, 4):
        types |= {int: "int", float: "float"}
    for setting in (*SHAPE, *RUN):
        text = f"{setting.text} (default: {setting.default})" if setting.default else setting.text
        argument = {"action": "store_true"} if setting.default is False else {"metavar": setting.metavar}
        options[setting.name] = {"help": text, **argument}
        ini_settings[setting.name] = {"help": text, "type": types.get(type(setting.default)), "default": None}
    for name, (metavar, text) in REPEATABLE.items():
        options[name] = {"help": f"{text}; repeatable", "action": "append", "metavar": metavar}
        ini_settings[name] = {"help": f"{text}, one per line", "type": "linelist"}
    for name, text in COMMANDS.items():
        options[name] = {"help": text, "action": "store_true", "default": False}
    options["sweep"] = {"help": SWEEP, "nargs": "?", "const": "leftovers", "metavar": "all"}
    options["verify"] = {"help": VERIFY, "nargs": "?", "const": "system", "metavar": "URI"}

    group = parser.getgroup("flux", "Flux instances")
    for name in dict.fromkeys([*MOST_USED.split(), *options]):
        # If a test module loads us, pytest 7 only sets the defaults that are explicit.
        options[name].setdefault("default", None)
        group.addoption(f"--flux-{name.replace('_', '-')}", dest=f"flux_{name}", **options[name])
        if name in ini_settings:
            parser.addini(f"flux_{name}", **ini_settings[name])


def is_given(config: pytest.Config, *names: str) -> bool:
    """Whether the command line or an ini file has one of these settings, valid or not."""
    try:
        return any(
            config.getoption(f"flux_{name}", None) is not None or config.getini(f"flux_{name}") not in UNSET
            for name in names
        )
    except (TypeError, ValueError, pytest.UsageError):
        return True


def is_any_given(config: pytest.Config) -> bool:
    """Whether the run has any of our settings, valid or not."""
    names = [setting.name for setting in (*SHAPE, *RUN)]
    return config.getoption("flux_verify") is not None or is_given(config, *names, *REPEATABLE)


def __getattr__(name: str) -> object:
    # Earlier programs import the markers, the hook specifications and the state from here.
    return getattr(essentials, name)

"""The command line options and ini settings, all with the prefix ``flux``, and their values for a run."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

FAULTS_MARKER = (
    "flux_faults(drain(rank=1, at='3m'), ..., kinds=[]): faults to inject while the test runs, and the kinds of"
    " faults that --flux-bad-days may inject"
)
SCOPES = ("function", "class", "module", "package", "session")
# Importing these two from their layers would slow down every run. tests/instance/test_declarations.py compares them.
PERSONALITIES = ("full", "job", "minimal", "kvs", "system")
SCHEDULERS = ("simple", "fluxion")
KEPT = ("no", "failed", "all")
_TRUE = ("1", "true", "yes", "on")
_UNSET: tuple[Any, ...] = (None, "", [])
_FALSE = ("0", "false", "no", "off")


class _Setting:
    # Not a NamedTuple or a dataclass, whose creation would add a tenth to the cost of the unused plugin.
    def __init__(self, name: str, metavar: str, default: object, text: str, choices: tuple[str, ...] = ()) -> None:
        self.name = name
        self.metavar = metavar
        self.default = default
        self.text = text
        self.choices = choices

    def convert(self, value: Any) -> Any:  # noqa: ANN401 - what pytest has
        """Convert the value of an option or ini setting to the type of its default. Raises UsageError."""
        kind: Callable[[Any], Any] = type(self.default)
        if self.metavar == "SECONDS":
            kind = _seconds
        try:
            converted = _truth(value) if kind is bool else kind(value)
        except (TypeError, ValueError):
            what = _EXPECTED.get(kind, "expected a number")
        else:
            if self.choices and converted not in self.choices:
                what = f"valid values: {', '.join(filter(None, self.choices))}"
            elif kind is int and converted < 0:
                what = "expected a number >= 0"
            else:
                return converted
        option = self.name.replace("_", "-")
        raise pytest.UsageError(f"--flux-{option}, flux_{self.name}: {value!r}: {what}")


def _truth(value: bool | str) -> bool:
    """Convert a word in an ini file to bool. Raises ValueError."""
    if isinstance(value, bool):
        return value
    word = str(value).lower()
    if word not in _TRUE + _FALSE:
        raise ValueError(value)
    return word in _TRUE


def _seconds(value: float | str) -> float:
    from pytest_flux.client.timeouts import to_seconds

    return float(to_seconds(value))


_EXPECTED: dict[object, str] = {
    bool: "expected true or false",
    _seconds: "expected seconds, or a duration such as 90s",
}

SHAPE = (
    _Setting("size", "N", 1, "default number of brokers per instance"),
    _Setting("broker", "auto|system|embedded|PATH", "auto", "broker to run; auto prefers an installed Flux"),
    _Setting("personality", "NAME", "full", "services: full, job, minimal, kvs or system", PERSONALITIES),
    _Setting("scheduler", "simple|fluxion", "", "the scheduler; embedded brokers imitate Fluxion", ("", *SCHEDULERS)),
    _Setting("pedantic", "", False, "make embedded brokers reject what flux-core rejects, and expose races"),
    _Setting("role", "owner|guest", "owner", "run the tested code as the owner, or as a guest", ("owner", "guest")),
    _Setting("cluster", "PATH", "", "model a site, given its Flux configuration (a TOML file or a directory)"),
    _Setting("recovery", "PATH", "", "start instances from a dump archive or state directory"),
    _Setting("start_mode", "all|leader", "all", "brokers to start", ("all", "leader")),
    _Setting("exit_timeout", "SECONDS", 20.0, "how long brokers keep running after the first one exits"),
    _Setting("wrap", "ARGS,...", "", "wrap brokers in a command"),
    _Setting("timeout", "SECONDS", 60.0, "timeout for startup, shutdown and other waits"),
)
"""Settings of instances. Markers and calls override them."""

_OTHER_KEYWORDS = ("rundir", "attrs", "conf", "hosts", "clock", "fresh")
"""Keywords of the marker that have no row in SHAPE."""

_KEYWORDS = ", ".join(f"{name}=" for name in (*(setting.name for setting in SHAPE), *_OTHER_KEYWORDS))
MARKER = f"flux({_KEYWORDS}): configure flux_instance; a list parametrizes the test"

RUN = (
    _Setting("scope", "SCOPE", "function", "scope of the flux_instance fixture", SCOPES),
    _Setting("shared", "", False, "share flux_instance between all pytest-xdist workers"),
    _Setting("strict", "", False, "report state leaked into a reused instance as an error"),
    _Setting(
        "keep", "failed|all", "no", "keep the rundir, state and log of instances, and print their location", KEPT
    ),
    _Setting("dump", "failed|all", "no", "dump the KVS of instances, and print how to open the dump", KEPT),
    _Setting("dump_dir", "DIR", "", "directory for dumps (default: pytest's cache directory)"),
    _Setting("report", "FILE", "", "write an HTML report of the tests, instances, jobs and logs"),
    _Setting("prestart", "N", 0, "start up to N instances in advance"),
    _Setting("require", "system", "", "fail instead of skipping tests if this engine is unavailable", ("", "system")),
    _Setting("pmi_trace", "", False, "include a PMI trace in failure reports"),
    _Setting("keep_alive", "", False, "keep instances running for reuse by the next run"),
    _Setting("bindings", "", False, "enable `import flux` without libflux (pip install 'pytest-flux[bindings]')"),
    _Setting("max_instances", "N", 8, "maximum number of shared or kept-alive instances"),
    _Setting("workers", "", False, "run the workers of pytest-xdist (-n) as tasks of a Flux job"),
    _Setting("workers_args", "ARGS", "", "options of flux submit for --flux-workers, such as '-c 2 -q debug'"),
    _Setting("uri", "URI", "", "use the existing instance at URI"),
    _Setting("attach", "", False, "use the instance that pytest is running in (FLUX_URI)"),
    _Setting("bad_days", "N", 0, "run each test on N days with random faults, and report the smallest failing day"),
    _Setting("faults", "KIND,...", "drain,stop_queue", "kinds of faults that --flux-bad-days injects"),
)
"""Settings of the whole run."""

PAIRS = {
    "attr": ("NAME=VALUE", "a broker attribute"),
    "conf": ("TABLE.NAME=VALUE", "a broker configuration value"),
}
"""Settings of instances that can be given several times, each time with a name and a value."""

COMMANDS = {
    "show_config": "show each setting and its source, and exit",
}
SWEEP = "clean up after earlier runs and exit; all also removes directories saved by --flux-keep"


def add_options(parser: pytest.Parser) -> None:
    """Declare ``--flux-NAME`` and the ini setting ``flux_NAME``."""
    group = parser.getgroup("flux", "Flux instances")
    # addoption() first compares the option with all others of the group, which doubles the time of this function.
    add_option = getattr(group, "_addoption", group.addoption)
    # If a test module loads the plugin, pytest 7 only sets the options that have an explicit default.
    for setting in (*SHAPE, *RUN):
        text = f"{setting.text} (default: {setting.default})" if setting.default else setting.text
        option, dest = f"--flux-{setting.name.replace('_', '-')}", f"flux_{setting.name}"
        if setting.default is False:
            add_option(option, dest=dest, action="store_true", default=None, help=text)
        else:
            add_option(option, dest=dest, default=None, metavar=setting.metavar, help=text)
        parser.addini(dest, text, type=_ini_type(setting), default=None)
    for name, (metavar, text) in PAIRS.items():
        option, dest = f"--flux-{name}", f"flux_{name}"
        add_option(option, dest=dest, action="append", default=None, metavar=metavar, help=f"{text}; repeatable")
        parser.addini(dest, f"{text}, one per line", type="linelist")
    for name, text in COMMANDS.items():
        add_option(f"--flux-{name.replace('_', '-')}", dest=f"flux_{name}", action="store_true", help=text)
    add_option("--flux-sweep", dest="flux_sweep", nargs="?", const="leftovers", metavar="all", help=SWEEP)


def _ini_type(setting: _Setting) -> Any:  # noqa: ANN401 - a literal of pytest's
    """The type of an ini setting. Since pytest 9, numbers and booleans in TOML files must be declared."""
    kind = type(setting.default)
    if kind is bool:
        return "bool"
    has_numbers = pytest.version_tuple >= (8, 4)
    return {int: "int", float: "float"}.get(kind) if has_numbers else None


def origin(config: pytest.Config, setting: _Setting) -> tuple[Any, str]:
    """The value of a setting, and its source: the command line, else an ini setting, else the default."""
    value = config.getoption(f"flux_{setting.name}")
    if value is not None:
        return setting.convert(value), "command line"
    value = _ini(config, setting)
    return (setting.default, "default") if value in _UNSET else (setting.convert(value), "ini")


def _ini(config: pytest.Config, setting: _Setting) -> Any:  # noqa: ANN401 - str, or what TOML has
    name = f"flux_{setting.name}"
    try:
        return config.getini(name)
    except (TypeError, ValueError, pytest.UsageError):
        # Find the original text, for an error that names the option. pytest 9 wraps it in an object. Before pytest 8,
        # `inicfg` lacks the values of --override-ini.
        overrides = dict(text.partition("=")[::2] for text in config.getoption("override_ini") or ())
        # getini() has failed, so read the raw settings. Prefer `_inicfg`, because pytest 9 deprecates `inicfg`.
        values = config._inicfg if hasattr(config, "_inicfg") else config.inicfg
        raw: Any = overrides.get(name, values.get(name, ""))
        return getattr(raw, "value", raw)


def value_of(config: pytest.Config, name: str) -> Any:  # noqa: ANN401 - by the setting's type
    """The value of the setting ``name``, which must be one of those in the table RUN."""
    return next(origin(config, setting)[0] for setting in RUN if setting.name == name)


def is_any_given(config: pytest.Config) -> bool:
    """Whether the command line or an ini file has any of our settings, valid or not."""
    names = [f"flux_{name}" for name in (*(setting.name for setting in (*SHAPE, *RUN)), *PAIRS)]
    try:
        return any(getattr(config.option, name) is not None or config.getini(name) not in _UNSET for name in names)
    except (TypeError, ValueError, pytest.UsageError):
        return True


def wants_bindings(config: pytest.Config) -> bool:
    """Whether ``--flux-bindings`` or its ini setting is given. This works before pytest has parsed all options."""
    setting = next(setting for setting in RUN if setting.name == "bindings")
    given = config.known_args_namespace.flux_bindings
    return bool(setting.convert(given or config.getini("flux_bindings") or False))


def __getattr__(name: str) -> object:
    # These names were defined here in earlier releases.
    if name not in ("conf_of", "pairs", "shape_of", "show"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("pytest_flux.plugin.given_settings"), name)

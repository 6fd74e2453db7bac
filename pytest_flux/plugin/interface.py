"""What every run declares: the options, the markers, the hooks for conftests, and the state of a session.

They share this module because each import adds to the cost of the unused plugin. ``options.py`` reads
the values of the options, and ``current.py`` reads the state.
"""

from __future__ import annotations

import posix
from weakref import WeakKeyDictionary

import pytest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings

FAULTS_MARKER = (
    "flux_faults(drain(rank=1, at='3m'), ..., kinds=[]): faults to inject while the test runs, and the kinds of"
    " faults that --flux-bad-days may inject"
)
SCOPES = ("function", "class", "module", "package", "session")
# Importing these two from their layers would slow down every run. tests/instance/test_declarations.py compares them.
PERSONALITIES = ("full", "job", "minimal", "kvs", "system")
SCHEDULERS = ("simple", "fluxion")
KEPT = ("no", "failed", "all")
UNSET: tuple[Any, ...] = (None, "", [])


class Setting:
    """An option ``--flux-NAME`` together with its ini setting ``flux_NAME``."""

    # Not a NamedTuple or a dataclass, whose creation would add a tenth to the cost of the unused plugin.
    def __init__(self, name: str, metavar: str, default: object, text: str, choices: tuple[str, ...] = ()) -> None:
        self.name = name
        self.metavar = metavar
        self.default = default
        self.text = text
        self.choices = choices


SHAPE = (
    Setting("size", "N", 1, "default number of brokers per instance"),
    Setting("broker", "auto|system|embedded|PATH", "auto", "broker to run; auto prefers an installed Flux"),
    Setting("personality", "NAME", "full", "services: full, job, minimal, kvs or system", PERSONALITIES),
    Setting("scheduler", "simple|fluxion", "", "the scheduler; embedded brokers imitate Fluxion", ("", *SCHEDULERS)),
    Setting("pedantic", "", False, "make embedded brokers reject what flux-core rejects, and expose races"),
    Setting("role", "owner|guest", "owner", "run the tested code as the owner, or as a guest", ("owner", "guest")),
    Setting("cluster", "PATH", "", "model a site, given its Flux configuration (a TOML file or a directory)"),
    Setting("recovery", "PATH", "", "start instances from a dump archive or state directory"),
    Setting("start_mode", "all|leader", "all", "brokers to start", ("all", "leader")),
    Setting("exit_timeout", "SECONDS", 20.0, "how long brokers keep running after the first one exits"),
    Setting("wrap", "ARGS,...", "", "wrap brokers in a command"),
    Setting("timeout", "SECONDS", 60.0, "timeout for startup, shutdown and other waits"),
)
"""Settings of instances. Markers and calls override them."""

_OTHER_KEYWORDS = ("rundir", "attrs", "conf", "hosts", "clock", "fresh")
"""Keywords of the marker that have no row in SHAPE."""

_KEYWORDS = ", ".join(f"{name}=" for name in (*(setting.name for setting in SHAPE), *_OTHER_KEYWORDS))
MARKER = f"flux({_KEYWORDS}): configure flux_instance; a list parametrizes the test"

RUN = (
    Setting("scope", "SCOPE", "function", "scope of the flux_instance fixture", SCOPES),
    Setting("shared", "", False, "share flux_instance between all pytest-xdist workers"),
    Setting("strict", "", False, "report state leaked into a reused instance as an error"),
    Setting(
        "keep", "failed|all", "no", "keep the rundir, state and log of instances, and print their location", KEPT
    ),
    Setting("dump", "failed|all", "no", "dump the KVS of instances, and print how to open the dump", KEPT),
    Setting("dump_dir", "DIR", "", "directory for dumps (default: pytest's cache directory)"),
    Setting("report", "FILE", "", "write an HTML report of the tests, instances, jobs and logs"),
    Setting("prestart", "N", 0, "start up to N instances in advance"),
    Setting("require", "system", "", "fail instead of skipping tests if this engine is unavailable", ("", "system")),
    Setting("pmi_trace", "", False, "include a PMI trace in failure reports"),
    Setting("keep_alive", "", False, "keep instances running for reuse by the next run"),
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

COMMANDS = {
    "show_config": "show each setting and its source, and exit",
}
SWEEP = "clean up after earlier runs and exit; all also removes directories saved by --flux-keep"

_NAMES = [f"flux_{setting.name}" for setting in (*SHAPE, *RUN)]


def add_options(parser: pytest.Parser) -> None:
    """Declare ``--flux-NAME`` and the ini setting ``flux_NAME``."""
    group = parser.getgroup("flux", "Flux instances")
    # addoption() first compares the option with all others of the group, which doubles the time of this function.
    add_option = getattr(group, "_addoption", group.addoption)
    # Since pytest 9, numbers and booleans in TOML files must be declared.
    types: dict[type, Any] = {bool: "bool"}
    if pytest.version_tuple >= (8, 4):
        types |= {int: "int", float: "float"}
    for dest, setting in zip(_NAMES, (*SHAPE, *RUN), strict=True):
        text = f"{setting.text} (default: {setting.default})" if setting.default else setting.text
        option = f"--{dest.replace('_', '-')}"
        if setting.default is False:
            add_option(option, dest=dest, action="store_true", default=None, help=text)
        else:
            add_option(option, dest=dest, metavar=setting.metavar, default=None, help=text)
        parser.addini(dest, text, type=types.get(type(setting.default)), default=None)
    for name, (metavar, text) in PAIRS.items():
        option, dest = f"--flux-{name}", f"flux_{name}"
        add_option(option, dest=dest, action="append", metavar=metavar, default=None, help=f"{text}; repeatable")
        parser.addini(dest, f"{text}, one per line", type="linelist")
    for name, text in COMMANDS.items():
        add_option(f"--flux-{name.replace('_', '-')}", dest=f"flux_{name}", action="store_true", help=text)
    add_option("--flux-sweep", dest="flux_sweep", nargs="?", const="leftovers", metavar="all", help=SWEEP)


def is_given(config: pytest.Config, *names: str) -> bool:
    """Whether the command line or an ini file has one of these settings, valid or not."""
    try:
        for name in names:
            if getattr(config.option, name, None) is not None or config.getini(name) not in UNSET:
                return True
    except (TypeError, ValueError, pytest.UsageError):
        return True
    return False


def is_any_given(config: pytest.Config) -> bool:
    """Whether the command line or an ini file has any of our settings, valid or not."""
    # getini() is slow, so first look at the raw settings. pytest 9 has renamed them.
    raw = vars(config).get("_inicfg", vars(config).get("inicfg"))
    if raw is None or config.option.override_ini or not raw.keys().isdisjoint(_NAMES):
        return is_given(config, *_NAMES, "flux_attr", "flux_conf")
    values = vars(config.option)
    return any(values[name] is not None for name in _NAMES) or is_given(config, "flux_attr", "flux_conf")


@pytest.hookspec(firstresult=True)
def pytest_flux_settings(config: pytest.Config, settings: Settings, nodeid: str) -> Settings | None:
    """Called before an instance starts. Return modified settings (``dataclasses.replace``), or None.

    ``nodeid`` identifies the test, or the class, module or package for a fixture with a wider scope.
    """


@pytest.hookspec(firstresult=True)
def pytest_flux_engine(config: pytest.Config, broker: str) -> str | None:
    """Return the path of the broker for a custom ``broker=`` name, or None.

    Not called for ``auto``, ``system``, ``embedded`` or paths.
    """


@pytest.hookspec
def pytest_flux_instance_started(config: pytest.Config, instance: FluxInstance, nodeid: str) -> None:
    """Called after an instance has started, before any test uses it."""


@pytest.hookspec
def pytest_flux_instance_failed(config: pytest.Config, settings: Settings, error: Exception, nodeid: str) -> None:
    """Called when an instance fails to start. The error includes the logs."""


@pytest.hookspec
def pytest_flux_instance_stopped(
    config: pytest.Config, instance: FluxInstance, error: Exception | None, nodeid: str
) -> None:
    """Called after an instance has stopped. ``error`` is None unless it exited with an error."""


class State:
    """What our hooks record in every session, because a test may need Flux at any moment."""

    is_active = is_called = is_teardown = False
    item: pytest.Item | None = None
    next_item: pytest.Item | None = None

    def __init__(self) -> None:
        # Tests patch os, not posix. Using unpatched.os would make every run build the copies.
        self.process = posix.getpid()
        # The fixtures that are being set up, the innermost last.
        self.requests: list[pytest.FixtureRequest] = []
        self.definitions: WeakKeyDictionary[pytest.FixtureRequest, pytest.FixtureDef[object]] = WeakKeyDictionary()
        self.notices: dict[tuple[str, str], None] = {}

    def receive_notice(self, section: str, text: str) -> None:
        """Keep a notice (``system/notices.py``) for the report of the current test."""
        self.notices[section, text] = None


_STATE: pytest.StashKey[State] = pytest.StashKey()


def state_of(config: pytest.Config) -> State:
    """The state of a session. It is created on first use."""
    return config.stash.get(_STATE, None) or config.stash.setdefault(_STATE, State())

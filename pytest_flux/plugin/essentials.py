"""What every run needs: the names of the options, the markers, the hooks for conftests, and the session's state.

They share this module because each import adds to the cost of the unused plugin. ``interface.py`` declares the
options in full, ``options.py`` reads their values, and ``current.py`` reads the state.
"""

from __future__ import annotations

import os  # noqa: TID251 - only used before tests run
import posix
from weakref import WeakKeyDictionary

import pytest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings

# tests/plugin/test_reserved_options.py compares these names with the tables of interface.py.
SETTINGS = """
    flux_size flux_broker flux_personality flux_scheduler flux_pedantic flux_role flux_cluster flux_recovery
    flux_start_mode flux_exit_timeout flux_wrap flux_timeout flux_scope flux_shared flux_strict flux_keep flux_dump
    flux_dump_dir flux_report flux_prestart flux_require flux_pmi_trace flux_keep_alive flux_bindings
    flux_max_instances flux_workers flux_workers_args flux_uri flux_attach flux_bad_days flux_faults
""".split()
_PAIRS = ("flux_attr", "flux_conf")
MARKER = (
    "flux(size=, broker=, personality=, scheduler=, pedantic=, role=, cluster=, recovery=, start_mode=,"
    " exit_timeout=, wrap=, timeout=, rundir=, attrs=, conf=, hosts=, clock=, fresh=):"
    " configure flux_instance; a list parametrizes the test"
)
FAULTS_MARKER = (
    "flux_faults(drain(rank=1, at='3m'), ..., kinds=[]): faults to inject while the test runs, and the kinds of"
    " faults that --flux-bad-days may inject"
)
UNSET: tuple[Any, ...] = (None, "", [])


def can_reserve_options(parser: pytest.Parser, config: pytest.Config) -> bool:
    """Whether the run neither sets nor lists our options, so that :func:`reserve_options` is enough."""
    # Not every version of pytest has these private attributes.
    if not (hasattr(parser, "_opt2dest") and hasattr(parser, "optparser") and hasattr(config, "_inicfg")):
        return False
    # If a conftest has loaded us, it is too late to see the arguments that other plugins add.
    if not config.pluginmanager.has_plugin("flux"):
        return False
    if config.known_args_namespace.help or "_ARGCOMPLETE" in os.environ:
        return False
    arguments = str([*config.invocation_params.args, *config.getini("addopts"), os.environ.get("PYTEST_ADDOPTS")])
    # pytest reads more arguments from @file.
    return "--flux" not in arguments and "@" not in arguments and config._inicfg.keys().isdisjoint(SETTINGS)


def reserve_options(parser: pytest.Parser, config: pytest.Config) -> None:
    """Let ``getoption()`` and ``getini()`` return our defaults. That costs much less than declaring the options."""
    for name in SETTINGS:
        parser.addini(name, "", default=None)
    for name in _PAIRS:
        parser.addini(name, "", "linelist")
    defaults = {**dict.fromkeys((*SETTINGS, *_PAIRS, "flux_sweep")), "flux_show_config": False}
    parser.optparser.set_defaults(**defaults)
    vars(config.option).update(defaults | vars(config.option))
    vars(parser)["_opt2dest"].update({f"--{name.replace('_', '-')}": name for name in defaults})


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
    if raw is None or config.option.override_ini or not raw.keys().isdisjoint(SETTINGS):
        return is_given(config, *SETTINGS, *_PAIRS)
    values = vars(config.option)
    return any(values[name] is not None for name in SETTINGS) or is_given(config, *_PAIRS)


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

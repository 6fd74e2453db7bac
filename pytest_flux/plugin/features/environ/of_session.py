"""Run a whole pytest process inside one instance, as ``flux start pytest`` would.

Conftests may use Flux when they are imported, so the instance starts before them. But they may also change options
and implement our hooks. So the choice is made again when the session starts, and may replace the instance.

The tests know nothing of the plugin, and may depend on each other's jobs and servers. So nothing is restored or ended
between them. Their programs share one mark. They are ended when Python exits, after the suite's exit handlers.

A program that reads a pipe from ``subprocess.Popen`` first gets the end of its input, and two seconds to finish. An
error at that point does not change pytest's exit code. Once the instance has stopped, the exit handlers get a dead
address, even without isolation.
"""

from __future__ import annotations

import atexit
import sys
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux import _host, findings
from pytest_flux.environment import dead_uri
from pytest_flux.findings import text
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.leftover_programs import Mark
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.isolation import hiding
from pytest_flux.plugin.instances import fixture_setup, run, rundirs
from pytest_flux.plugin.instances.broker_choice import is_engine_of_hook, require_engine, settle, with_broker_path
from pytest_flux.plugin.instances.sharing.starter import make_instance
from pytest_flux.plugin.session import pytest_private, users_flux
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.plugin.verdict import filters
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.instances.sharing.pool import Pool

__tracebackhide__ = is_plain
_OPTION = "--flux-environ=session"
_NAME = "session"
"""The name of the instance in reports, and its node id in hooks."""

_HOW_TO_KEEP = "to leave it running, pass --flux-keep-programs (flux_keep_programs in the ini file)"
_EXCLUDED = {
    "bad_days": "each bad day needs a new instance",
    "shared": "each worker needs its instance before it can ask the controller",
    "keep_alive": "the instance is not restored for another run",
    "workers": "the workers already run inside an instance",
}
_OF_START = ("keep", "dump", "pmi_trace", "rundir", "uri", "attach")
"""The options that affect a start, apart from the settings."""


@pytest.hookimpl(trylast=True)
def pytest_flux_before_conftests(config: pytest.Config) -> None:
    """Start and enter the instance before the first conftest is imported. Raises UsageError."""
    parsed = pytest_private.early_options(config)
    if parsed.help or parsed.version or options.early_value(config, "environ") != "session":
        return
    plugin = activation.plugin_of(config, EnvironOfSession)
    with _early_options(config):
        if not is_engine_of_hook(resolve_settings.of_run(config).broker):
            rundirs.make_parent(config)
            plugin.provide()


@pytest.hookimpl(trylast=True)
def pytest_flux_sessionstart(config: pytest.Config) -> None:
    """Make the choice again with the final options. Raises UsageError."""
    if options.value_of(config, "environ") == "session":
        activation.plugin_of(config, EnvironOfSession).join(run.pool_of(config))


@contextmanager
def _early_options(config: pytest.Config) -> Iterator[None]:
    """Put our options into effect for a moment. pytest stores them only after it has imported the conftests."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in vars(pytest_private.early_options(config)).items():
            if name.startswith("flux_"):
                patch.setattr(config.option, name, value, raising=False)
        try:
            yield
        finally:
            resolve_settings.forget_run(config)


class EnvironOfSession:
    """The plugin that owns the instance, and the block of its ``environ()``."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._instance: FluxInstance | None = None
        self._choice: object = None
        self._pool: Pool | None = None
        self._has_died = False
        self._kinds: dict[str, str] = {}
        self._blocks = ExitStack()
        self._mark = Mark("the session", keeps_programs=False)
        # If a conftest cannot be imported, pytest calls no further hook.
        config.add_cleanup(self._close)
        # The suite may stop its programs in exit handlers. It registers those later, so they run first.
        atexit.register(self._end_programs, os.getpid())

    def provide(self) -> FluxInstance:
        """Start and enter an instance, unless the present one obeys the options. Raises UsageError."""
        config = self._config
        for name, reason in _EXCLUDED.items():
            if options.value_of(config, name):
                other = f"--flux-{name.replace('_', '-')}"
                raise pytest.UsageError(f"{_OPTION}, {other}: {reason}; use --flux-environ=test")
        settings = settle(resolve_settings.of_run(config), _NAME, config)
        if settings.sandbox:
            raise pytest.UsageError(
                f"{_OPTION}, --flux-sandbox: each test needs a new sandbox; use --flux-environ=test"
            )
        self._mark.keeps_programs = options.value_of(config, "keep_programs")
        self._kinds = filters.kinds_of(config)
        choice = (with_broker_path(settings), [options.value_of(config, name) for name in _OF_START])
        if self._instance is None or choice != self._choice:
            if self._choice is None:
                self._hide_users_flux()
            self._stop()
            self._instance, self._choice = self._start(settings), choice
            # Stay in the earlier block, whose end would undo the changes of conftests to PATH.
            self._blocks.enter_context(self._instance.environ())
        return self._instance

    def _hide_users_flux(self) -> None:
        """The suite's exit handlers are written for our instance, and must not find the user's instead."""
        uri, attached = os.environ.get("FLUX_URI"), fixture_setup.attached_uri(self._config)
        is_given = attached is not None and attached == (uri or users_flux.system_uri(self._config))
        if not is_given and users_flux.is_reachable_through(self._config, uri):
            hiding.hide(self._config, {"FLUX_URI": dead_uri.STOPPED})

    def _start(self, settings: Settings) -> FluxInstance:
        try:
            if uri := fixture_setup.attached_uri(self._config):
                instance = fixture_setup.attach_to(uri, settings)
            else:
                require_engine(self._config, settings)
                instance = make_instance(settings, self._config)
            instance.lifecycle.start()
        except (InstanceError, ValueError, pytest.skip.Exception, pytest.fail.Exception) as error:
            raise pytest.UsageError(f"{_OPTION}: {error}") from None
        # The programs of an attached instance may outlive pytest, as the instance does.
        if instance.lifecycle.pid is not None:
            self._mark.owner.add_instance(instance.lifecycle.rundir, instance.lifecycle.pid)
            instance.lifecycle.started_by = lambda: self._mark
        return instance

    def join(self, pool: Pool) -> None:
        """When the session starts, make the instance one that all tests use. Raises UsageError."""
        self._pool = pool
        pool.marks.of_session = self._mark.value
        resolve_settings.forget_run(self._config)
        pool.set_enclosing(_NAME, self.provide())

    @pytest.fixture(autouse=True)
    def _flux_instance_of_marker(self, request: pytest.FixtureRequest) -> None:
        """Give a test whose marker has settings its own instance, if it has none of our other fixtures."""
        if resolve_settings.has_instance_settings(request.node):
            modules = {pytest_private.module_of(each) for each in pytest_private.fixture_definitions(request.node)}
            if not any(module.startswith("pytest_flux.") for module in modules - {__name__}):
                request.getfixturevalue(resolve_settings.FIXTURE)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None, object, object]:
        """Report the test during which brokers have died."""
        __tracebackhide__ = True
        result = yield
        codes = {} if self._instance is None or self._has_died else self._instance.lifecycle.run.failed_brokers()
        if died := ", ".join(f"rank {rank} with exit code {code}" for rank, code in codes.items() if code):
            self._has_died = True
            pytest.fail(f"flux: brokers of {_OPTION} have exited, and are not restarted: {died}", pytrace=False)
        return result

    def pytest_unconfigure(self) -> None:
        """Shut the instance down, after the last hook of the conftests, and before the fork server ends."""
        try:
            if self._pool is not None:
                self._pool.stop_enclosing()
        except InstanceError as error:
            print(f"flux: {_OPTION}: {error}", file=sys.stderr)
        finally:
            self._close()

    def _stop(self) -> None:
        instance, self._instance = self._instance, None
        if instance is not None and instance.is_running:
            # No test has used it, or else the pool would have stopped it.
            instance.keep = False
            instance.kill()

    def _close(self) -> None:
        with self._blocks:
            self._stop()

    def _end_programs(self, pid: int) -> None:
        """End the programs of the suite. Print the notices, which come too late for pytest's summary."""
        # A forked child inherits the exit handler.
        if pid != os.getpid():
            return
        uninstall = _host.install(_AfterSession(self._kinds))
        try:
            # A compressor for a log, for example, writes its last block only at the end of its input.
            self._mark.close_inputs()
            self._mark.end_processes()
        finally:
            uninstall()


class _AfterSession(_host.Host):
    """Prints the findings about the programs that are left when pytest exits."""

    takes_findings = True

    def __init__(self, kinds: Mapping[str, str]) -> None:
        self._kinds = kinds

    def report(self, finding: findings.Finding) -> None:
        # A closed stderr must not keep the programs from being ended.
        with suppress(OSError, ValueError):
            if self._kinds.get(finding.code) != filters.IGNORE:
                print(f"flux: {text.line(finding._replace(remedy=_HOW_TO_KEEP))}", file=sys.stderr)

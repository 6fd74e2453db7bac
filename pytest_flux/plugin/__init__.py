"""The hooks and fixtures that pytest loads. They only call functions of other modules.

Every pytest run loads this file, and most runs do not use Flux. So only a few small modules are imported here
(``tests/plugin/test_unused.py`` lists them), and the hooks just record which test and fixture are running until the
plugin is *active* (``current.py:is_active``). That can happen in the middle of a test, so wrappers check again after
their ``yield``. The hooks of ``late_hooks.py`` are registered at that moment.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import sys
import threading
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux import _moved, _safeguards  # noqa: F401 - _moved installs the earlier names of modules
from pytest_flux.plugin import hooks
from pytest_flux.plugin.session import essentials
from pytest_flux.plugin.session.essentials import state_of
from pytest_flux.plugin.settings import interface

if TYPE_CHECKING:
    from collections.abc import Generator

    from pytest_flux.findings import Finding
    from pytest_flux.instance.async_instance import AsyncFluxInstance
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory

__all__ = ["flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory"]

# Exceptions of tests and fixtures pass through the wrappers below. Keep these frames out of their tracebacks.
__tracebackhide__ = True

_PACKAGE = sys.modules["pytest_flux"]
_configs: list[pytest.Config] = []
"""The sessions in this process, for hooks that do not receive theirs. pytester runs one inside another."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options and ini settings."""
    interface.add_options(parser)


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the hooks that a conftest may implement."""
    pluginmanager.add_hookspecs(hooks)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config, args: list[str]) -> None:
    """Make our imports, `import flux` and ``--flux-environ=session`` work before the first conftest is imported."""
    if shadowed := _safeguards.shadowed_names():
        from pytest_flux.plugin.session import preload

        preload.import_ours(shadowed)
    if early_config.known_args_namespace.flux_bindings or interface.is_given(early_config, "bindings"):
        from pytest_flux.plugin.instances import run
        from pytest_flux.plugin.settings import options

        if options.wants_bindings(early_config):
            run.enable_bindings(early_config)
    if "--flux-verify" in args:
        from pytest_flux.plugin.features import verify

        verify.keep_paths(early_config, args)
    if early_config.known_args_namespace.flux_environ or interface.is_given(early_config, "environ"):
        from pytest_flux.plugin.settings import options

        if options.early_value(early_config, "environ") == "session":
            from pytest_flux.plugin.features.environ import of_session

            of_session.start_early(early_config)


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> int | None:
    """Carry out ``--flux-show-config`` and ``--flux-sweep``, which run no tests."""
    if not (config.option.flux_show_config or config.option.flux_sweep):
        return None
    from pytest_flux.plugin.instances import run

    return run.command(config)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Add the markers, and check the options."""
    state = state_of(config)
    _configs.append(config)
    state.keep_terminal(config)
    _safeguards.listeners.append(receive := partial(_receive_finding, config))
    config.add_cleanup(lambda: _configs.remove(config))
    config.add_cleanup(lambda: _safeguards.listeners.remove(receive))
    _safeguards.start_listeners.append(_note_start)
    config.add_cleanup(lambda: _safeguards.start_listeners.remove(_note_start))
    _safeguards.directory_sources.append(_list_directories)
    config.add_cleanup(lambda: _safeguards.directory_sources.remove(_list_directories))
    config.addinivalue_line("markers", essentials.MARKER)
    config.addinivalue_line("markers", essentials.FAULTS_MARKER)
    if _must_activate(config):
        from pytest_flux.plugin.instances import run
        from pytest_flux.plugin.session import current, pytest_private

        current.activate(config)
        run.configure(config)
        # A test module can load us with `pytest_plugins`.
        if pytest_private.has_session_started(config):
            run.register_plugins(config)


def _receive_finding(config: pytest.Config, finding: Finding) -> None:
    """Keep a finding for the reports of the current test, unless it is a repetition."""
    state_of(config).findings.setdefault((finding.code, finding.fact), finding)
    if finding.is_urgent:
        from pytest_flux.plugin.verdict import collection

        collection.announce(config, finding)


def _note_start(instance: FluxInstance) -> None:
    from pytest_flux.plugin.features.fallback import hooks as fallback
    from pytest_flux.plugin.features.stuck.hooks import note_start

    note_start(_configs[-1], instance)
    fallback.note_start(_configs[-1], instance.lifecycle)


def _list_directories() -> tuple[list[str], list[str]]:
    from pytest_flux.plugin.instances.sandbox import directories_of

    return directories_of(_configs[-1])


def _must_activate(config: pytest.Config) -> bool:
    """Whether the run has one of our settings, or this process is the controller or a worker of pytest-xdist."""
    given = vars(config.option)
    is_xdist = given.get("numprocesses") or given.get("tx") or hasattr(config, "workerinput")
    return bool(is_xdist) or interface.is_any_given(config)


@pytest.hookimpl(tryfirst=True)
def pytest_internalerror(excinfo: pytest.ExceptionInfo[BaseException]) -> None:
    """Explain the error of a plugin that cannot start a thread."""
    if isinstance(excinfo.value, RuntimeError) and _configs:
        from pytest_flux.plugin.features import threads

        threads.check_threads(_configs[-1])


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Act on the options, now that conftests and other plugins have had their chance to change them."""
    config = session.config
    if config.getoption("xmlpath", None):
        from pytest_flux.plugin.reports import junit

        config.pluginmanager.register(junit.JUnitSections(config), "flux-junit")
    if _must_activate(config):
        from pytest_flux.plugin.instances import run
        from pytest_flux.plugin.session import current

        current.activate(config)
        run.configure(config)
        run.register_plugins(config)
        run.check_instances(config)


def pytest_report_header(config: pytest.Config) -> str | None:
    """Name the engine in the header."""
    from pytest_flux.plugin.reports import header

    return header.describe_engine(config)


@pytest.hookimpl(tryfirst=True)
def pytest_collection() -> None:
    """Mark the threads that plugins have started, so that ``clock.follow()`` does not report them."""
    for thread in threading.enumerate():
        thread._flux_precedes_tests = True  # type: ignore[attr-defined]


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(collector: pytest.Module | pytest.Class, name: str, obj: object) -> None:
    """Reject a test that was decorated with ``pytest_flux.flux_instance``."""
    if "pytest_flux.plugin.reports.wrong_forms" in sys.modules:
        from pytest_flux.plugin.reports import wrong_forms

        wrong_forms.check_collected(collector, name, obj)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test once for each value in the lists of its markers."""
    if "flux_instance" in metafunc.fixturenames:
        from pytest_flux.plugin.instances import run

        run.generate(metafunc)


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Give the parameters of ``flux_instance`` readable ids."""
    if argname != "flux_instance":
        return None
    from pytest_flux.plugin.settings import resolve_settings

    return resolve_settings.identify_parameter(val)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """After the last test, wait for instances that are stopping: their errors must still affect the exit code."""
    try:
        return (yield)
    finally:
        if state_of(session.config).is_active:
            from pytest_flux.plugin.instances import run

            run.finish_loop(session.config)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    """Record which test is running. Run it again if it turns out to need the embedded broker."""
    state = state_of(item.config)
    state.item, state.next_item, state.is_teardown = item, nextitem, False
    try:
        result = yield
        if state.rerun is not None:
            state.rerun(nextitem)
        return result
    finally:
        state.item, state.is_teardown = None, False


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Prepare instances of wide scope before anything else is set up for the test."""
    state = state_of(item.config)
    # Plugins may run a test several times.
    state.item, state.is_teardown = item, False
    if state.is_active:
        from pytest_flux.plugin.instances import run

        run.before(item)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """If a fixture of wide scope changes a shared instance, keep the changes for all tests that use the fixture."""
    state = state_of(request.config)
    if request.scope != "function" and state.is_active:
        from pytest_flux.plugin.instances import run

        run.clear(request)
    state.definitions[request] = fixturedef
    state.requests.append(request)
    try:
        value = yield
    finally:
        state.requests.remove(request)
    if request.scope != "function" and state.is_active:
        from pytest_flux.plugin.instances import run

        # The fixture's changes become the baseline for its tests.
        run.adopt(request)
    return value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """While the test runs, start instances for the next tests, and cause the faults of its marker."""
    state = state_of(item.config)
    if state.is_active or item.get_closest_marker("flux_faults"):
        from pytest_flux.plugin.features import planned_faults
        from pytest_flux.plugin.instances import run

        run.prestart(item)
        planned_faults.plan(item, run.instances_of(item))
    state.is_called = True
    try:
        result = yield
    finally:
        state.is_called = False
    if state.is_active:
        from pytest_flux.plugin.features import planned_faults
        from pytest_flux.plugin.instances import run

        planned_faults.check(item, run.instances_of(item))
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    """After the fixtures of the test are torn down, check what the test has left behind."""
    state = state_of(item.config)
    state.is_teardown = True
    try:
        result = yield
    except BaseException:
        if state.is_active:
            from pytest_flux.plugin.instances import run

            run.after_failure(item)
        raise
    if state.is_active:
        from pytest_flux.plugin.instances import run

        run.after(item, failed=False)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Add advice to the error of a test module that cannot import flux, or misuses a custom fixture."""
    report = yield
    if report.failed:
        from pytest_flux.plugin.reports import wrong_forms
        from pytest_flux.plugin.session import tracebacks

        tracebacks.explain_import(report)
        wrong_forms.explain(report, getattr(report, "call", None))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add logs and facts to a report."""
    state = state_of(item.config)
    if call.excinfo is not None and isinstance(call.excinfo.value, pytest.fail.Exception):
        from pytest_flux.plugin.reports import scope_mismatch

        scope_mismatch.explain(call.excinfo.value)
    if call.excinfo is not None and (state.is_active or _is_loaded("protocol", "errors")):
        from pytest_flux.plugin.session import tracebacks

        tracebacks.skip_without_bindings(call)
        tracebacks.hide(call.excinfo)
        report = yield
        tracebacks.simplify(report, call.excinfo)
    else:
        report = yield
    if report.failed and "pytest_flux.plugin.reports.wrong_forms" in sys.modules:
        from pytest_flux.plugin.reports import wrong_forms

        wrong_forms.explain(report, call)
    if state.is_active:
        from pytest_flux.plugin.instances import run

        run.complete_report(item, report)
    if state.findings or _is_loaded("findings", "log"):
        from pytest_flux.plugin.verdict import collection

        collection.complete(item, report)
    return report


def _is_loaded(package: str, module: str) -> bool:
    """Whether one of our modules was imported. Tests can use the library without activating the plugin."""
    # A package keeps its attributes even if a test removes the modules from sys.modules.
    return hasattr(vars(_PACKAGE).get(package), module)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Collect the entries for the terminal summary. The report may come from another process."""
    if "has_flux_entries" in vars(report) and _configs:
        from pytest_flux.plugin.reports import summary

        summary.collect(_configs[-1], report)


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int | None:
    """With ``--flux-workers``, ``-n auto`` means the number of cores in the instance."""
    from pytest_flux.plugin.features.xdist import flux_workers

    return flux_workers.count(config)


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    """Show a diff if the summary of some jobs differs from a snapshot."""
    # If the module was never imported, no summary exists.
    if "pytest_flux.instance.history.summary" not in sys.modules:
        return None
    from pytest_flux.plugin.reports import summary_diff

    return summary_diff.explain(op, left, right)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Stop everything that is still running. Tests that call ``pytest_flux.start()`` may have a fork server."""
    if state_of(config).is_active or "pytest_flux.launcher.forkserver" in sys.modules:
        from pytest_flux.plugin.instances import run

        run.close(config)


def _configured_scope(fixture_name: str, config: pytest.Config) -> Any:  # noqa: ANN401 - a literal of pytest's
    if not interface.is_given(config, "shared", "scope"):
        return "function"
    from pytest_flux.plugin.settings import options

    shared = options.value_of(config, "shared")
    return "session" if shared else options.value_of(config, "scope")


@pytest.fixture(scope=_configured_scope)
def flux_instance(request: pytest.FixtureRequest) -> Generator[FluxInstance, None, None]:
    """A running Flux instance. By default, each test gets a new one.

    Configure it with ``@pytest.mark.flux(...)`` on the test, class or module, or with options such as
    ``--flux-size``. Passing a list parametrizes the test. With ``--flux-scope``, tests reuse the instance, and its
    state is restored after each one.
    """
    from pytest_flux.plugin.instances import run
    from pytest_flux.plugin.settings import options

    yield from run.provide_instance(request, {}, shared=options.value_of(request.config, "shared"))


@pytest.fixture
def flux_executor(flux_instance: FluxInstance) -> Generator[Any, None, None]:
    """A ``flux.job.FluxExecutor`` connected to ``flux_instance``. Its jobs are cancelled after the test.

    Skips the test if `flux` cannot be imported.
    """
    from pytest_flux.instance.executor import open_executor

    with open_executor(flux_instance) as executor:
        yield executor


@pytest.fixture
def flux_instance_async(flux_instance: FluxInstance) -> Generator[AsyncFluxInstance, None, None]:
    """The async counterpart of ``flux_instance``, for asyncio, anyio and trio tests."""
    from pytest_flux.instance.async_instance import AsyncFluxInstance

    awaited = AsyncFluxInstance(flux_instance)
    yield awaited
    awaited.close()


@pytest.fixture(scope="session")
def flux_instance_factory(request: pytest.FixtureRequest) -> FluxInstanceFactory:
    """A function that starts instances, such as ``flux_instance_factory(4)``.

    It can be used in tests and in fixtures of any scope. Each instance is stopped when its caller is torn down.
    """
    from pytest_flux.plugin.instances import run

    pool = run.pool_of(request.config)
    from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory

    return FluxInstanceFactory(pool, request.config)


if not _safeguards.IS_SUPPORTED:
    from pytest_flux.plugin.unsupported import replace_plugin

    replace_plugin(globals())

"""Everything that needs pytest: options, markers, fixtures, the outcome of a test, and reports.

pytest loads this module. Most runs do not use Flux, so the other parts are plugins that ``activation.py`` registers
on first use. That may be in the middle of a test, too late for them to wrap the hooks in progress. So the wrappers
are here, and pass on what happens, mostly as the events of ``events.py``. ``docs/architecture/test.rst`` follows a
test through the folders.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Generator
from threading import get_native_id
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux import _safeguards
from pytest_flux.plugin import activation, events, hooks, host
from pytest_flux.plugin.session.state import elapsed, state_of
from pytest_flux.plugin.settings.interface import FAULTS_MARKER, MARKER, add_options, is_given

if TYPE_CHECKING:
    from pytest_flux.instance.async_instance import AsyncFluxInstance
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory

__all__ = ["flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory"]

# Exceptions of tests and fixtures pass through the wrappers below. Keep these frames out of their tracebacks.
__tracebackhide__ = True


# -- fixtures


def _configured_scope(fixture_name: str, config: pytest.Config) -> Any:  # noqa: ANN401 - a literal of pytest's
    if not is_given(config, "shared", "scope"):
        return "function"
    from pytest_flux.plugin.settings import options

    shared = options.value_of(config, "shared")
    return "session" if shared else options.value_of(config, "scope")


@pytest.fixture(scope=_configured_scope)
def flux_instance(request: pytest.FixtureRequest) -> Generator[FluxInstance]:
    """A running Flux instance. Call it to start another: ``flux_instance(size=4, recovery=PATH, rundir=DIR)``.

    By default, each test gets a new instance. In a call, ``size`` is the number of brokers, ``recovery`` a dump or
    state directory to start from, and ``rundir`` a directory for the sockets. All settings are optional.

    Configure the fixture's own instance with ``@pytest.mark.flux(...)`` on the test, class or module, or with options
    such as ``--flux-size``. Passing a list parametrizes the test. With ``--flux-scope``, tests reuse the instance,
    and its state is restored after each one.
    """
    from pytest_flux.plugin.instances import run
    from pytest_flux.plugin.settings import options

    shared = options.value_of(request.config, "shared")
    # For pytest, the package of a plugin's fixture is the whole session.
    yield from run.provide_instance(request, {}, shared=shared, per_package=request.scope == "package")


@pytest.fixture
def flux_executor(flux_instance: FluxInstance) -> Generator[Any]:
    """A ``flux.job.FluxExecutor`` connected to ``flux_instance``. Its jobs are canceled after the test.

    Skips the test if `flux` cannot be imported.
    """
    from pytest_flux.instance.executor import open_executor

    with open_executor(flux_instance) as executor:
        yield executor


@pytest.fixture
def flux_instance_async(flux_instance: FluxInstance) -> Generator[AsyncFluxInstance]:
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

    return run.make_factory(request.config)


# -- the session


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options and ini settings."""
    add_options(parser)


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the hooks that a conftest may implement, and those of our own plugins."""
    pluginmanager.add_hookspecs(hooks)
    pluginmanager.add_hookspecs(events)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config, args: list[str]) -> None:
    """Prepare what conftests may use as soon as they are imported."""
    if shadowed := _safeguards.shadowed_names():
        from pytest_flux.plugin.session import preload

        preload.import_ours(shadowed)
    host.install(early_config)
    activation.register_by_options(early_config)
    early_config.hook.pytest_flux_before_conftests(config=early_config, args=args)


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> object:
    """Carry out an option that runs no tests."""
    activation.register_by_options(config)
    return config.hook.pytest_flux_command(config=config)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Add the markers, and check the options."""
    config.addinivalue_line("markers", MARKER)
    config.addinivalue_line("markers", FAULTS_MARKER)
    state_of(config).keep_terminal(config)
    activation.configs.append(config)
    config.add_cleanup(lambda: activation.configs.remove(config))
    host.install(config).configure()
    activation.apply_options(config, is_final=False)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Act on the options, now that conftests and other plugins have had their chance to change them."""
    activation.apply_options(session.config, is_final=True)


def pytest_report_header(config: pytest.Config) -> list[str]:
    """Name the engine in the header."""
    from pytest_flux.plugin.reports import header

    return header.make_lines(config)


@pytest.hookimpl(tryfirst=True)
def pytest_internalerror(excinfo: pytest.ExceptionInfo[BaseException]) -> None:
    """Explain the error of a plugin that cannot start a thread."""
    if isinstance(excinfo.value, RuntimeError) and activation.configs:
        config = activation.configs[-1]
        activation.trigger(config, activation.INTERNAL_ERROR)
        config.hook.pytest_flux_internal_error(config=config)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Note the Python of the session, and announce the end of the tests."""
    state_of(session.config).executable = sys.executable
    try:
        return (yield)
    finally:
        session.config.hook.pytest_flux_after_last_test(config=session.config)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Stop everything that is still running."""
    if activation.activate_if_used(config):
        config.hook.pytest_flux_close(config=config)


# -- collection


@pytest.hookimpl(tryfirst=True)
def pytest_collection() -> None:
    """Mark the threads that plugins have started, so that ``clock.follow()`` does not report them."""
    for thread in threading.enumerate():
        thread._flux_precedes_tests = True  # type: ignore[attr-defined]


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(collector: pytest.Module | pytest.Class, name: str, obj: object) -> None:
    """Check each name in a test module or class."""
    if activation.activate_if_used(collector.config):
        collector.config.hook.pytest_flux_collect_name(collector=collector, name=name, value=obj)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Check the markers of a test, and run it once for each value in their lists."""
    try:
        _check_filters(metafunc.definition)
        if "flux_instance" in metafunc.fixturenames:
            from pytest_flux.plugin.settings import resolve_settings

            resolve_settings.generate(metafunc)
    except pytest.UsageError as error:
        # For any other exception during collection, pytest shows a long traceback of its own calls.
        raise pytest.fail.Exception(str(error), pytrace=False) from None


def _check_filters(test: pytest.Item) -> None:
    """Check the keyword ``findings``, which also applies to tests that have none of our fixtures."""
    if any("findings" in marker.kwargs for marker in test.iter_markers("flux")):
        from pytest_flux.plugin.settings import markers

        markers.value_for(test, "findings")


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Give the parameters of ``flux_instance`` readable ids."""
    if argname != "flux_instance":
        return None
    from pytest_flux.plugin.settings import resolve_settings

    return resolve_settings.identify_parameter(val)


# This wrapper must enclose that of pytest's capture plugin, which adds the module's stderr to the report.
@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Add advice to the error of a test module that cannot import flux, or misuses a custom fixture."""
    report = yield
    if report.failed:
        from pytest_flux.plugin.reports import wrong_forms

        wrong_forms.explain_collection(report)
    return report


# -- a test


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    """Record which test is running."""
    state = state_of(item.config)
    state.item, state.next_item, state.is_teardown = item, nextitem, False
    try:
        result = yield
        item.config.hook.pytest_flux_after_protocol(item=item)
        return result
    finally:
        state.item, state.is_teardown = None, False


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Announce a run of a test. Plugins may run a test several times."""
    state = state_of(item.config)
    state.item, state.is_teardown, state.thread = item, False, get_native_id()
    state.start_of_test = state.called_at = None
    item.config.hook.pytest_flux_before_setup(item=item)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """Record which fixtures are being set up."""
    state = state_of(request.config)
    if request.scope != "function":
        request.config.hook.pytest_flux_before_wide_fixture(request=request)
    state.definitions[request] = fixturedef
    state.requests.append(request)
    try:
        value = yield
    finally:
        state.requests.remove(request)
        if request.scope != "function":
            request.config.hook.pytest_flux_wide_fixture_ran(request=request)
    if request.scope != "function":
        request.config.hook.pytest_flux_after_wide_fixture(request=request)
    elif state.is_active:
        request.config.hook.pytest_flux_after_function_fixture(request=request)
    return value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Record that the test function is running."""
    state = state_of(item.config)
    # The collection does not see the markers of a TestCase, nor those that hooks add.
    _check_filters(item)
    if item.get_closest_marker("flux_faults") or any(marker.name == "flux" for marker in item.own_markers):
        activation.activate(item.config)
    if _may_start_instance(item):
        # An exact start can take a few milliseconds, so other tests get an estimate if they turn out to need one.
        host.install(item.config).start_of_test()
    item.config.hook.pytest_flux_before_call(item=item)
    state.is_called, state.called_at = True, elapsed()
    try:
        result = yield
    finally:
        state.is_called = False
    item.config.hook.pytest_flux_after_call(item=item)
    return result


def _may_start_instance(item: pytest.Item) -> bool:
    """Whether a test has the factory, or its module has imported the package or ``start()``."""
    if not isinstance(item, pytest.Function):
        return False
    names = getattr(item.module, "__dict__", {})
    if "flux_instance_factory" in item.fixturenames or "pytest_flux" in names:
        return True
    return getattr(names.get("start"), "__module__", None) == "pytest_flux.instance.standalone"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    """Record that the fixtures of the test are being torn down."""
    state_of(item.config).is_teardown = True
    failed = True
    try:
        result = yield
        failed = False
        return result
    finally:
        item.config.hook.pytest_flux_after_teardown(item=item, failed=failed)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Decide the outcome of a phase of a test, and add the evidence to its report."""
    if not activation.activate_if_used(item.config, call.excinfo):
        return (yield)
    from pytest_flux.plugin.verdict import outcome

    return (yield from outcome.make_report(item, call))


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> None:  # noqa: ANN401 - it has no types
    """Record the timer of pytest-timeout, which starts before the test's first fixture."""
    state_of(item.config).timer = item, settings, elapsed() + settings.timeout


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_timeout_cancel_timer(item: pytest.Item) -> None:
    """Forget that timer."""
    state_of(item.config).timer = None


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Announce a report with data of ours. It may come from another process, while this one is still inactive."""
    if "has_flux_entries" in vars(report) and activation.configs:
        config = activation.configs[-1]
        activation.activate(config)
        config.hook.pytest_flux_logreport(config=config, report=report)


if not _safeguards.IS_SUPPORTED:
    from pytest_flux.plugin.unsupported import replace_plugin

    replace_plugin(globals())

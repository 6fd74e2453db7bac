"""The hooks and fixtures that pytest loads. They only call functions of other modules.

Every pytest run loads this file, and most runs do not use Flux. So only a few small modules are imported here
(``tests/plugin/test_unused.py`` lists them), and the hooks just record which test and fixture are running until the
plugin is *active* (``current.py:is_active``). That can happen in the middle of a test, so wrappers check again after
their ``yield``. The hooks of ``late_hooks.py`` are registered at that moment.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import sys
from collections.abc import Generator
from typing import Any

import pytest

from pytest_flux.plugin import current, hooks, options
from pytest_flux.plugin.fixtures import flux_executor, flux_instance, flux_instance_async, flux_instance_factory
from pytest_flux.system import safeguards

__all__ = ["flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory"]

# Exceptions of tests and fixtures pass through the wrappers below. Keep these frames out of their tracebacks.
__tracebackhide__ = True


def __dir__() -> list[str]:
    # pytest examines every name twice, in search of hooks and fixtures.
    return [name for name in globals() if name.startswith(("pytest_", "flux_"))]


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the command line options and ini settings, and the hooks that a conftest may implement."""
    pluginmanager.add_hookspecs(hooks)
    options.add_options(parser)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Make our imports, and `import flux`, work before the first conftest is imported."""
    if shadowed := safeguards.shadowed_names():
        from pytest_flux.plugin import preload

        preload.import_ours(shadowed)
    if options.wants_bindings(early_config):
        from pytest_flux.plugin import run

        run.enable_bindings()


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> int | None:
    """Carry out ``--flux-show-config`` and ``--flux-sweep``, which run no tests."""
    if not config.getoption("flux_show_config") and not config.getoption("flux_sweep"):
        return None
    from pytest_flux.plugin import run

    return run.command(config)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Add the markers, and check the options."""
    current.begin_session(config)
    for marker in (options.MARKER, options.FAULTS_MARKER):
        config.addinivalue_line("markers", marker)
    if options.is_any_given(config) or _has_workers(config):
        from pytest_flux.plugin import run

        current.activate(config)
        run.configure(config)


def _has_workers(config: pytest.Config) -> bool:
    """Whether this process is the controller or a worker of pytest-xdist."""
    return bool(config.getoption("numprocesses", None) or config.getoption("tx", None)) or hasattr(
        config, "workerinput"
    )


@pytest.hookimpl(tryfirst=True)
def pytest_internalerror(excinfo: pytest.ExceptionInfo[BaseException]) -> None:
    """Explain the error of a plugin that cannot start a thread."""
    if isinstance(excinfo.value, RuntimeError) and (config := current.innermost_config()):
        from pytest_flux.plugin import threads

        threads.check_threads(config)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Check the options about instances after all plugins were loaded, because a plugin may provide the engine."""
    config = session.config
    # Other plugins may have set options since pytest_configure.
    if config.getoption("xmlpath", None):
        from pytest_flux.plugin import junit

        config.pluginmanager.register(junit.JUnitSections(config), "flux-junit")
    if options.is_any_given(config) or _has_workers(config):
        from pytest_flux.plugin import run

        current.activate(config)
        run.check_instances(config)


def pytest_report_header(config: pytest.Config) -> str:
    """Name the engine in the header."""
    from pytest_flux.plugin import header

    return header.describe_engine(config)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test once for each value in the lists of its markers."""
    if "flux_instance" in metafunc.fixturenames:
        from pytest_flux.plugin import run

        run.generate(metafunc)


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Give the parameters of ``flux_instance`` readable ids."""
    if argname != "flux_instance":
        return None
    from pytest_flux.plugin import resolve_settings

    return resolve_settings.identify_parameter(val)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """After the last test, wait for instances that are stopping: their errors must still affect the exit code."""
    try:
        return (yield)
    finally:
        if current.is_active(session.config):
            from pytest_flux.plugin import run

            run.finish_loop(session.config)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    """Record which test is running."""
    current.set_item(item.config, item)
    current.set_next_item(item, nextitem)
    try:
        return (yield)
    finally:
        current.set_item(item.config, None)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Prepare instances of wide scope before anything else is set up for the test."""
    # Plugins may run a test several times.
    current.set_item(item.config, item)
    if current.is_active(item.config):
        from pytest_flux.plugin import run

        run.before(item)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """If a fixture of wide scope changes a shared instance, keep the changes for all tests that use the fixture."""
    if request.scope != "function" and current.is_active(request.config):
        from pytest_flux.plugin import run

        run.clear(request)
    with current.setting_up(request, fixturedef):
        value = yield
    if request.scope != "function" and current.is_active(request.config):
        from pytest_flux.plugin import run

        # The fixture's changes become the baseline for its tests.
        run.adopt(request)
    return value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """While the test runs, start instances for the next tests, and cause the faults of its marker."""
    if current.is_active(item.config) or item.get_closest_marker("flux_faults"):
        from pytest_flux.plugin import planned_faults, run

        run.prestart(item)
        planned_faults.plan(item, run.instances_of(item))
    with current.calling(item.config):
        result = yield
    if current.is_active(item.config):
        from pytest_flux.plugin import planned_faults, run

        planned_faults.check(item, run.instances_of(item))
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    """After the fixtures of the test are torn down, check what the test has left behind."""
    current.begin_teardown(item.config)
    try:
        result = yield
    except BaseException:
        if current.is_active(item.config):
            from pytest_flux.plugin import run

            run.after_failure(item)
        raise
    if current.is_active(item.config):
        from pytest_flux.plugin import run

        run.after(item, failed=False)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Add advice to the error of a test module that cannot import flux."""
    report = yield
    if report.failed:
        from pytest_flux.plugin import tracebacks

        tracebacks.explain_import(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add logs and facts to a report."""
    if call.excinfo is not None and current.may_use_flux(item.config):
        from pytest_flux.plugin import tracebacks

        tracebacks.skip_without_bindings(call)
        tracebacks.hide(call.excinfo)
        report = yield
        tracebacks.simplify(report, call.excinfo)
    else:
        report = yield
    if current.is_active(item.config):
        from pytest_flux.plugin import run

        run.complete_report(item, report)
    # The teardown report is the only one that every test has.
    if report.when == "teardown" and (received := current.take_notices(item.config)):
        from pytest_flux.plugin import summary

        for section, text in received:
            summary.add(report, section, [text])
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Collect the entries for the terminal summary. The report may come from another process."""
    if any(name.startswith("flux_") for name in vars(report)) and (config := current.innermost_config()):
        from pytest_flux.plugin import summary

        summary.collect(config, report)


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int | None:
    """With ``--flux-workers``, ``-n auto`` means the number of cores in the instance."""
    from pytest_flux.plugin.xdist import flux_workers

    return flux_workers.count(config)


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    """Show a diff if the summary of some jobs differs from a snapshot."""
    # If the module was never imported, no summary exists.
    if "pytest_flux.instance.history.summary" not in sys.modules:
        return None
    from pytest_flux.plugin import summary_diff

    return summary_diff.explain(op, left, right)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Stop everything that is still running. Tests that call ``pytest_flux.start()`` may have a fork server."""
    if current.is_active(config) or "pytest_flux.launcher.forkserver" in sys.modules:
        from pytest_flux.plugin import run

        run.close(config)

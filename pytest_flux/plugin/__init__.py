"""The hooks and fixtures that pytest loads. They only call functions of other modules."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

import pytest

from pytest_flux.plugin import (
    current,
    failure_report,
    hooks,
    junit,
    options,
    planned_faults,
    run,
    summary,
    summary_diff,
    terminal,
    tracebacks,
)
from pytest_flux.plugin.bad_days import attempt
from pytest_flux.plugin.fixtures import flux_executor, flux_instance, flux_instance_async, flux_instance_factory
from pytest_flux.plugin.sharing import kept_summary
from pytest_flux.plugin.xdist import flux_workers, groups, shared_instances

__all__ = ["flux_executor", "flux_instance", "flux_instance_async", "flux_instance_factory"]

# Exceptions of tests and fixtures pass through the wrappers below. Keep these frames out of their tracebacks.
__tracebackhide__ = True


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the hooks that a conftest may implement."""
    pluginmanager.add_hookspecs(hooks)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the command line options and ini settings."""
    options.add_options(parser)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Make our imports, and `import flux`, work before the first conftest is imported."""
    run.import_ours()
    if options.wants_bindings(early_config):
        run.enable_bindings()


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Check the options, add the markers, and register the plugin that collects data from reports."""
    current.begin_session(config)
    run.check(config)
    flux_workers.fix_basetemp(config)
    for marker in (options.MARKER, options.FAULTS_MARKER):
        config.addinivalue_line("markers", marker)
    config.pluginmanager.register(summary.Summary(), "flux-summary")
    config.pluginmanager.register(junit.JUnitSections(config), "flux-junit")
    config.pluginmanager.register(planned_faults.MissedFaults(config), "flux-missed-faults")
    run.record(config)
    run.search(config)


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> int | None:
    """Carry out ``--flux-show-config`` and ``--flux-sweep``, which run no tests."""
    return run.command(config)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Check the options about instances after all plugins were loaded, because a plugin may provide the engine."""
    run.check_instances(session.config)


def pytest_report_header(config: pytest.Config) -> str | None:
    """Name the engine in the header."""
    return run.header(config)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test once for each value in the lists of its markers."""
    run.generate(metafunc)


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Give parameters readable ids."""
    return run.parametrize_id(val, argname)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """After the last test, wait for instances that are stopping: their errors must still affect the exit code."""
    try:
        return (yield)
    finally:
        run.finish_loop(session.config)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    """Record which test is running."""
    failure_report.begin(item, nextitem)
    try:
        return (yield)
    finally:
        failure_report.end(item)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Prepare instances of wide scope before anything else is set up for the test."""
    failure_report.begin_run(item)
    run.before(item)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """If a fixture of wide scope changes a shared instance, keep the changes for all tests that use the fixture."""
    if request.scope != "function":
        run.clear(request)
    with current.setting_up(request, fixturedef):
        value = yield
    if request.scope != "function":
        # The fixture's changes become the baseline for its tests.
        run.adopt(request)
    return value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """While the test runs, start instances for the next tests, and cause the faults of its marker."""
    run.prestart(item)
    planned_faults.plan(item, run.instances_of(item))
    with current.calling(item.config):
        result = yield
    planned_faults.check(item, run.instances_of(item))
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    """After the fixtures of the test are torn down, check what the test has left behind."""
    current.begin_teardown(item.config)
    try:
        result = yield
    except BaseException:
        run.after_failure(item)
        raise
    run.after(item, failed=False)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Add advice to the error of a test module that cannot import flux."""
    report = yield
    failure_report.explain_import(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add logs and facts to a report."""
    failure_report.skip_without_bindings(call)
    if call.excinfo is not None:
        tracebacks.hide(call.excinfo)
    report = yield
    pool = run.pool_if_any(item.config)
    if attempt.is_hidden(item.config):
        return report
    if call.excinfo is not None:
        failure_report.simplify(report, call.excinfo)
    if pool is not None:
        failure_report.complete(pool, item, report)
    return report


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int | None:
    """With ``--flux-workers``, ``-n auto`` means the number of cores in the instance."""
    return flux_workers.count(config)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config: pytest.Config, specs: Sequence[Any]) -> None:
    """With ``--flux-workers``, start the workers of pytest-xdist as a job."""
    flux_workers.start(config, specs)


@pytest.hookimpl(optionalhook=True)
def pytest_handlecrashitem(report: Any) -> None:  # noqa: ANN401 - of pytest-xdist
    """If a crashed worker was a task of a job, explain how it ended."""
    flux_workers.explain(report)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
    """Give a worker of pytest-xdist what it needs to share instances with other workers."""
    shared_instances.invite(node.config, node.workerinput)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:  # noqa: ANN401
    """List the instances that were kept alive."""
    kept_summary.list_kept(terminalreporter, config)


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    """Show a diff if the summary of some jobs differs from a snapshot."""
    return summary_diff.explain(op, left, right)


def pytest_enter_pdb(config: pytest.Config) -> None:
    """When a test enters the debugger, show how to attach to its instances from another terminal."""
    pool = run.pool_if_any(config)
    if pool is not None:
        terminal.show_in_debugger(config, [(held.name, held.instance) for held in pool.held])


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, object, object]:
    """If pytest-xdist distributes tests by group, group them by the settings of their instances."""
    is_grouped = getattr(config.option, "loadgroup", False)
    if is_grouped:
        groups.group(items)
    result = yield
    if is_grouped:
        groups.name_groups(items)
    return result


def pytest_unconfigure(config: pytest.Config) -> None:
    """Stop everything that is still running."""
    run.close(config)

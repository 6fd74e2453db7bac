"""What happens at each of pytest's hooks in an active run. Its instances are stored in pytest's configuration."""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin.features import threads
from pytest_flux.plugin.features.bad_days import attempt
from pytest_flux.plugin.features.xdist import flux_workers, shared_instances
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.reports import engines, failure_report
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.current import is_forked, surroundings
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import given_settings, interface, options
from pytest_flux.plugin.verdict import filters
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.instances.sharing.pool import Pool

__tracebackhide__ = is_plain
_POOL = pytest.StashKey["Pool"]()
_SURROUNDINGS = pytest.StashKey[tuple[dict[str, str], str]]()
# Instances of these scopes are started in advance, if one of the next _AHEAD tests needs them.
_WIDE: dict[str, type[pytest.Collector]] = {"module": pytest.Module, "session": pytest.Session}
_AHEAD = 50


def pool_of(config: pytest.Config) -> Pool:
    """The pool of this pytest process. It is created on first use."""
    pool = config.stash.get(_POOL, None)
    if pool is None:
        _activate(config)
        # Import late, because most runs of pytest do not use Flux. The fork server does its own imports at the same
        # time.
        _start_fork_server(config)
        from pytest_flux.plugin.features import bindings_advice
        from pytest_flux.plugin.instances.sharing.pool import Pool

        bindings_advice.register(config)
        pool = config.stash[_POOL] = Pool(config, failure_report.note_end)
        if options.value_of(config, "environ") != "no":
            from pytest_flux.plugin.features.environ.of_test import EnvironOfTests

            config.pluginmanager.register(EnvironOfTests(pool), "flux-test-environ")
    return pool


def provide_instance(
    request: pytest.FixtureRequest, given: dict[str, Any], *, shared: bool
) -> Generator[FluxInstance, None, None]:
    """The setup and teardown of an instance fixture."""
    pool = pool_of(request.config)
    from pytest_flux.plugin.instances.fixture_setup import provide

    return provide(pool, request, given, shared=shared)


def _activate(config: pytest.Config) -> None:
    """Activate the plugin in the middle of a test, and catch up on the record of its start."""
    item = current.current_item(config)
    if item is not None and not current.is_active(config):
        failure_report.begin_run(item)
    current.activate(config)


def _start_fork_server(config: pytest.Config) -> None:
    """Start the fork server for this run. Instances are forked from it."""
    from pytest_flux.launcher import forkserver
    from pytest_flux.launcher.spec import LaunchError

    forkserver.keep()
    forkserver.guard(shared_instances.controller(config))
    if not _uses_those_of_others(config):
        # Ignore errors: the first instance that needs the server will report them.
        with contextlib.suppress(OSError, LaunchError):
            forkserver.current()


def _uses_those_of_others(config: pytest.Config) -> bool:
    """Whether this process attaches to instances, or shares them with other processes."""
    return any(options.value_of(config, name) for name in ("uri", "attach", "shared", "keep_alive"))


def pool_if_any(config: pytest.Config) -> Pool | None:
    """The pool of this pytest process; None if no test has needed an instance yet."""
    return config.stash.get(_POOL, None)


def enable_bindings(config: pytest.Config) -> None:
    """Put the replacement for libflux on sys.path. Raises UsageError without the right version of `flux-python`."""
    from pytest_flux import bindings
    from pytest_flux.plugin.features import bindings_advice

    bindings_advice.register(config)
    try:
        bindings.enable()
    except ImportError as error:
        raise pytest.UsageError(f"--flux-bindings, flux_bindings: {error}") from None


def configure(config: pytest.Config) -> None:
    """Check the options, and apply those that other plugins depend on. Raises UsageError.

    This is called again when the session starts, because conftests and other plugins may have changed options.
    """
    _check(config)
    if options.value_of(config, "bindings"):
        enable_bindings(config)
    if options.value_of(config, "require"):
        engines.watch_starts(config)
    rundirs.make_parent(config)
    flux_workers.fix_basetemp(config)


def _check(config: pytest.Config) -> None:
    """Raise UsageError for an invalid option or ini setting, before any test runs."""
    for setting in interface.RUN:
        options.origin(config, setting)
    filters.kinds_of(config)
    threads.check_threads(config)
    flux_workers.check(config)
    if given_settings.shape_of(config):
        from pytest_flux.plugin.settings import resolve_settings

        resolve_settings.of_run(config)


def check_instances(config: pytest.Config) -> None:
    """Raise UsageError if every test with an instance would fail because of the options."""
    is_given = any(options.value_of(config, name) for name in ("uri", "attach")) or given_settings.shape_of(config)
    # Skip the check in workers of pytest-xdist, because the controller makes it.
    if is_given and not hasattr(config, "workerinput"):
        from pytest_flux.plugin.instances.fixture_setup import check_run

        check_run(config)


def register_plugins(config: pytest.Config) -> None:
    """Register the plugins that the options ask for. Raises UsageError."""
    if config.getoption("flux_verify") is not None:
        from pytest_flux.plugin.features import verify

        verify.register(config)
    if options.value_of(config, "report"):
        from pytest_flux.plugin.reports import html_report

        html_report.register(config, lambda: pool_if_any(config))
    if options.value_of(config, "bad_days"):
        from pytest_flux.plugin.features.bad_days import search as bad_days

        bad_days.register(config)
    elif config.getoption("flux_faults") is not None:
        raise pytest.UsageError("--flux-faults requires --flux-bad-days=N")
    if options.value_of(config, "environ") == "session":
        from pytest_flux.plugin.features.environ import of_session

        of_session.plugin_of(config).join(pool_of(config))


def command(config: pytest.Config) -> int | None:
    """Execute an option that runs no tests, if one is given, and return the exit code."""
    if config.getoption("flux_show_config"):
        from pytest_flux.plugin.settings import resolve_settings

        resolve_settings.of_run(config)
        print(given_settings.show(config))
        return 0
    if config.getoption("flux_sweep"):
        from pytest_flux.plugin.features.sweep import sweep

        # Accept an existing path: argparse takes a path that follows --flux-sweep as the option's argument.
        extent = config.getoption("flux_sweep")
        if extent not in ("leftovers", "all") and not os.path.exists(extent):
            raise pytest.UsageError(f"--flux-sweep={extent}: did you mean --flux-sweep=all?")
        for line in sweep(kept=extent == "all"):
            print(line)
        return 0
    return None


def generate(metafunc: pytest.Metafunc) -> None:
    """Run a test of ``flux_instance`` once for each value in the lists of its markers."""
    from pytest_flux.plugin.settings import resolve_settings

    try:
        resolve_settings.generate(metafunc)
    except pytest.UsageError as error:
        # Use this exception: for any other one during collection, pytest shows a long traceback of its own calls.
        raise pytest.fail.Exception(str(error), pytrace=False) from None


def before(item: pytest.Item) -> None:
    """Prepare instances of wide scope before a test is set up."""
    failure_report.begin_run(item)
    item.stash[_SURROUNDINGS] = surroundings()
    pool = pool_if_any(item.config)
    if pool is not None:
        pool.before(item)


def clear(request: pytest.FixtureRequest) -> None:
    """Restore instances before a fixture of wide scope is set up again, for example with another parameter."""
    pool = pool_if_any(request.config)
    if pool is not None:
        pool.clear(request)


def adopt(request: pytest.FixtureRequest) -> None:
    """After the set-up of a fixture of wide scope, make the present state the baseline for its tests."""
    pool = pool_if_any(request.config)
    if pool is not None:
        pool.adopt(request)


def after_failure(item: pytest.Item) -> None:
    """Like :func:`after`, after a teardown that has failed. Only ^C and ``pytest.exit()`` replace its error."""
    try:
        after(item, failed=True)
    except (KeyboardInterrupt, pytest.exit.Exception):
        raise
    except BaseException:  # noqa: BLE001 - including pytest.fail()
        pass


def after(item: pytest.Item, *, failed: bool) -> None:
    """Check instances of wide scope after a test's teardown. With ``--flux-strict``, leftovers fail the test.

    If the teardown has ``failed``, its report shows the state of the instances before they are restored.
    """
    pool = pool_if_any(item.config)
    if pool is None:
        return
    if failed:
        for held in pool.used_by(item):
            failure_report.note_end(item, held, failed=True)
    if is_forked(item.config):
        _finish_forked(item, pool)
        return
    _report_late(item.config, pool, everything=False)
    failure_report.add_leaks(item, pool.after(item), strict=pool.strict)


def _finish_forked(item: pytest.Item, pool: Pool) -> None:
    """End all instances of a forked process. Report their errors now: there is no later report."""
    leaks = pool.after(item)
    late = pool.collect(everything=True)
    pool.close()
    failure_report.add_leaks(item, leaks, strict=pool.strict and not late)
    if late:
        pytest.fail("\n".join(each.text for each in late), pytrace=False)


def prestart(item: pytest.Item) -> None:
    """While a test runs, start instances that the next tests will need."""
    pool = pool_if_any(item.config)
    if pool is None or _uses_those_of_others(item.config) or is_forked(item.config) or attempt.current(item.config):
        return
    if surroundings() != item.stash.get(_SURROUNDINGS, None):
        # Start no instances: they would inherit the environment or working directory that this test has changed.
        return
    count: int = options.value_of(item.config, "prestart")
    scope: str = options.value_of(item.config, "scope")
    if scope in _WIDE:
        pool.start_next(lambda: _wide_ahead(pool, item, _WIDE[scope]))
    elif scope == "function" and count:
        wanted = [settings for each in _upcoming(item, 2 * count) for settings in _settings_ahead(pool, each)]
        pool.prestart(wanted[:count])


def _upcoming(item: pytest.Item, count: int) -> list[pytest.Item]:
    """The next tests, at most ``count``. A worker of pytest-xdist knows only one of them."""
    nextitem = current.next_item(item)
    if nextitem is None or hasattr(item.config, "workerinput"):
        return [nextitem] if nextitem is not None else []
    after = item.session.items.index(item) + 1
    return item.session.items[after : after + count]


def _wide_ahead(pool: Pool, item: pytest.Item, kind: type[pytest.Collector]) -> Iterator[tuple[Settings, Any]]:
    """The settings of each instance that the next tests will share, and the collection node with which it ends."""
    for each in _upcoming(item, _AHEAD):
        yield from ((settings, each.getparent(kind)) for settings in _settings_ahead(pool, each))


def _settings_ahead(pool: Pool, item: pytest.Item) -> list[Settings]:
    """The settings of the instance that a test will need; none if they are not known yet."""
    from pytest_flux.plugin.instances.creation import settle
    from pytest_flux.plugin.instances.sharing.idleness import names_paths
    from pytest_flux.plugin.settings import resolve_settings

    if resolve_settings.FIXTURE not in getattr(item, "fixturenames", ()):
        return []
    wanted = resolve_settings.of_item(item)
    if wanted is None:
        return []
    settings = settle(wanted.settings, item.nodeid, pool.config)
    return [] if names_paths(settings) else [settings]


def complete_report(item: pytest.Item, report: pytest.TestReport) -> None:
    """Add information about instances to a report, unless nobody will see it."""
    pool = pool_if_any(item.config)
    if pool is None:
        engines.record(item, report, [])
    elif not attempt.is_hidden(item.config):
        failure_report.complete(pool, item, report)


def instances_of(item: pytest.Item) -> list[FluxInstance]:
    """The instances that a test has from its fixtures."""
    pool = pool_if_any(item.config)
    return [] if pool is None else [held.instance for held in pool.of_fixtures(item)]


def finish_loop(config: pytest.Config) -> None:
    """After the last test, wait for instances that are stopping: their errors must still affect the exit code."""
    pool = pool_if_any(config)
    if pool is not None:
        _report_late(config, pool, everything=True)


def _report_late(config: pytest.Config, pool: Pool, *, everything: bool) -> None:
    for late in pool.collect(everything=everything):
        failure_report.send_late(config, late)


def close(config: pytest.Config) -> None:
    """At the end of the run, stop everything that is still running."""
    pool = pool_if_any(config)
    if pool is not None:
        pool.close()
    forkserver: Any = sys.modules.get("pytest_flux.launcher.forkserver")
    if forkserver is not None:
        forkserver.close()
    flux_workers.close(config)
    shared_instances.leave(config)
    if not hasattr(config, "workerinput") and config.pluginmanager.hasplugin("dsession"):
        shared_instances.stop_shared(config)

"""The plugin that owns the pool of instances, and takes it through the steps of each test."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Generator
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import activation
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.session.current import is_forked, surroundings
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import given_settings, options
from pytest_flux.plugin.verdict import outcome
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory
    from pytest_flux.plugin.instances.sharing.pool import Pool
    from pytest_flux.plugin.verdict.phase import Phase

__tracebackhide__ = is_plain
_POOL = pytest.StashKey["Pool"]()
_STOP_ERRORS = pytest.StashKey[list[str]]()


def pool_of(config: pytest.Config) -> Pool:
    """The pool of this pytest process. It is created on first use."""
    if _POOL not in config.stash:
        activation.activate(config)
        # A conftest in a subdirectory may have set options during the collection.
        activation.register_by_options(config)
        config.hook.pytest_flux_first_request(config=config)
        # Start the fork server first, so that it does its imports while we do ours.
        _start_fork_server(config)
        from pytest_flux.plugin.instances.sharing.pool import Pool

        config.stash[_POOL] = Pool(config)
        activation.register_for_instances(config)
    return config.stash[_POOL]


def pool_if_any(config: pytest.Config) -> Pool | None:
    """The pool of this pytest process; None if no test has needed an instance yet."""
    return config.stash.get(_POOL, None)


def provide_instance(
    request: pytest.FixtureRequest, given: dict[str, Any], *, shared: bool, per_package: bool = False
) -> Generator[FluxInstance]:
    """The setup and teardown of an instance fixture. With ``per_package``, it ends with the package of its test."""
    pool = pool_of(request.config)
    from pytest_flux.plugin.instances.fixture_setup import provide

    return provide(pool, request, given, shared=shared, per_package=per_package)


def make_factory(config: pytest.Config) -> FluxInstanceFactory:
    """The value of the fixture ``flux_instance_factory``."""
    pool = pool_of(config)
    from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory

    return FluxInstanceFactory(pool, config)


def _start_fork_server(config: pytest.Config) -> None:
    from pytest_flux.launcher import forkserver
    from pytest_flux.launcher.spec import LaunchError

    forkserver.keep()
    if not uses_external_instances(config):
        # The first instance that needs the server will report these errors.
        with contextlib.suppress(OSError, LaunchError):
            forkserver.current()


def uses_external_instances(config: pytest.Config) -> bool:
    """Whether this process attaches to instances, or shares them with other processes."""
    return any(options.value_of(config, name) for name in ("uri", "attach", "shared", "keep_alive"))


# -- hooks


@pytest.hookimpl(tryfirst=True)
def pytest_flux_configure(config: pytest.Config) -> None:
    """Reject invalid options before any test runs."""
    given_settings.check(config)
    rundirs.make_parent(config)


@pytest.hookimpl(wrapper=True)
def pytest_flux_sessionstart(config: pytest.Config) -> Generator[None, object, object]:
    """Reject options with which every test with an instance would fail. Workers leave that to their controller."""
    result = yield
    is_given = any(options.value_of(config, name) for name in ("uri", "attach")) or given_settings.shape_of(config)
    if is_given and not hasattr(config, "workerinput"):
        from pytest_flux.plugin.instances.fixture_setup import check_run

        check_run(config)
    return result


def pytest_flux_before_setup(item: pytest.Item) -> None:
    """Prepare instances of wide scope for a test."""
    state = state_of(item.config)
    state.started, state.surroundings = time.time(), surroundings()
    if pool := pool_if_any(item.config):
        pool.before(item)


def pytest_flux_before_wide_fixture(request: pytest.FixtureRequest) -> None:
    """Restore instances before a fixture is set up again, for example with another parameter."""
    if pool := pool_if_any(request.config):
        pool.restorer.restore_before_fixture(request)


def pytest_flux_wide_fixture_ran(request: pytest.FixtureRequest) -> None:
    """Find out what the fixture has done to the instances that it has started or stopped."""
    if pool := pool_if_any(request.config):
        pool.roles.note_setup(request)
        pool.restorer.after_fixture_ran(request)


def pytest_flux_after_wide_fixture(request: pytest.FixtureRequest) -> None:
    """Make the fixture's changes the baseline for its tests."""
    if pool := pool_if_any(request.config):
        pool.restorer.extend_baselines(request)


def pytest_flux_after_teardown(item: pytest.Item, failed: bool) -> None:
    """Check what the test has left behind. Only ^C and ``pytest.exit()`` replace the error of a failed teardown."""
    try:
        if pool := pool_if_any(item.config):
            _finish_test(pool, item, failed=failed)
    except BaseException as error:
        if not failed or isinstance(error, (KeyboardInterrupt, pytest.exit.Exception)):
            raise


def _finish_test(pool: Pool, item: pytest.Item, *, failed: bool) -> None:
    if failed:
        for pooled in pool.used_by(item):
            # The report must show the instance as it was before it is restored.
            pool.stopper.announce_release(pooled, failed=True)
    # A forked process ends with this test, so it has no later report.
    is_last = is_forked(item.config)
    leaks = pool.after(item)
    for late in pool.stopper.collect(everything=is_last):
        if late.item is item or is_last:
            item.stash.setdefault(_STOP_ERRORS, []).append(late.text)
        else:
            outcome.fail_late(item.config, *late)
    if is_last:
        pool.close()
    pool.restorer.report_leaks(leaks)


def pytest_flux_add_facts(phase: Phase) -> None:
    """An instance that has stopped with an error fails the teardown."""
    errors = phase.item.stash.get(_STOP_ERRORS, [])
    phase.failures += [("flux: shutdown", text) for text in errors]
    errors.clear()


def pytest_flux_after_last_test(config: pytest.Config) -> None:
    """Wait for the instances that are stopping, because their errors must still affect the exit code."""
    if pool := pool_if_any(config):
        for late in pool.stopper.collect(everything=True):
            outcome.fail_late(config, *late)


@pytest.hookimpl(tryfirst=True)
def pytest_flux_close(config: pytest.Config) -> None:
    """Stop everything that is still running. ``pytest_flux.start()`` has a fork server, but no pool."""
    if pool := pool_if_any(config):
        pool.close()
    if forkserver := sys.modules.get("pytest_flux.launcher.forkserver"):
        forkserver.close()

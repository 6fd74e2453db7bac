"""The hooks between the parts of this plugin. They are internal; ``hooks.py`` has the public ones.

They are the only way to call a feature. A hook does nothing, or returns None, in a run that has not registered the
feature (``activation.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.instances.sharing.starter import Maker
    from pytest_flux.plugin.verdict.evidence import Evidence
    from pytest_flux.plugin.verdict.phase import Phase


# -- the session


def pytest_flux_before_conftests(config: pytest.Config, args: list[str]) -> None:
    """No conftest has been imported yet. Read options with ``options.early_value``."""


@pytest.hookspec(firstresult=True)
def pytest_flux_command(config: pytest.Config) -> int | None:
    """Carry out an option that runs no tests, and return the exit code."""


def pytest_flux_configure(config: pytest.Config) -> None:
    """Check the options, if the run has any of ours. This is repeated after conftests may have changed them."""


def pytest_flux_sessionstart(config: pytest.Config) -> None:
    """Act on the final options, if the run has any of ours."""


def pytest_flux_collect_name(collector: pytest.Module | pytest.Class, name: str, value: object) -> None:
    """The collection has found a name in a test module or class."""


def pytest_flux_after_last_test(config: pytest.Config) -> None:
    """No more tests will run. Errors can still affect the exit code."""


def pytest_flux_internal_error(config: pytest.Config) -> None:
    """Some plugin has raised a RuntimeError that ends the run. Raise UsageError if you know the cause."""


def pytest_flux_close(config: pytest.Config) -> None:
    """The run ends, and conftests have had their last hook."""


# -- a test


def pytest_flux_before_setup(item: pytest.Item) -> None:
    """A run of a test starts."""


def pytest_flux_before_wide_fixture(request: pytest.FixtureRequest) -> None:
    """A fixture that outlives the test is about to be set up."""


def pytest_flux_wide_fixture_ran(request: pytest.FixtureRequest) -> None:
    """The set-up of that fixture has returned, or raised an exception."""


def pytest_flux_after_wide_fixture(request: pytest.FixtureRequest) -> None:
    """That fixture has been set up."""


def pytest_flux_after_function_fixture(request: pytest.FixtureRequest) -> None:
    """A fixture that ends with the test has been set up."""


def pytest_flux_before_call(item: pytest.Item) -> None:
    """The test function is about to run."""


def pytest_flux_after_call(item: pytest.Item) -> None:
    """The test function has returned. An exception fails the test."""


def pytest_flux_after_teardown(item: pytest.Item, failed: bool) -> None:
    """The fixtures have been torn down. If that has ``failed``, do not replace its error."""


def pytest_flux_after_protocol(item: pytest.Item) -> None:
    """pytest has finished with a test."""


# -- an instance


def pytest_flux_first_request(config: pytest.Config) -> None:
    """A fixture needs the first instance of this process."""


@pytest.hookspec(firstresult=True)
def pytest_flux_needs_embedded(item: pytest.Item, settings: Settings) -> bool | None:
    """Return True if the markers of a test need embedded brokers for a fixture with these settings."""


@pytest.hookspec(firstresult=True)
def pytest_flux_adjust_settings(config: pytest.Config, settings: Settings) -> Settings | None:
    """Return other settings for the instance that a fixture is about to get."""


@pytest.hookspec(firstresult=True)
def pytest_flux_shared_maker(config: pytest.Config) -> Maker | None:
    """Return a function that attaches to an instance which several processes share."""


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """An instance has started, in any thread. This includes those of ``pytest_flux.start()``."""


@pytest.hookspec(firstresult=True)
def pytest_flux_holding(config: pytest.Config, pooled: PooledInstance) -> AbstractContextManager[object] | None:
    """Return a context manager that surrounds the time for which a fixture holds an instance."""


def pytest_flux_requested_again() -> None:
    """A wide fixture that holds an instance is requested again. That may change the roles of the test's instances."""


def pytest_flux_provided(pooled: PooledInstance) -> None:
    """A fixture has a new or reused instance ready for the current test."""


def pytest_flux_before_orderly_stop(
    config: pytest.Config, instance: FluxInstance, error: BaseException | None
) -> None:
    """The user's code, in any thread, is about to stop a running instance with ``stop()`` or a ``with`` block.

    ``error`` is the exception that is being handled. Do not keep it: its frames may own locks or ports.
    """


def pytest_flux_before_kill(item: pytest.Item, instance: FluxInstance) -> None:
    """``kill()`` is about to end a running instance, in any thread. Send no request: that would delay the crash."""


def pytest_flux_before_release(item: pytest.Item, pooled: PooledInstance, failed: bool) -> None:
    """A teardown, which may already have ``failed``, is about to give up an instance."""


def pytest_flux_before_restore(pooled: PooledInstance) -> None:
    """A reused instance is about to be restored, which purges its jobs."""


def pytest_flux_before_stop(config: pytest.Config, pooled: PooledInstance) -> None:
    """An instance is about to be stopped, replaced, or returned to its owner."""


# -- calls of the library that ``host.py`` passes on; ``_host.py`` describes them


def pytest_flux_history_started(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """An instance has started a new history of jobs."""


def pytest_flux_other_release(config: pytest.Config, line: str) -> None:
    """An instance may not have the release of flux-core that the user means, as ``line`` explains."""


def pytest_flux_block_ended(lifecycle: Lifecycle) -> None:
    """The ``with`` block of an instance has ended, in any thread."""


def pytest_flux_no_jobs_listed(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """The user's code has got an empty list from ``jobs`` or ``wait_all()``."""


def pytest_flux_looped_over_no_jobs(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """The user's code has begun a loop over an empty result of ``wait_all()``."""


def pytest_flux_before_disconnect(lifecycle: Lifecycle) -> None:
    """A stop or kill, in any thread, is about to close the connections to an instance. This may be repeated."""


def pytest_flux_started_by_call(config: pytest.Config, instance: FluxInstance) -> None:
    """A call such as ``flux_instance(size=4)`` is about to return this instance."""


def pytest_flux_environ_changed(read_before: Callable[[], Mapping[str, str]], is_over: Callable[[], bool]) -> None:
    """The library has changed ``os.environ`` until ``is_over()``. ``read_before()`` returns the earlier variables.

    They may hold secrets, and ``pytest --debug`` writes the arguments of hooks to a file.
    """


@pytest.hookspec(firstresult=True)
def pytest_flux_jobs_of_fixtures(config: pytest.Config, lifecycle: Lifecycle) -> set[int] | None:
    """Return the ids of the jobs that belong to fixtures which outlive the current test."""


@pytest.hookspec(firstresult=True)
def pytest_flux_admits_guests(config: pytest.Config) -> bool | None:
    """Return whether new brokers must tell the tested code from ``flux_instance.owner``."""


@pytest.hookspec(firstresult=True)
def pytest_flux_needs_replacement(config: pytest.Config) -> bool | None:
    """Return whether later tests need our replacement for Flux's C module."""


@pytest.hookspec(firstresult=True)
def pytest_flux_replacement_remedy(config: pytest.Config) -> str | None:
    """Return how the user can ask for that replacement."""


# -- the verdict on a setup, call or teardown; the first three take no wrappers (``verdict/guarded_calls.py``)


def pytest_flux_phase_ended(phase: Phase) -> None:
    """Stop watching the test. pytest has not made its report yet."""


def pytest_flux_add_facts(phase: Phase) -> None:
    """Add to ``phase`` what may affect its outcome."""


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """The outcome is final. Add what the user should see. This is not called for the hidden runs of bad days."""


def pytest_flux_logreport(config: pytest.Config, report: pytest.TestReport) -> None:
    """A report with data from ``Evidence`` is logged. With pytest-xdist, the controller gets those of all workers."""

"""In an instance from ``--flux-uri`` or ``--flux-attach``, keep faults away from the jobs that are not the test's.

A mark proves that a job is ours (``leftover_jobs.py``). But the program of a wide fixture may submit during any test,
so the mark does not tell which of our jobs ``job=3`` counts.

Job ids increase, so we ask for the highest one at the start of the run, of each test with an instance, and around the
setup of each wide fixture. Times would not do: the instance may have a virtual clock, or run on another host. The
connection is our own, because fixtures can submit through an inherited ``FLUX_URI`` before any test has attached.

``job=3`` leaves out the jobs of other pytest-xdist workers, of finished tests, and of fixtures that the test does not
request.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.client import waiting
from pytest_flux.instance.connections import Connections
from pytest_flux.instance.fault_injection.known_jobs import Selection
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.attached.leftover_jobs import AttachedJobs
from pytest_flux.plugin.session import current, definitions, pytest_private, users_flux
from pytest_flux.plugin.settings import options

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

_WORKER_KEY = "flux-job-selection"
_TIMEOUT = 5.0


@pytest.hookimpl(tryfirst=True)
def pytest_flux_before_conftests(config: pytest.Config) -> None:
    """Start before a conftest can submit a job. Start again if one has changed the instance."""
    uri = options.early_value(config, "uri")
    if not uri and options.early_value(config, "attach"):
        uri = users_flux.enclosing_uri(config)
    if earlier := activation.find(config, JobSelection):
        if earlier.uri == uri:
            return
        activation.unregister(config, JobSelection)
    if uri and not getattr(pytest_private.early_options(config), "help", False):
        activation.register(config, JobSelection(config, uri))
        activation.plugin_of(config, AttachedJobs).own_jobs_in(uri)


pytest_flux_sessionstart = pytest_flux_first_request = pytest_flux_before_conftests


class _OfRequestedFixtures:
    """A view of the ranges that have numbers in the current test, which may still request further fixtures."""

    def __init__(self, config: pytest.Config, ranges: dict[pytest.FixtureRequest | None, range]) -> None:
        self._config = config
        self._ranges = ranges

    def __iter__(self) -> Iterator[range]:
        item = current.current_item(self._config)
        requested = () if item is None else pytest_private.requested_fixtures(item)
        return (
            ids for request, ids in self._ranges.copy().items() if request is None or request.fixturename in requested
        )


class JobSelection:
    """The ranges of job ids in the instance at ``uri``. An id is None if we do not know it."""

    def __init__(self, config: pytest.Config, uri: str) -> None:
        self.uri = uri
        self._connections = Connections()
        config.add_cleanup(self._connections.close)
        self._has_failed = False
        self._before_run = self._ask()
        self._before_test: int | None = None
        self._before_fixture: dict[pytest.FixtureRequest, int] = {}
        # The key None stands for the jobs that conftests have submitted before the first test.
        self._of_fixtures: dict[pytest.FixtureRequest | None, range] = {}
        self._of_requested = _OfRequestedFixtures(config, self._of_fixtures)

    def _ask(self) -> int | None:
        """The highest id so far. After an error, do not make further tests wait, unless they attach."""
        if not self._has_failed:
            # The fixture reports an instance that it cannot reach.
            with waiting.real_time, suppress(OSError, ValueError):
                flux = self._connections.get(self.uri, _TIMEOUT, as_owner=True)
                return int(flux.rpc("job-manager.getinfo", nodeid=0).get()["max_jobid"])
        self._has_failed = True
        self._connections.close_own()
        return None

    def _submitted_since(self, earlier: int | None) -> range:
        if earlier is None or (highest := self._ask()) is None:
            return range(0)
        return range(earlier + 1, highest + 1)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
        """Tell a worker where the run has started."""
        node.workerinput[_WORKER_KEY] = {self.uri: self._before_run}

    def pytest_configure(self, config: pytest.Config) -> None:
        """In a worker, use the controller's value."""
        self._before_run = getattr(config, "workerinput", {}).get(_WORKER_KEY, {}).get(self.uri, self._before_run)

    def pytest_collection_finish(self) -> None:
        """The jobs so far belong to the whole run."""
        self._of_fixtures[None] = self._submitted_since(self._before_run)

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_before_setup(self, item: pytest.Item) -> None:
        """Start the numbers of a test before its first fixture."""
        self._before_test = self._ask() if definitions.has_flux_fixture(item) else None

    def pytest_flux_before_wide_fixture(self, request: pytest.FixtureRequest) -> None:
        """Note where the jobs of a fixture start."""
        if (highest := self._ask()) is not None:
            self._before_fixture[request] = highest

    def pytest_flux_wide_fixture_ran(self, request: pytest.FixtureRequest) -> None:
        """The jobs of a fixture keep their numbers until it is torn down."""
        if ids := self._submitted_since(self._before_fixture.pop(request, None)):
            self._of_fixtures[request] = ids
            request.addfinalizer(partial(self._of_fixtures.pop, request, None))

    def pytest_flux_after_start(self, instance: FluxInstance) -> None:
        """Protect the earlier jobs before any hook or fixture can plan a fault."""
        if instance.lifecycle.selection is None:
            self._select(instance)

    def pytest_flux_provided(self, pooled: PooledInstance) -> None:
        """Start the numbers again, unless the tests build on each other."""
        if not pooled.keeps_state:
            self._select(pooled.instance)

    def _select(self, instance: FluxInstance) -> None:
        lifecycle = instance.lifecycle
        if (own := lifecycle.history.own_jobs) is None:
            return

        def is_own(jobid: int) -> bool:
            return own.has(lifecycle.client, jobid)

        self._has_failed = False
        if self._before_test is None:
            self._before_test = self._ask()
        if self._before_run is None:
            self._before_run = self._before_test
        if lifecycle.uri == self.uri and self._before_run is not None and self._before_test is not None:
            lifecycle.selection = Selection(is_own, self._before_run, self._before_test, self._of_requested)
        else:
            # For example, a fixture has changed FLUX_URI. Only the jobs from now on count.
            highest = lifecycle.run.highest_jobid()
            lifecycle.selection = Selection(is_own, highest, highest)

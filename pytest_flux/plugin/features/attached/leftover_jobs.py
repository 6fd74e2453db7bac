"""In an instance from ``--flux-uri`` or ``--flux-attach``, cancel the jobs that a test or fixture leaves behind.

The instance also runs the user's real jobs, so only a mark proves that a job is ours (``history/own_jobs.py``). Each
test and each wide fixture has one. It is in ``os.environ`` even outside ``environ()``, because a fixture's block may
span several tests, and without isolation any code can submit through the inherited ``FLUX_URI``.

A mark expires when its jobs would end in an instance of our own: with the test or the wide fixture, or with the
``restore=False`` instance that either has used. All other marks expire with the run, which also covers Ctrl-C, and
the workers of pytest-xdist that have crashed.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.client import waiting
from pytest_flux.client.own_requests import own_requests
from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.environment import environ_changes
from pytest_flux.instance.connections import Connections
from pytest_flux.instance.history.own_jobs import VARIABLE, OwnJobs, Submitter, new_mark
from pytest_flux.instance.job_sync import GRACE, begin_cancel, time_left
from pytest_flux.plugin.instances.sharing.late_fixtures import depends_on
from pytest_flux.plugin.session import current
from pytest_flux.plugin.settings import options
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import CLEANUP
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

_WORKER_KEY = "flux-attached-jobs"
_TIMEOUT = 10.0
_NOTE = "left behind by a test; to keep such jobs, pass --flux-keep-jobs to pytest"


class _Instance:
    """Our jobs in the instance at ``uri``. The connection is our own, because a test may have closed its one."""

    def __init__(self, uri: str, submitter: Submitter) -> None:
        self.own = OwnJobs(submitter)
        self.connections = Connections()
        self.is_known = False
        self._uri = uri
        # The jobs that need no further look.
        self._settled: set[int] = set()
        # The fixture reports an instance that it cannot reach.
        with waiting.real_time, suppress(OSError, ValueError):
            self._settled.update(self._connect().jobs.last("[:]"))
            self.is_known = True

    def _connect(self) -> Flux:
        return self.connections.get(self._uri, _TIMEOUT, as_owner=True)

    def cancel(self, expired: set[str]) -> None:
        """Cancel the jobs that belong to these marks, and give them a moment to stop. Raises OSError."""
        with waiting.real_time, own_requests():
            flux = self._connect()
            # The newest job comes first, so it cannot start on the resources of an older one.
            ids = [jobid for jobid in flux.jobs.last("[:]") if jobid not in self._settled]
            ids = [jobid for jobid in ids if expired.intersection(self.own.owners_of(flux, jobid))]
            active = list(_active(flux, ids))
            begin_cancel(flux, active, _NOTE)
            self._settled.update(ids)
            deadline = time.monotonic() + GRACE
            for jobid in active:
                with suppress(TimeoutError, FluxError):
                    flux.jobs.result(jobid, time_left(deadline))


def _active(flux: Flux, ids: list[int]) -> Iterator[int]:
    """The jobs that have not finished. Cancelling one in its epilog would change its result."""
    requests = [flux.rpc("job-list.list-id", {"id": jobid, "attrs": ["state"]}) for jobid in ids]
    for jobid, request in zip(ids, requests, strict=True):
        # The job may have been purged.
        with suppress(FluxError):
            if request.get()["job"]["state"] < CLEANUP:
                yield jobid


class AttachedJobs:
    """The plugin that hands out the marks, and cancels the jobs of those that have expired."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._inherited = os.environ.get(VARIABLE)
        self._submitter = Submitter()
        self._instances: dict[str, _Instance] = {}
        self._of_test = self._submitter.root
        # The wide fixtures that are being set up, the innermost last.
        self._of_fixtures: dict[pytest.FixtureRequest, str] = {}
        # The instances that the test has used; true for those that it has not released.
        self._used: dict[PooledInstance, bool] = {}
        # The marks that last as long as an instance with restore=False.
        self._of_steps: dict[PooledInstance, set[str]] = {}
        # A program may still submit with an expired mark, so these are never forgotten.
        self._expired: set[str] = set()
        self._bindings = Replacements({"flux.job.submit": self._submitter.binding_places}, keeps_patches=True)
        self._bindings.apply()
        self._switch()
        # Unlike a hook, this also runs if a conftest cannot be imported.
        config.add_cleanup(self._close)

    def own_jobs_in(self, uri: str) -> OwnJobs:
        """Return our jobs in an instance, and cancel them there from now on."""
        if uri not in self._instances:
            self._instances[uri] = _Instance(uri, self._submitter)
        return self._instances[uri].own

    # -- handing out marks

    def _switch(self) -> None:
        self._submitter.current = next(reversed(self._of_fixtures.values()), self._of_test)
        environ_changes.assign(VARIABLE, self._submitter.current)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
        """Let a worker's faults select the jobs of our conftests."""
        node.workerinput[_WORKER_KEY] = self._submitter.root

    def pytest_configure(self, config: pytest.Config) -> None:
        """In a worker, learn the controller's mark."""
        self._submitter.of_controller = getattr(config, "workerinput", {}).get(_WORKER_KEY)

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_history_started(self, lifecycle: Lifecycle) -> None:
        """Let the instance use our marks."""
        if lifecycle.history.own_jobs is not None:
            lifecycle.history.own_jobs = self.own_jobs_in(lifecycle.uri)

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_before_setup(self) -> None:
        """Give the test a mark."""
        self._of_test, self._used = new_mark(self._submitter.root), {}
        self._switch()

    @pytest.hookimpl(trylast=True)
    def pytest_flux_before_wide_fixture(self, request: pytest.FixtureRequest) -> None:
        """Give the fixture a mark. It expires after the fixture's teardown, but before its faults end."""
        mark = self._of_fixtures[request] = new_mark(self._submitter.root)
        request.addfinalizer(partial(self._expire, [mark]))
        self._switch()

    def pytest_flux_wide_fixture_ran(self, request: pytest.FixtureRequest) -> None:
        """Return to the mark of the fixture's caller."""
        if (mark := self._of_fixtures.pop(request, None)) is None:
            return
        self._switch()
        for pooled, marks in self._of_steps.items():
            if pooled.request is request or depends_on(request, pooled):
                marks.add(mark)

    def pytest_flux_provided(self, pooled: PooledInstance) -> None:
        """Note that the test uses an instance."""
        self._used[pooled] = True
        if pooled.keeps_state:
            self._of_steps.setdefault(pooled, set()).add(self._of_test)

    # -- cancelling

    @pytest.hookimpl(trylast=True)
    def pytest_flux_before_stop(self, pooled: PooledInstance) -> None:
        """Cancel the jobs of an instance with ``restore=False``."""
        marks = self._of_steps.pop(pooled, set())
        # The faults of the instance end now, which would start the jobs that they have held back.
        has_faults = pooled.instance.lifecycle.injected.faults is not None
        is_last = [each for each, is_held in self._used.items() if is_held] == [pooled]
        if has_faults and is_last and current.is_teardown(self._config):
            marks.add(self._of_test)
        if pooled in self._used:
            self._used[pooled] = False
        self._expire(marks)

    @pytest.hookimpl(trylast=True)
    def pytest_flux_after_teardown(self) -> None:
        """Cancel the test's jobs. Tests that request no instance may build on each other, so theirs stay."""
        mark, self._of_test = self._of_test, self._submitter.root
        self._switch()
        if self._used:
            self._expire([mark])

    def _expire(self, marks: Iterable[str]) -> None:
        if ending := set(marks).difference(*self._of_steps.values()):
            self._expired |= ending
            for instance in self._instances.values():
                # The next teardown tries again, and the end of the run reports the error.
                with suppress(OSError, ValueError):
                    self._cancel(instance, self._expired)

    def _cancel(self, instance: _Instance, expired: set[str]) -> None:
        if not options.early_value(self._config, "keep_jobs"):
            instance.cancel(expired)

    def _close(self) -> None:
        self._bindings.undo()
        environ_changes.assign(VARIABLE, self._inherited)
        for uri, instance in self._instances.items():
            try:
                self._cancel(instance, {self._submitter.root})
            except (OSError, ValueError) as error:
                if instance.is_known:
                    text = f"the jobs of the tests may still be running in {uri}: {error}; see `flux jobs`"
                    print(f"flux: {text}", file=sys.stderr)
            finally:
                instance.connections.close()

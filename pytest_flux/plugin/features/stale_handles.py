"""Explain the failure of a test whose code uses a ``flux.Flux`` handle that it has kept from an earlier test.

Many tools open one handle per process. The earlier instance may have stopped, be stopping, or be idle in the pool, so
the symptoms vary. We therefore look at where requests went, which only our bindings record.
"""

from __future__ import annotations

import sys
import weakref
from typing import TYPE_CHECKING, NamedTuple

import pytest

from pytest_flux.findings import Finding
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.verdict.phase import Phase

_REMEDY = "reset the tested code's saved handle for each test"


class _Start(NamedTuple):
    instance: weakref.ref[FluxInstance]
    pid: int
    time: float
    nodeid: str


_STARTS = pytest.StashKey[dict[str, _Start]]()
"""The last instance that a test has started in each run directory."""


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Record which test has started an instance."""
    item, pid = current.current_item(config), instance.lifecycle.pid
    if item is not None and pid is not None and instance.is_running:
        starts, rundir = config.stash.setdefault(_STARTS, {}), instance.lifecycle.rundir
        # A `with` statement starts a running instance again.
        if rundir not in starts or starts[rundir].pid != pid:
            starts[rundir] = _Start(weakref.ref(instance), pid, time.time(), item.nodeid)


def pytest_flux_add_facts(phase: Phase) -> None:
    """Report the requests of this test that an older handle has sent to none of the test's instances."""
    wire = sys.modules.get("pytest_flux.embedded.bindings.wire")
    # A wide fixture may use its own handle when it is torn down.
    if wire is None or phase.when == "teardown":
        return
    config = phase.item.config
    for uri, (sent, opened) in getattr(wire, "last_uses", {}).copy().items():
        if opened < state_of(config).started <= sent:
            start = config.stash.get(_STARTS, {}).get(os.path.dirname(uri.removeprefix("local://")))
            if start is not None and _is_stale(start, opened, phase.item):
                # If the directory has been reused, we no longer know the earlier test.
                origin = f"\nthat instance was started for {start.nodeid}" if start.time <= opened else ""
                fact = f"the test has used a Flux handle that belongs to the instance of an earlier test{origin}"
                remedy = _REMEDY
                if options.value_of(config, "scope") != "session":
                    remedy += ", or reuse one instance with --flux-scope=session"
                phase.findings.append(Finding("stale-handle", fact, remedy, is_blamed=True))


def _is_stale(start: _Start, opened: float, item: pytest.Item) -> bool:
    instance = start.instance()
    if instance is None or opened < start.time:
        return True
    # Tests may share an instance of start() in ways that we cannot see.
    is_shared = instance.is_running and not instance.lifecycle.is_of_fixture
    return not is_shared and instance not in used_instances.instances_of(item)

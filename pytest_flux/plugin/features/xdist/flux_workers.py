"""``--flux-workers``: the pytest-xdist hooks that run workers as tasks of a Flux job (see worker_job.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings import options
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.plugin.features.xdist.worker_job import FluxWorkers

ADDRESS = "flux_workers"
"""The key in ``workerinput`` for the address of the controller."""

_WORKERS = pytest.StashKey["FluxWorkers"]()


def pytest_flux_configure(config: pytest.Config) -> None:
    """Raise UsageError if ``--flux-workers`` is used wrongly."""
    if ADDRESS in getattr(config, "workerinput", {}):
        _adapt_to_host(config)
    if hasattr(config, "workerinput") or not options.value_of(config, "workers"):
        if options.value_of(config, "workers_args") and not options.value_of(config, "workers"):
            raise pytest.UsageError("--flux-workers-args requires --flux-workers")
        return
    # The plugin's name depends on how it was loaded, so look for its option.
    if not hasattr(config.option, "numprocesses"):
        raise pytest.UsageError("--flux-workers: pytest-xdist is not installed")
    # `-n0` is valid: it turns workers off.
    if config.getoption("numprocesses", None) is None and not config.getoption("tx", None):
        raise pytest.UsageError("--flux-workers: missing number of workers; add -n N, or -n auto to use all cores")


def _workers_of(config: pytest.Config) -> FluxWorkers | None:
    """The workers that are tasks of a job; None if workers are local processes. Raises UsageError."""
    if hasattr(config, "workerinput") or not options.value_of(config, "workers"):
        return None
    workers = config.stash.get(_WORKERS, None)
    if workers is None:
        from pytest_flux.plugin.features.xdist.worker_job import FluxWorkers, uri_of

        workers = config.stash[_WORKERS] = FluxWorkers(config, uri_of(config))
    return workers


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int | None:
    """The number of workers for ``-n auto``; None without ``--flux-workers``."""
    workers = _workers_of(config)
    return None if workers is None else workers.count_cores()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config: pytest.Config, specs: Sequence[Any]) -> None:
    """Start a worker for each of these specs."""
    workers = _workers_of(config)
    if workers is not None:
        workers.start(pytest_private.gateway_group(config), specs)


@pytest.hookimpl(optionalhook=True)
def pytest_handlecrashitem(report: Any) -> None:  # noqa: ANN401 - with what pytest-xdist adds
    """Add what we know about the worker to the report of its crash."""
    node = pytest_private.worker_of(report)
    workers: Any = None if node is None else node.config.stash.get(_WORKERS, None)
    if workers is not None:
        workers.explain(pytest_private.gateway_of(node).id, report)


def invite(config: pytest.Config, workerinput: dict[str, Any]) -> bool:
    """If workers are tasks of a job, give one of them the controller's address and return True."""
    workers = config.stash.get(_WORKERS, None)
    if workers is not None:
        workerinput[ADDRESS] = workers.address
    return workers is not None


def pytest_flux_close(config: pytest.Config) -> None:
    """Stop the job in which the workers run, if there is one."""
    workers = config.stash.get(_WORKERS, None)
    if workers is not None:
        workers.close()


def _adapt_to_host(config: pytest.Config) -> None:
    """A worker may run on a host that lacks the parent of ``--basetemp``, and whose broker has another socket."""
    option: Any = config.option
    if option.basetemp and not os.path.isdir(os.path.dirname(option.basetemp)):
        option.basetemp = None
    if uri := options.value_of(config, "uri"):
        from pytest_flux.plugin.session import users_flux

        option.flux_uri = users_flux.enclosing_uri(config) or uri

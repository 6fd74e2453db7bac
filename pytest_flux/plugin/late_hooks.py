"""The hooks that are only registered when the plugin becomes active, because no other run needs them.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

import pytest

from pytest_flux.plugin.features.xdist import flux_workers, groups, shared_instances
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session import terminal
from pytest_flux.plugin.settings import options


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


def pytest_enter_pdb(config: pytest.Config) -> None:
    """When a test enters the debugger, show how to attach to its instances from another terminal."""
    pool = run.pool_if_any(config)
    if pool is not None:
        in_use = filter(None, [*pool.held, pool.enclosing])
        terminal.show_in_debugger(config, [(held.name, held.instance) for held in in_use])


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:  # noqa: ANN401
    """List the instances that were kept alive."""
    if options.value_of(config, "keep_alive"):
        from pytest_flux.plugin.instances.sharing import kept_summary

        kept_summary.list_kept(terminalreporter)

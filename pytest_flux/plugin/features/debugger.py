"""When a test enters the debugger, show how to attach to its instances from another terminal."""

from __future__ import annotations

import pytest

from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session.terminal import attach_command


def pytest_enter_pdb(config: pytest.Config) -> None:
    """Print a command for each instance."""
    pool, terminal = run.pool_if_any(config), config.pluginmanager.get_plugin("terminalreporter")
    if pool is not None and terminal is not None:
        for pooled in filter(None, [*pool.held, pool.enclosing]):
            if pooled.instance.is_running:
                terminal.write_line(f"flux: {pooled.name}: {attach_command(pooled.instance.uri)}")

"""The owner of the `flux` command that the instances of a pytest process share (``instance/run_command.py``)."""

from __future__ import annotations

from contextlib import suppress

import pytest

from pytest_flux.environment import dead_uri
from pytest_flux.environment.ownership.rule import variable_of
from pytest_flux.instance.run_command import RunCommand
from pytest_flux.plugin import activation
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system.directories import should_avoid_as_pattern
from pytest_flux.system.unpatched import os

_COMMAND = pytest.StashKey[RunCommand]()


def command_of(config: pytest.Config) -> RunCommand | None:
    """The command, which is created on first use. If that fails, return None: each instance then uses its own."""
    command = config.stash.get(_COMMAND, None)
    if command is not None and command.exists():
        return command
    # The address leaks into the environment of jobs, so only a run that needs it gets it.
    default_uri = dead_uri.ISOLATED if state_of(config).is_isolated and users_flux.system_uri(config) else None
    # Use the TMPDIR with which pytest was started. The present one may be removed after the current test.
    for parent in (variable_of(os.getpid(), "TMPDIR"), "/tmp"):
        if os.path.isabs(parent) and os.pathsep not in parent and not should_avoid_as_pattern(parent):
            with suppress(OSError):
                command = config.stash[_COMMAND] = RunCommand(parent, default_uri, _python_of(config))
                config.add_cleanup(command.close)
                return command
    return None


def _python_of(config: pytest.Config) -> str | None:
    """The command outlives the current test, which may have patched sys.executable, even around a whole session."""
    outermost = activation.configs[0] if activation.configs else config
    python = state_of(outermost).executable
    # A test module may have patched it on import, even with a mock that isinstance() takes for a string.
    is_string = issubclass(type(python), str)
    return python if is_string and python and os.path.exists(python) else None


def remove_command(config: pytest.Config) -> None:
    """Remove the command now. The processes of pytest-forked exit without pytest's cleanup."""
    if _COMMAND in config.stash:
        config.stash[_COMMAND].close()

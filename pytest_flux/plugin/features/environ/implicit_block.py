"""The block of ``environ()`` that we open for a test or one of its fixtures. It moves from instance to instance."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from pytest_flux.environment import child_environment, dead_uri, environ_changes
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.instance import environ_blocks
from pytest_flux.launcher.engine import is_installed
from pytest_flux.plugin.features.environ import dead_values
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system.unpatched import os, shutil

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings

__tracebackhide__ = True


class ImplicitBlock:
    """It changes nothing until its first move."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._stack = ExitStack()
        self._change: environ_changes.Change | None = None
        self._settings: Settings | None = None
        self._earlier_uris: set[str] = set()

    def is_at(self, instance: FluxInstance) -> bool:
        """Whether this block gives the process the instance. It follows a restart, but not to other settings."""
        if environ_changes.open_blocks()[-1:] != [self._change] or self._settings != instance.settings:
            return False
        return instance.is_running and instance_uri(os.environ) == instance.uri

    def has_seen(self, uri: str) -> bool:
        """Whether the block has set or replaced this address."""
        return uri in self._earlier_uris or (self._change is not None and uri in self._change.assigned.values())

    def move_to(self, instance: FluxInstance) -> None:
        """Let plain commands reach an instance, or fail if that has stopped."""
        if not instance.is_running:
            self.move_nowhere(instance)
            return
        mocks = _directory_of_mock(self._config)

        def make_environ() -> dict[str, str]:
            environ = instance._entered(os.environ)
            if mocks is not None:
                child_environment.contribute(environ, "flux", mocks)
            return environ

        try:
            instance.lifecycle.run.variables()
        except OSError:
            # The test has killed rank 0.
            self.move_nowhere(instance)
        else:
            self._replace(instance, make_environ)
            self._settings = instance.settings

    def move_nowhere(self, stopped: FluxInstance) -> None:
        """Let plain commands fail, instead of reaching an enclosing instance."""
        self._replace(stopped, _without_instance)
        self._settings = None

    def _replace(self, instance: FluxInstance, make_environ: Callable[[], dict[str, str]]) -> None:
        self._earlier_uris.add(instance_uri(os.environ))
        # The old block ends last, so that no thread sees the user's address in between.
        with self._stack.pop_all():
            block = environ_blocks.entering(instance.lifecycle, make_environ, is_implicit=True)
            self._change = self._stack.enter_context(block)

    def close(self) -> None:
        """Restore the environment."""
        self._stack.close()
        dead_values.keep_present(self._config)


def _without_instance() -> dict[str, str]:
    """Keep the `flux` command, whose error gives the reason, and the mark with which programs end at the teardown."""
    environ = environ_changes.outside_implicit_blocks(os.environ) | {"FLUX_URI": dead_uri.STOPPED}
    if STARTED_BY in os.environ:
        environ[STARTED_BY] = os.environ[STARTED_BY]
    if (command := shutil.which("flux")) and not shutil.which("flux", path=environ.get("PATH", os.defpath)):
        child_environment.contribute(environ, "flux", os.path.dirname(command))
    return environ


def _directory_of_mock(config: pytest.Config) -> str | None:
    """The directory of the first `flux` on PATH, if the suite has put it there and it is no installed Flux."""
    inherited = os.fsdecode(state_of(config).search_path)
    if os.environ.get("PATH") == inherited:
        return None
    command = shutil.which("flux", path=environ_changes.outside_blocks().get("PATH", os.defpath))
    if command is None or os.path.dirname(command) in inherited.split(os.pathsep) or is_installed(command):
        return None
    return os.path.dirname(command)

"""What a sandbox needs to know about the pytest run."""

from __future__ import annotations

import pytest

from pytest_flux.plugin.session import pytest_private


def directories_of(config: pytest.Config) -> tuple[list[str], list[str]]:
    """The directories of the project, which stay readable, and pytest's temporary ones, which stay writable."""
    factory = pytest_private.tmp_path_factory(config)
    return [str(config.rootpath)], [] if factory is None else [str(factory.getbasetemp())]

"""Keep the MPI variables that a conftest has set: workers inherit them, and would take them for a launcher's."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.environment import mpi_variables

_INPUT = "flux_mpi_settings"


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
    """Tell a worker which variables are the user's."""
    node.workerinput[_INPUT] = mpi_variables.chosen_names()


def pytest_flux_configure(config: pytest.Config) -> None:
    """In a worker, let these variables reach jobs."""
    mpi_variables.forget(getattr(config, "workerinput", {}).get(_INPUT, ()))

"""The test module of an inner session: the scenario of a row, twice."""

import ast
import contextlib
from pathlib import Path

import clients
import pytest
import scenarios

import pytest_flux

ROW, SETTINGS = ast.literal_eval(Path("row.txt").read_text())

if ROW["fixture"] == "custom":
    flux = pytest_flux.flux_instance(**SETTINGS)
elif ROW["fixture"] in ("factory", "module_factory"):

    @pytest.fixture(scope="function" if ROW["fixture"] == "factory" else "module")
    def flux(flux_instance_factory):
        return flux_instance_factory(**SETTINGS)

elif ROW["fixture"] == "call":

    @pytest.fixture
    def flux(flux_instance):
        return flux_instance(**SETTINGS)

else:
    pytestmark = pytest.mark.flux(**SETTINGS)

    @pytest.fixture
    def flux(flux_instance):
        return flux_instance


@pytest.fixture
def client(flux):
    with contextlib.closing(getattr(clients, ROW["client"].title())(flux)) as client:
        yield client


@pytest.mark.parametrize("turn", [1, 2])
def test_scenario(flux, client, tmp_path, turn):
    with flux.clock.follow() if ROW["clock"] == "follow" else contextlib.nullcontext():
        getattr(scenarios, ROW["scenario"])(flux, client, tmp_path)

"""The test module of an inner session: the scenario of a row, twice."""

import ast
import contextlib
import os
from pathlib import Path

import bystanders
import clients
import pytest
import scenarios

import pytest_flux
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.plugin import activation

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


@pytest.fixture(scope="session")
def bystander():
    yield from getattr(bystanders, ROW["bystander"])()


@pytest.mark.parametrize("turn", [1, 2])
def test_scenario(flux, client, tmp_path, request, turn):
    if ROW["bystander"] != "nobody":
        with flux.environ():
            request.getfixturevalue("bystander")()
    if ROW["scenario"] == "stall":
        from pytest_flux.plugin.features.stuck.hooks import StuckTests

        # As a setting, a short timeout would also apply to the start of the bystander.
        activation.find(request.config, StuckTests)._watch._stall_timeout = 0.3
    if ROW["environ"] != "outside":
        assert instance_uri(os.environ) == flux.uri
    stretch = {"follow": False, "stretch": "5s"}.get(ROW["clock"])
    with flux.clock.follow(stretch=stretch) if stretch is not None else contextlib.nullcontext():
        getattr(scenarios, ROW["scenario"])(flux, client, tmp_path)

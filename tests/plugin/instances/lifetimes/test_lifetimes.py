"""A few seeded projects on each broker. ``python -m tests.plugin.instances.lifetimes`` runs many more."""

import pytest

from pytest_flux.protocol import release_policy
from tests.plugin.instances.lifetimes.judge import judge
from tests.plugin.instances.lifetimes.layers import LayerGenerator, judge_layers
from tests.plugin.instances.lifetimes.projects import Generator

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("pytester")]


@pytest.mark.parametrize("number", range(8))
def test_on_embedded_brokers(template, number):
    wrong, output = judge(Generator(f"1/{number}").project(), template, "embedded")
    assert not wrong, output


@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("number", [0, 1, 5, 7])
def test_layered_fixtures(template, engine, number):
    wrong, output = judge_layers(LayerGenerator(f"1/{number}").project(), template, engine)
    assert not wrong, output


@pytest.mark.system_flux
@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("engine", ["system"], indirect=True)
def test_on_real_brokers(template, engine):
    wrong, output = judge(Generator("1/0").project(), template, engine)
    assert not wrong, output

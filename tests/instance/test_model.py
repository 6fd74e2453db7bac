"""Sequences of public calls agree with the model of the manual. ``MODEL_SEQUENCES=300`` runs more of them."""

import os

import pytest

from tests.instance.model import Sequence

QUICK = 3
COUNT = int(os.environ.get("MODEL_SEQUENCES", "30"))
SEEDS = [pytest.param(seed, marks=[] if seed < QUICK else [pytest.mark.slow]) for seed in range(COUNT)]

# The end of a `with` block returns to this instance.
pytestmark = pytest.mark.usefixtures("flux_instance")


@pytest.mark.parametrize("seed", SEEDS)
def test_sequence(seed, flux_instance_factory, tmp_path):
    Sequence(seed, flux_instance_factory, tmp_path, "embedded").play()


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.parametrize("engine", ["system"], indirect=True)
@pytest.mark.parametrize("seed", range(COUNT // 10))
def test_sequence_on_real_brokers(seed, engine, flux_instance_factory, tmp_path):
    Sequence(seed, flux_instance_factory, tmp_path, engine).play()

"""The embedded scheduler makes the decisions that Fluxion 0.54 was recorded to make (see workloads.py)."""

import json
from pathlib import Path

import pytest

from tests.embedded.broker.fluxion.workloads import POLICIES, case_of, play

RECORDED = json.loads(Path(__file__).with_name("recorded.json").read_text())


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [name if case_of(name)[1:] in POLICIES else pytest.param(name, marks=pytest.mark.slow) for name in RECORDED],
)
def test_recorded_workload(name):
    assert list(play([case_of(name)], "embedded")) == [RECORDED[name]]

"""Each generator with a fixed seed, and ten times as many inputs from ``GENERATED_SEED`` as a soak."""

import os

import pytest

from tests.parity.generated import harness, kinds

pytestmark = [pytest.mark.system_flux, pytest.mark.slow]


@pytest.mark.parametrize("kind", kinds.KINDS)
@pytest.mark.parametrize(
    ("seed", "factor"),
    [
        pytest.param("0", 1, id="fixed"),
        pytest.param(os.environ.get("GENERATED_SEED", "1"), 10, id="soak", marks=pytest.mark.soak),
    ],
)
def test_same_verdicts(system_flux, kind, seed, factor):
    generator = kinds.load(kind)
    lines = [f"python -m tests.parity.generated {kind} --seed {seed}"]
    comparisons = harness.compare(generator, seed, range(generator.count * factor), system_flux, {})
    if harness.report(comparisons, lines.append):
        pytest.fail("\n".join(lines), pytrace=False)

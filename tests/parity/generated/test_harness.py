"""The harness reports unknown differences as scripts, and reuses the results of the real Flux."""

import pytest

from tests.parity.generated.harness import Comparison, Generator, Result, compare, report

GENERATOR = Generator(
    generate=lambda random: [f"echo {random.random()} >file", "cat file; flux version | grep -c embedded"],
    verdict=lambda steps, results: [result.stdout for result in results],
    count=1,
    settings={"size": 1},
)


def test_report():
    generator = GENERATOR._replace(known_difference=lambda steps, *_: "fewer hops" if steps == ["ping"] else None)
    good, bad = [Result(0, "yes", "")], [Result(1, "no", "an error")]
    rows = [(["same"], good, good), (["ping"], good, bad), (["other"], bad, good), (["same"], good, good)]
    lines = []
    assert report([Comparison(generator, number, *row) for number, row in enumerate(rows)], lines.append) == [2]
    script, *summary = lines
    assert [line for line in script.splitlines() if not line.startswith("#")] == ["other"]
    assert "# -['no']\n# +['yes']\n# real: an error" in script
    assert summary == [
        "4 inputs with 4 steps, of which Flux accepts 75%",
        "1 with the known difference 'fewer hops'",
        "1 with an unknown difference",
    ]


@pytest.mark.slow
@pytest.mark.system_flux
def test_input_runs_again_with_the_cached_result(system_flux):
    cache = {}
    first, second = compare(GENERATOR, "seed", range(2), system_flux, cache)
    assert first.steps != second.steps
    assert second.real[1].stdout.split() == [second.steps[0].split()[1], "0"]
    assert second.differs()
    (again,) = compare(GENERATOR, "seed", [1], system_flux, cache)
    assert again == second
    assert again.real is second.real

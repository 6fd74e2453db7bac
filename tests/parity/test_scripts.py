"""A hundred short scripts with servers, signals, batch jobs, crashes: the result is the same on both engines."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from tests.parity.differences import DIFFERENCES
from tests.parity.instances import Engine
from tests.parity.scripting import DIRECTORY, Script, read, run

QUICK = "quick"
"""The file whose scripts are no slow tests."""

SCRIPTS = [
    pytest.param(script, id=script.title, marks=() if path.stem == QUICK else pytest.mark.slow)
    for path in sorted(DIRECTORY.glob("*.txt"))
    for script in read(path)
]


@pytest.fixture(scope="module")
def instance(engine: Engine) -> Iterator[FluxInstance]:
    """Two brokers that all scripts share: each ends what it has left. Some need two cores on each node."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(size=2, cores=2, broker=engine.name, scheduler="simple") as running:
            yield running


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS)
def test_script(engine: Engine, instance: FluxInstance, script: Script) -> None:
    assert run(instance, script) == (script.embedded if engine.is_embedded else script.expected)


def test_differences_have_names() -> None:
    names = {script.difference for path in DIRECTORY.glob("*.txt") for script in read(path)}
    assert names - {""} <= set(DIFFERENCES)

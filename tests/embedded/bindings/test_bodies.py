"""One body for each part of the bindings, on both sides of both kinds of instances.

Most of them share one interpreter, which costs more to start than they do.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from pytest_flux import FluxInstance
from tests.embedded.bindings.sides import Client

SCRIPT = Path(__file__).parent / "bodies.py"


def parts_of(group: str) -> list[str]:
    """The names in a list of the script, which can only be imported inside of an instance."""
    found = re.search(rf"^{group} = \[(.*?)\]", SCRIPT.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
    assert found is not None
    return re.findall(r"\w+", found[1])


def run_parts(instance: FluxInstance, client: Client, parts: list[str]) -> dict[str, str | None]:
    """What each part raised."""
    done = client.run(instance, str(SCRIPT), client.name, *parts)
    lines = [line for line in done.stdout.splitlines() if line.startswith('["')]
    results = dict(json.loads(line) for line in lines)
    left = [part for part in parts if part not in results]
    return {**results, **dict.fromkeys(left, f"exit code {done.returncode}\n{done.stdout}")}


@pytest.fixture(scope="module")
def shared(instance: FluxInstance, client: Client) -> dict[str, str | None]:
    """What the parts raised that share an interpreter."""
    return run_parts(instance, client, parts_of("TOGETHER"))


def check(raised: str | None) -> None:
    """Skip if a release cannot pass the part."""
    if raised is not None and raised.startswith("needs flux-core"):
        pytest.skip(raised)
    assert raised is None, raised


@pytest.mark.parametrize("part", parts_of("TOGETHER"))
def test_parts_that_share_a_process_pass(shared: dict[str, str | None], part: str) -> None:
    check(shared[part])


@pytest.mark.slow
@pytest.mark.parametrize(
    "part", [*parts_of("ALONE"), *(pytest.param(part, marks=pytest.mark.slow) for part in parts_of("LONG"))]
)
def test_parts_that_need_their_own_process_pass(instance: FluxInstance, client: Client, part: str) -> None:
    check(run_parts(instance, client, [part])[part])

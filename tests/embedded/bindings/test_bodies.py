"""One body for each part of the bindings, on both sides of both kinds of instances.

Most of them share one interpreter, which costs more to start than they do.
"""

from __future__ import annotations

import select

import pytest

from pytest_flux import FluxInstance
from tests.embedded.bindings.parts import parts_of, run_parts
from tests.embedded.bindings.sides import Client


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
    if part in ("other_loops", "descriptors") and not hasattr(select, "epoll"):
        pytest.skip("there is no epoll")
    check(shared[part])


@pytest.mark.slow
@pytest.mark.parametrize(
    "part", [*parts_of("ALONE"), *(pytest.param(part, marks=pytest.mark.slow) for part in parts_of("LONG"))]
)
def test_parts_that_need_their_own_process_pass(instance: FluxInstance, client: Client, part: str) -> None:
    check(run_parts(instance, client, [part])[part])

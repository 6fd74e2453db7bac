"""What is left of jobs that ended long ago."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.embedded.broker.jobs.packing import Packer
from tests.embedded.broker.jobs.played import jobspec, played_instance


@pytest.mark.slow
@given(texts=st.lists(st.binary(max_size=60_000), min_size=1, max_size=5))
def test_packed_strings_round_trip(texts: list[bytes]) -> None:
    packer = Packer()
    packed = [packer.pack(text) for text in texts]
    assert [packer.unpack(data) for data in packed] == texts


def test_everything_can_be_asked_of_an_old_job(tmp_path: Path) -> None:
    with played_instance(tmp_path) as flux:
        first = flux.submit(jobspec("true", "\xff\u2028"))
        flux.run_until(lambda: not flux.manager.table.active)
        journal = {"full": True}
        wanted = {"id": first, "attrs": ["all"]}
        described = flux.rpc("job-list.list-id", wanted)
        told = flux.call("job-manager.events-journal", journal, streaming=True).answers[0]
        for _ in range(101):
            flux.submit(jobspec())
        flux.run_until(lambda: not flux.manager.table.active)
        assert flux.manager.table.inactive[first]._packed
        assert flux.rpc("job-list.list-id", wanted) == described
        assert flux.call("job-manager.events-journal", journal, streaming=True).answers[0] == told
        assert told["id"] == first

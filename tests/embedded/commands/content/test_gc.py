"""`flux gc`."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.protocol import release_policy


@pytest.mark.slow
@pytest.mark.since(release_policy.NEWEST)
def test_the_root_of_new_namespaces_is_kept(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path, conf={"content-sqlite": {"max_checkpoints": 1}}) as flux:
        script = "flux kvs namespace create new && flux kvs getroot -N new -b && flux kvs namespace remove new"
        empty = flux.run(script, check=True).stdout.strip()
        flux.run("for n in 1 2 3; do flux kvs put --sync key=$n; done", check=True)
        done = flux.run("flux gc -v", check=True)
        flux.run(["flux", "content", "load", "--bypass-cache", empty], check=True)
    assert done.stdout.splitlines()[-1].startswith("gc complete: marked ")
    assert done.stderr.startswith("flux: enumerated live primary root\n")

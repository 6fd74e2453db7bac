"""Programs that were written for earlier releases keep working."""

from __future__ import annotations

import pickle

import pytest

import pytest_flux
from pytest_flux.faults import drain, kill, lose


@pytest.mark.slow
def test_an_idle_automatic_clock_reaches_a_fault_in_the_end():
    with pytest_flux.start(broker="embedded", clock="auto") as flux:
        start = flux.clock.now()
        flux.faults.add(drain(rank=0, at="30m"))
        assert (flux.resources["drain"], flux.clock.now()) == ({}, start)
        flux.run("until flux resource drain | grep -q bad; do /bin/sleep 0.3; done", timeout=60, check=True)
        assert (flux.faults.missed, (flux.clock.now() - start).total_seconds()) == ([], 1800)


def test_impossible_faults_raise_the_earlier_errors_too():
    with pytest_flux.start(broker="embedded") as flux:
        for kind, arguments in (drain, {"rank": 9}), (lose, {"rank": 9}), (kill, {"job": 1, "signal": 999}):
            with pytest.raises(ValueError, match=f"^{kind.__name__}") as caught:
                flux.faults.add(kind(**arguments))
            assert all(isinstance(caught.value, earlier) for earlier in (pytest_flux.FluxError, IndexError))
            assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)

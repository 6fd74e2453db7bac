"""Moving a virtual clock ends the delays of a nested instance, but not while a client is racing with it."""

from __future__ import annotations

import errno
import subprocess
from contextlib import nullcontext

import pytest

from pytest_flux import Flux, FluxError
from pytest_flux.embedded.broker.races.windows import LIMIT, slowdown
from pytest_flux.system.process_table import has_proc
from pytest_flux.system.unpatched import time

pytest.importorskip("time_machine")

pytestmark = pytest.mark.slow

RACY = "id=$(flux batch -n1 --wrap sleep 60); FLUX_URI=$(flux uri --wait --local $id) flux job stats"
on_manual_clock = pytest.mark.flux(broker="embedded", pedantic=True, clock="manual", cores=2)


@pytest.fixture(params=[(None, False), ("auto", False), ("manual", False), ("manual", True)], ids=str)
def flux(request, flux_instance_factory):
    clock, follows = request.param
    instance = flux_instance_factory(broker="embedded", pedantic=True, clock=clock, cores=2)
    with instance.environ(), instance.clock.follow() if follows else nullcontext():
        yield instance


def assert_too_early(flux, job):
    uri = flux.client.jobs.wait_event(job.id, "memo")["context"]["uri"]
    with Flux("local:///" + uri.split("/", 3)[3]) as nested, pytest.raises(FluxError) as raised:
        nested.jobs.stats()
    assert raised.value.errnum == errno.ENOSYS


def test_racy_script_fails(flux, tmp_path):
    done = subprocess.run(RACY, shell=True, cwd=tmp_path, capture_output=True, text=True)
    assert "No service matching" in done.stderr or "not implemented" in done.stderr


def test_racy_python_fails(flux):
    assert_too_early(flux, flux.submit(["flux", "start", "sleep", "60"]))


@on_manual_clock
def test_racy_python_fails_after_run_until(flux_instance):
    job = flux_instance.submit(["flux", "start", "sleep", "60"])
    flux_instance.clock.run_until(
        lambda: '"memo"' in flux_instance.client.jobs.lookup(job.id, "eventlog")["eventlog"]
    )
    assert_too_early(flux_instance, job)


@on_manual_clock
def test_racy_job_fails_while_the_test_moves_time(flux_instance, tmp_path):
    job = flux_instance.submit(RACY, cwd=tmp_path)
    flux_instance.wait_all()
    assert job.returncode == 1


@on_manual_clock
@pytest.mark.skipif(not has_proc(), reason="needs /proc")
@pytest.mark.parametrize("call", ["wait_all", "advance", "follow", "follow processes"])
def test_delay_ends_before_its_limit(flux_instance, call):
    """Advancing the virtual clock ends a nested instance's pedantic delay before its real-time limit expires.

    Only the elapsed real time shows why the delay ended, so one fast attempt out of three is enough.
    """

    def measure():
        job = flux_instance.submit(["flux", "start", "true"])
        job.wait_event("memo")
        started = time.monotonic()
        if call == "wait_all":
            flux_instance.wait_all()
        elif call == "advance":
            flux_instance.clock.advance(1)
        else:
            with flux_instance.clock.follow(processes=call == "follow processes"):
                job.wait()
        assert job.status == "COMPLETED"
        return time.monotonic() - started

    assert any(measure() < 0.8 * LIMIT * slowdown() for _ in range(3))

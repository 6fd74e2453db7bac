"""A fault that lasts until the stop does not hit the next instance on the same statedir."""

import subprocess

import pytest

import pytest_flux
from pytest_flux.faults import drain, hold, refuse, stop_queue
from tests.integration import FLUX_START
from tests.launcher.sessions import DEADLINE

pytestmark = pytest.mark.slow

LOOK = "flux resource drain -no {reason}; flux queue status"
UNHARMED = "bad memory\nJob submission is enabled\nScheduling is started\n"


def add_faults(flux):
    """Leave two jobs pending, and drain a node on purpose."""
    flux.drain(1, "bad memory")
    flux.faults.add(drain(rank="0-1"))
    flux.submit(["true"])
    flux.faults.add(hold(job=flux.submit(["true"])), stop_queue(), refuse())


def restart_by_command(engine, statedir):
    script = f"{LOOK}; timeout {DEADLINE} flux queue drain; flux jobs -ano {{status}}"
    command = [*FLUX_START, f"--broker={engine}", "-s2", "--scheduler=simple", f"-Sstatedir={statedir}", script]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=4 * DEADLINE)


@pytest.mark.parametrize("source", ["start", "factory"])
def test_the_last_stop_undoes_the_faults_and_starts_no_job(engine, flux_instance_factory, tmp_path, source):
    start = pytest_flux.start if source == "start" else flux_instance_factory
    with start(broker=engine, size=2, scheduler="simple", statedir=tmp_path) as flux:
        add_faults(flux)
    with pytest_flux.open_dump(tmp_path) as saved:
        assert [job.status for job in saved.jobs()] == ["SCHED", "SCHED"]
    assert restart_by_command(engine, tmp_path).stdout == f"{UNHARMED}COMPLETED\nCOMPLETED\n"


def test_the_teardown_undoes_the_faults(pytester, tmp_path):
    pytester.makepyfile(f"""
        import pytest
        from pytest_flux.faults import drain, refuse, stop_queue

        @pytest.mark.flux(broker="embedded", size=2, statedir={str(tmp_path)!r})
        @pytest.mark.flux_faults(drain(rank=0), stop_queue(), refuse())
        def test_it(flux_instance):
            flux_instance.drain(1, "bad memory")
    """)
    pytester.runpytest_subprocess().assert_outcomes(passed=1)
    assert restart_by_command("embedded", tmp_path).stdout == UNHARMED


@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_the_next_instance_undoes_what_was_saved(engine, flux_instance_factory, tmp_path, ending):
    settings = {"broker": engine, "size": 2, "scheduler": "simple", "statedir": tmp_path}
    first = flux_instance_factory(**settings)
    add_faults(first)
    first.kvs.sync()
    getattr(first, ending)()
    assert flux_instance_factory(**settings).run(LOOK).stdout == UNHARMED

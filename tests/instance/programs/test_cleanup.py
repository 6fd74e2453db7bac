"""A stand-in's function can clean up after its task has ended."""

import subprocess
import threading
import time

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


def run_command(site):
    return subprocess.run(["true"], check=False).returncode == 0


def stop_helper(site):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as helper:
        helper.terminate()
    return helper.returncode is not None


def cancel_job(site):
    job = site.submit(["sleep", "inf"])
    job.cancel()
    return job.wait().status == "CANCELED"


def wait_for_time(site):
    return site.submit(["sleep", "1h"]).wait().succeeded


def handle_another_error(site):
    try:
        raise OSError
    except OSError:
        return run_command(site)


@pytest.mark.parametrize("clean_up", [run_command, stop_helper, cancel_job, wait_for_time, handle_another_error])
def test_a_finally_clause_can_wait(clean_up):
    results, has_ended = [], threading.Event()

    def solver(call):
        try:
            try:
                time.sleep(7200)
                results.append("not ended")
            finally:
                results.append(clean_up(site))
        finally:
            has_ended.set()

    with pytest_flux.start(broker="embedded", clock="manual", cores=2) as site:
        site.program("solver", solver)
        with site.clock.follow():
            assert site.submit(["solver"], time_limit="1h").wait().status == "TIMEOUT"
            time.sleep(7200)
        while not has_ended.wait(0.2):
            site.clock.advance("1h")
    assert results == [True]

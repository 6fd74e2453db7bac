"""The garbage collector may shut a FluxExecutor down while the clock cannot move."""

import gc
import threading

import pytest

import pytest_flux
from pytest_flux.client import waiting


@pytest.mark.slow
def test_the_finalizer_does_not_wait_for_the_clock():
    pytest.importorskip("time_machine")
    conf = {"exec": {"mock": "1h"}}
    with pytest_flux.start(broker="embedded", clock="manual", conf=conf) as flux, flux.environ(), flux.clock.follow():
        job = pytest.importorskip("flux.job")
        before, executor = set(threading.enumerate()), job.FluxExecutor()
        future = executor.submit(job.JobspecV1.from_command(["work"]))
        future.jobid()
        threads = [each for each in set(threading.enumerate()) - before if type(each).__module__.startswith("flux.")]
        with waiting.real_time:
            del executor
            gc.collect()
        assert future.result() == 0
        [thread] = threads
        thread.join()
    # Close the executor's connection.
    del future, thread, threads
    gc.collect()

"""The broker's work for a job does not depend on how many other jobs there are.

Work is counted, in instructions of Python and in writes to the KVS, because time depends on the machine.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from pytest_flux.embedded.broker.jobs import store
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.reactor.virtual_clock import VirtualClock
from tests.embedded.broker.jobs.played import PlayedInstance, jobspec, played_instance

_CORES = 8
_JOBS = 20
_KEYS = ("J", "jobspec", "R", "eventlog")


def _count_instructions(work: Callable[[], object]) -> int:
    """How many instructions of the broker's code run during ``work``. Lines would not count comprehensions."""
    count = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal count
        if "/embedded/broker/" not in frame.f_code.co_filename:
            return None
        frame.f_trace_opcodes = True
        count += event == "opcode"
        return trace

    # Python 3.12 reports instructions only if a frame has asked for them before settrace() is called.
    sys._getframe().f_trace_opcodes = True
    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def _end_some(instance: PlayedInstance, count: int) -> None:
    """Let running jobs end, one by one, so that the next ones start."""
    for _ in range(count):
        first = next(iter(instance.executor.jobs))
        instance.executor.end(first, 0)
        instance.wait_end(first)


def _run_some(instance: PlayedInstance) -> None:
    """Submit some jobs, and let as many others end."""
    for _ in range(_JOBS):
        instance.submit(jobspec("sleep", duration=60))
        _end_some(instance, 1)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["fcfs", "easy", "conservative"])
def test_job_costs_the_same_work_if_twice_as_many_wait(tmp_path: Path, policy: str) -> None:
    with played_instance(tmp_path, clock=VirtualClock(0.0), is_temporary=True) as instance:
        instance.manager.scheduler.configure(policy, None)
        instance.submit(jobspec("sleep", duration=60))
        instance.call("job-manager.drain")
        work = []
        for waiting in (150, 300):
            while instance.manager.alloc.counts()["queue_length"] < waiting:
                instance.submit(jobspec("sleep", duration=60))
            work.append(_count_instructions(lambda: _run_some(instance)))
    # Timers of real time cause small differences.
    assert work[1] == pytest.approx(work[0], rel=0.01)


def test_each_job_of_an_array_is_written_once_after_its_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "_MOST_HELD_BACK_OF_VIRTUAL", (sys.maxsize, 10))
    with played_instance(tmp_path, clock=VirtualClock(0.0), is_temporary=True) as instance:
        kvs = instance.broker.subsystems.kvs

        def written() -> int:
            counts = kvs.counts.json()
            operations: float = counts["count"] * counts["mean"]
            return round(operations)

        before = written()
        for _ in range(5 * _CORES):
            instance.submit(jobspec("sleep"))
        _end_some(instance, 2 * _CORES)
        instance.run_until(lambda: written() > before)
        assert written() == before + 2 * _CORES * len(_KEYS)
        _end_some(instance, 3 * _CORES)
        assert kvs.lookup(kvs_key(instance.manager.table.max_jobid, "R"))
        assert written() == before + 5 * _CORES * len(_KEYS)


def test_jobs_with_equal_jobspecs_are_updated_separately(tmp_path: Path) -> None:
    with played_instance(tmp_path) as instance:
        first, second, third = (instance.submit(jobspec("sleep", duration=60), urgency=0) for _ in range(3))
        instance.rpc("job-manager.update", {"id": second, "updates": {"attributes.system.duration": 90.0}})
        limits = [system_attributes(instance.job(job_id).jobspec)["duration"] for job_id in (first, second, third)]
    assert limits == [60, 90, 60]

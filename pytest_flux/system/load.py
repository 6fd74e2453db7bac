"""Measure the time that a test loses because other programs are using the CPUs.

Linux counts how long each thread has waited for a CPU, but not behind whom. So we divide the wait between the test
and other programs by their shares of the CPUs on which the thread may run. A test that overloads the machine by
itself gains no time. Without /proc, no time is ever lost.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import _thread, os, time

_LEAST_SHARE = 0.25
"""A smaller share of other programs may be a rounding error, because Linux shows these CPU times in ticks."""

# Indexes into the result of read_status(); see proc_pid_stat(5). The times include those of reaped children.
_TIMES, _THREADS, _LAST_CPU = slice(11, 15), 17, 36


class Thread(NamedTuple):
    """The seconds for which a thread has run and waited, and the CPUs that it may use."""

    ran: float
    waited: float
    is_runnable: bool
    cpus: Collection[int]


class Sample(NamedTuple):
    """The counters of the scheduler at one moment."""

    time: float
    busy: dict[int, float]
    """The seconds for which each CPU has worked."""
    own: dict[int, tuple[int, float]]
    """The latest CPU and the CPU seconds of each process of the test and its fixtures."""
    threads: dict[int, Thread]
    """The threads on which the test's progress depends."""

    def lost_since(self, before: Sample) -> float:
        """The longest time for which one of the threads has waited behind other programs."""
        return max((self._lost_by(thread, before) for thread in self.threads), default=0.0)

    def _lost_by(self, thread_id: int, before: Sample) -> float:
        thread, earlier = self.threads[thread_id], before.threads.get(thread_id)
        elapsed = self.time - before.time
        if earlier is None:
            # Most commands of a script start and exit between two samples, so the one that we see stands for all.
            if not thread.is_runnable:
                return 0.0
            age = thread.ran + thread.waited
            waited = elapsed * (thread.waited / age if age else 1.0)
            ran = elapsed - waited
        else:
            ran, waited = thread.ran - earlier.ran, thread.waited - earlier.waited
            # Linux counts a wait only when it ends.
            if not ran and thread.is_runnable and earlier.is_runnable:
                waited = elapsed
        if waited <= 0:
            return 0.0
        busy = sum(self.busy.get(cpu, 0.0) - before.busy.get(cpu, 0.0) for cpu in thread.cpus)
        own = sum(
            used - before.own.get(pid, (0, 0.0))[1] for pid, (cpu, used) in self.own.items() if cpu in thread.cpus
        )
        share = min((busy - own) / max(busy - ran, waited), 1.0)
        return waited * share if share >= _LEAST_SHARE else 0.0


def take_sample(holders: Collection[int], bystanders: Collection[int]) -> Sample:
    """Read this process, its descendants, and the ``holders`` of a clock, which may be daemons.

    ``bystanders`` are children, such as the servers of fixtures, whose waits only count while they hold a clock.
    """
    sample = Sample(time.monotonic(), _read_cpus(), {}, {})
    if not sample.busy or not process_table.has_proc():
        return sample
    children_of = process_table.children_finder()
    pending = [(os.getpid(), True), *((pid, True) for pid in holders if pid)]
    for pid, counts in pending:
        if pid in sample.own or len(status := process_table.read_status(pid)) <= _LAST_CPU:
            continue
        sample.own[pid] = int(status[_LAST_CPU]), sum(map(int, status[_TIMES])) / os.sysconf("SC_CLK_TCK")
        # Each file costs a switch interval if a thread of the test is busy, so we read as few as possible.
        is_single = status[_THREADS] == b"1"
        children = process_table.children_of_single_thread(pid, children_of) if is_single else children_of(pid)
        pending += [(child, counts and child not in bystanders) for child in children]
        if not counts:
            continue
        threads = [pid] if is_single else process_table.threads_of(pid)
        for thread in threads:
            # The thread may have exited, and some kernels lack its counters.
            with suppress(OSError, ValueError):
                sample.threads[thread] = _read_thread(pid, thread, status if is_single else None)
    sample.threads.pop(_thread.get_native_id(), None)
    return sample


def _read_thread(pid: int, thread: int, status: list[bytes] | None) -> Thread:
    path = f"{pid}/task/{thread}"
    ran, waited = (int(each) / 1e9 for each in process_table.read_file(path, "schedstat").split()[:2])
    is_runnable = (status or process_table.read_status(path))[:1] == [b"R"]
    return Thread(ran, waited, is_runnable, os.sched_getaffinity(thread))


def _read_cpus() -> dict[int, float]:
    busy = {}
    for line in process_table.read_file(".", "stat").splitlines():
        if line.startswith(b"cpu") and line[3:4].isdigit():
            # The first three columns are the time of processes.
            name, *ticks = line.split()[:4]
            busy[int(name[3:])] = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    return busy

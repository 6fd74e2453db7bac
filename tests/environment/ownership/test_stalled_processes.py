"""The programs and pools that survive a stall, the teardowns after it, and the exit of Python."""

import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ProcessPoolExecutor
from unittest import mock

import pytest

from pytest_flux.environment.ownership.process import identify
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.instance.leftover_programs import Mark
from pytest_flux.plugin.features.stuck import leftovers, programs, waits
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system import process_table
from tests.environment.ownership.processes import ORPHAN, end, start
from tests.launcher.sessions import DEADLINE

__all__ = ["start"]

pytestmark = pytest.mark.forks

STALL_TIMEOUT = 2
HOUR = 3600


def inside(method, look, *arguments, **keywords):
    """Return ``look()`` as evaluated while this thread is in a call of ``method``, which is then abandoned."""

    def interrupt(frame, *_):
        if frame.f_code is method.__code__:
            raise InterruptedError(look())

    previous = sys.getprofile()
    sys.setprofile(interrupt)
    try:
        with pytest.raises(InterruptedError) as raised:
            method(*arguments, **keywords)
    finally:
        sys.setprofile(previous)
    return raised.value.args[0]


def awaited():
    return waits.in_libraries(threading.get_ident())


def spawn_sleep():
    return os.posix_spawnp("sleep", ["sleep", "100"], os.environ)


class Pool:
    """An executor with two workers, whose tasks run until ``finish()``."""

    def __init__(self):
        context = multiprocessing.get_context("fork")
        self._reader, self._writer = os.pipe()
        self.executor = ProcessPoolExecutor(2, context)
        self.executor.submit(int).result()
        self._tasks = []

    @property
    def workers(self):
        return list(self.executor._processes.values())

    def submit(self):
        self._tasks.append(self.executor.submit(os.read, self._reader, 1))
        return self._tasks[-1]

    def start_program(self):
        return identify(self.executor.submit(spawn_sleep).result())

    def finish(self):
        """Return whether all tasks succeed."""
        os.write(self._writer, bytes(len(self._tasks)))
        return not any(task.exception(DEADLINE) for task in self._tasks)

    def close(self):
        self.finish()
        self.executor.shutdown()
        os.close(self._reader)
        os.close(self._writer)


@pytest.fixture
def pool():
    pool = Pool()
    yield pool
    pool.close()


class Phase:
    """The leftovers of a phase that starts now, in an imaginary run whose time we control."""

    def __init__(self):
        item = mock.Mock(config=mock.Mock(stash=pytest.Stash()))
        self._state = state_of(item.config)
        self._state.item = item
        self._leftovers = leftovers.Leftovers(item, STALL_TIMEOUT)

    def stall(self, *processes):
        with mock.patch.object(leftovers, "ticker"):
            self._leftovers.watch(list(processes))

    def block(self, method, seconds=HOUR, *, is_teardown=True, **keywords):
        """Let pytest spend ``seconds`` in a call of ``method``."""
        self._state.is_teardown = is_teardown
        with mock.patch.object(leftovers, "time") as clock:
            for now in (0, seconds):
                clock.monotonic.return_value = now
                inside(method, self._leftovers._tick, **keywords)

    def killed_at_exit(self):
        return {process.pid for process in self._leftovers._find_joined()}


def test_a_stall_spares_earlier_children_our_servers_and_orphans(start, monkeypatch):
    mark = Mark("the test", keeps_programs=False)
    marked = {STARTED_BY: mark.value}
    monkeypatch.setattr(programs, "run", mock.Mock())
    programs.run.pool_if_any().marks.current.return_value = mark
    started = {"earlier": start(**marked)}
    of_test = programs.Programs(mock.Mock(), 0)
    started.update(ours=start(**marked), server=start(**marked), orphan=start(ORPHAN, **marked))
    servers = {*process_table.own_servers, started["server"].pid}
    with mock.patch.object(process_table, "own_servers", servers), of_test.ending():
        pass
    assert [name for name, program in started.items() if not program.is_alive()] == ["ours"]


def test_polling_a_program_is_no_wait(start):
    child = start().shell
    assert (inside(child.wait, awaited), inside(child.poll, awaited)) == ({child.pid}, set())


def test_only_the_shutdown_of_an_executor_waits_for_its_workers(pool):
    assert inside(pool.submit().result, awaited) == set()
    assert inside(pool.executor.submit, awaited, int) == set()
    assert inside(pool.executor.shutdown, awaited) == {worker.pid for worker in pool.workers}


@pytest.mark.skipif(not os.path.exists("/proc/self/syscall"), reason="needs to see system calls")
def test_waitpid_waits_only_for_the_child_that_it_names(start):
    ours, other = start(), start()
    thread = threading.Thread(target=ours.shell.wait)
    thread.start()
    deadline = time.monotonic() + DEADLINE
    while not (found := waits.in_kernel(thread.native_id, [ours.pid, other.pid])) and time.monotonic() < deadline:
        time.sleep(0.005)
    among_others = waits.in_kernel(thread.native_id, [other.pid])
    end(ours.process)
    thread.join()
    assert (found, among_others) == ({ours.pid}, set())


@pytest.mark.parametrize(
    ("how", "survives"),
    [
        pytest.param({"seconds": 15}, False, id="blocks a teardown"),
        pytest.param({"seconds": 14}, True, id="slow shutdown"),
        pytest.param({"timeout": 2 * HOUR}, True, id="wait with a timeout"),
        pytest.param({"is_teardown": False}, True, id="used by a later test"),
    ],
)
def test_a_leftover_program_is_killed_only_if_it_blocks_a_teardown(start, how, survives):
    phase, program, other = Phase(), start(), start()
    phase.stall(program.process, other.process)
    phase.block(program.shell.wait, **how)
    assert (program.is_alive(), other.is_alive()) == (survives, True)


@pytest.mark.parametrize(
    ("was_awaited", "how", "survives"),
    [
        pytest.param(True, {"seconds": STALL_TIMEOUT / 2}, False, id="cause of the stall"),
        pytest.param(True, {"seconds": 14, "is_teardown": False}, True, id="used by a later test"),
        pytest.param(False, {"seconds": 14}, True, id="slow shutdown"),
        pytest.param(False, {"seconds": 15}, False, id="blocks a teardown"),
    ],
)
def test_a_pool_gets_time_to_finish_unless_the_test_stalled_on_it(pool, was_awaited, how, survives):
    phase, task = Phase(), pool.submit()
    inside((task if was_awaited else Future()).result, phase.stall)
    phase.block(task.result, **how)
    assert pool.finish() == survives


def test_a_pool_survives_while_pytest_waits_for_something_else(pool):
    phase = Phase()
    inside(pool.submit().result, phase.stall)
    phase.block(Future().result)
    assert pool.finish()


@pytest.mark.parametrize("other", ["earlier", "later"])
def test_a_pool_that_also_runs_the_task_of_another_test_survives(pool, other):
    if other == "earlier":
        pool.submit()
    phase, task = Phase(), pool.submit()
    inside(task.result, phase.stall)
    if other == "later":
        pool.submit()
    phase.block(task.result)
    assert phase.killed_at_exit() == set()
    assert pool.finish()


def test_the_earlier_programs_of_workers_are_spared(pool, request):
    earlier, phase, ours = pool.start_program(), Phase(), pool.start_program()
    request.addfinalizer(lambda: end(earlier, ours))
    inside(pool.submit().result, phase.stall)
    assert phase.killed_at_exit() == {ours.pid, *(worker.pid for worker in pool.workers)}


def test_the_exit_spares_a_program_that_nothing_joins(start):
    phase, joined, other = Phase(), start(), start()
    phase.stall(joined.process, other.process)
    assert inside(joined.shell.wait, phase.killed_at_exit) == {joined.pid}


HANGING_EXIT = """
import subprocess, threading, time
from pytest_flux.environment.ownership.hung_exit import kill_if_exit_hangs
from pytest_flux.environment.ownership.process import identify

child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
kill_if_exit_hangs(lambda: [identify(child.pid)], "of a test")
# This time must not count.
time.sleep(0.2)
start = time.monotonic()
threading.Thread(target=lambda: print(child.wait(), time.monotonic() - start)).start()
"""


@pytest.mark.slow
def test_a_program_survives_the_first_two_seconds_of_the_exit():
    code, seconds = subprocess.check_output([sys.executable, "-c", HANGING_EXIT], timeout=DEADLINE).split()
    assert int(code) == -signal.SIGKILL
    assert float(seconds) >= 2

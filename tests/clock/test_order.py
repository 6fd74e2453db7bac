"""A random program sees the same order of events under follow() as in scaled real time."""

from __future__ import annotations

import gc
import random
import subprocess
import sys
import threading
import time
from itertools import pairwise

import pytest

from pytest_flux import flux_instance, start

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

KINDS = ("sleep", "event", "shell", "blocking shell")
KINDS_WITH_PROCESSES = (*KINDS, "finalizer", "other instance", "child", "polling child", "daemon", "task")

CHILD = """
import subprocess, sys, time
log, begin, unit, polls, does_real_work, *times = sys.argv[1:]
for moment in times:
    while (left := float(begin) + int(moment) * float(unit) - time.time()) > 0:
        time.sleep(min(left, float(unit) / int(polls)))
    if does_real_work == "True":
        subprocess.run(["/bin/sleep", "0.01"])
    with open(log, "a") as file:
        print(moment, file=file)
"""


class Garbage:
    """Calls a function when the garbage collector finds it."""

    def __init__(self, function, *arguments):
        self.call, self.cycle = lambda: function(*arguments), self

    def __del__(self):
        self.call()


def make_program(seed):
    """Three actors, each with a kind, the times of its events, and whether it does real work. All times differ."""
    draw = random.Random(seed)
    times = draw.sample(range(1, 15), 9)
    return [(draw.choice(KINDS), sorted(times[first::3]), draw.random() < 0.5) for first in range(3)]


def run(program, unit, log):
    """Run each actor in a thread, and return the events in logged order, and the delay of the latest actor."""
    begin, delays = time.monotonic(), []

    def act(kind, times, does_real_work):
        steps = [(moment, (moment - before) * unit) for before, moment in pairwise([0, *times])]
        if "shell" in kind:
            work = "/bin/sleep 0.01;" if does_real_work else ""
            script = "".join(f"sleep {pause}; {work} echo {moment} >>{log};" for moment, pause in steps)
            subprocess.run(script, shell=True, check=True, timeout=None if "blocking" in kind else 100 * unit)
        else:
            for moment, pause in steps:
                (time.sleep if kind == "sleep" else threading.Event().wait)(pause)
                if does_real_work:
                    subprocess.run(["/bin/sleep", "0.01"], check=True)
                with log.open("a") as file:
                    file.write(f"{moment}\n")
        delays.append(time.monotonic() - begin - times[-1] * unit)

    log.write_text("")
    threads = [threading.Thread(target=act, args=actor) for actor in program]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return [int(line) for line in log.read_text().split()], max(delays)


def run_in_real_time(program, log):
    """A run in which the machine has delayed an actor by a whole unit is no reference: use a larger unit."""
    unit = 0.1
    while True:
        order, delay = run(program, unit, log)
        if delay < unit:
            return order
        unit *= 2


@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3)),
        *(pytest.param(seed, marks=[pytest.mark.slow, pytest.mark.soak]) for seed in range(3, 40)),
    ],
)
def test_same_order_as_in_real_time(instance, tmp_path, seed):
    program = make_program(seed)
    with instance.environ(), instance.clock.follow():
        order, delay = run(program, 3600, tmp_path / "virtual")
    assert len(order) == 9
    assert 0 <= delay < 60
    assert order == run_in_real_time(program, tmp_path / "real")


def act_with_processes(other, log, begin, kind, times, does_real_work):
    """Log an event at each of ``times``, in hours after ``begin``."""
    polls = 50 if "polling" in kind else 1
    command = [sys.executable, "-c", CHILD, *map(str, (log, begin, 3600, polls, does_real_work, *times))]
    if kind == "daemon":
        subprocess.run(["sh", "-c", '"$@" &', "sh", *command], check=True)
    elif kind == "task":
        subprocess.run(["flux", "submit", "--quiet", *command], check=True)
    elif "child" in kind:
        subprocess.run(command, check=True)
    else:
        for moment in times:
            pause = begin + moment * 3600 - time.time()
            if "shell" in kind:
                subprocess.run(f"sleep {pause}", shell=True, check=True, timeout=None if "blocking" in kind else 1e6)
            elif kind == "finalizer":
                # Whichever thread collects the garbage waits for a thread that sleeps.
                done = threading.Event()
                threading.Timer(pause, done.set).start()
                Garbage(done.wait)
                gc.collect(0)
                done.wait()
            else:
                if kind == "other instance":
                    other.clock.advance("1000d")
                (threading.Event().wait if kind == "event" else time.sleep)(pause)
            with log.open("a") as file:
                print(moment, file=file)


@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3)),
        *(pytest.param(seed, marks=[pytest.mark.slow, pytest.mark.soak]) for seed in range(3, 40)),
    ],
)
def test_order_with_processes_finalizers_and_two_instances(instance, tmp_path, seed):
    """Randomly scheduled actors of all kinds log their events in order, each at its scheduled virtual time."""
    draw, log, kinds = random.Random(seed), tmp_path / "log", KINDS_WITH_PROCESSES
    times = draw.sample(range(1, 31), 2 * len(kinds))
    program = [(kind, sorted(times[2 * index :][:2]), draw.random() < 0.5) for index, kind in enumerate(kinds)]
    draw.shuffle(program)
    log.touch()
    with start(broker="embedded", clock="manual") as other, instance.environ(), instance.clock.follow(processes=True):
        begin = time.time()
        shared = (other, log, begin)
        threads = [threading.Thread(target=act_with_processes, args=(*shared, *actor)) for actor in program]
        for thread in threads:
            thread.start()
        for hour in range(31):
            time.sleep(begin + hour * 3600 + 1800 - time.time())
            assert [int(line) for line in log.read_text().split()] == sorted(t for t in times if t <= hour)
        for thread in threads:
            thread.join()
        instance.wait_all()

"""A random program sees the same order of events under follow() as in scaled real time."""

from __future__ import annotations

import random
import subprocess
import threading
import time
from itertools import pairwise

import pytest

from pytest_flux import flux_instance

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

KINDS = ("sleep", "event", "shell", "blocking shell")


def make_program(seed):
    """Three actors, each with a kind, the times of its events, and whether it does real work. All times differ."""
    draw = random.Random(seed)
    times = draw.sample(range(1, 15), 9)
    return [(draw.choice(KINDS), sorted(times[start::3]), draw.random() < 0.5) for start in range(3)]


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

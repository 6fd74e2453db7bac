"""Classifying trees of processes, with /proc and with what macOS offers."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time

import psutil
import pytest

from pytest_flux.clock.driving.stepping import Stepper
from pytest_flux.clock.holds import CHANGED, WAITING, WORKING
from pytest_flux.clock.inspection.activity import ProcessWatch, blocked_cpu
from pytest_flux.system import process_table
from tests.clock.logic.fakes import kind_of
from tests.shell import PYTHON


@pytest.fixture(params=["proc", "macos"])
def system(request, monkeypatch):
    if request.param == "macos":
        status = psutil.Process.status
        monkeypatch.setattr(process_table, "_HAS_PROC", False)
        monkeypatch.setattr(psutil.Process, "status", lambda self: status(self).replace("sleeping", "running"))
    elif not (process_table.has_proc() and os.path.exists("/proc/self/wchan")):
        pytest.skip("needs /proc/PID/wchan")
    return request.param


@contextlib.contextmanager
def shell(script):
    """Run a script in which a client of the instance prints its process id."""
    script = script.replace("CLIENT", f"{PYTHON} -uc 'import os, signal; print(os.getpid()); signal.pause()'")
    with subprocess.Popen(script, shell=True, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            yield process.pid, int(process.stdout.readline())
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def settle(root, clients, watch=None):
    watch = watch or ProcessWatch()
    while {each.kind for each in watch.look([root], clients, ())} - {WAITING}:
        time.sleep(0.005)
    return watch.holds


def test_a_client_and_its_ancestors_are_resting(system):
    with shell("(CLIENT; true); true") as (root, client):
        assert kind_of(settle(root, [client])) == ""
        assert settle(root, [])[0][:2] == (WAITING, client)


def test_a_real_sleep_beside_a_client_is_waiting(system):
    with shell("/bin/sleep 1000 & CLIENT; true") as (root, client):
        assert kind_of(settle(root, [client])) == WAITING


def test_the_reader_of_a_pipe(system):
    with shell("CLIENT | cat") as (root, client):
        assert kind_of(settle(root, [client])) == ("" if system == "proc" else WAITING)


def test_a_process_that_computes_is_working(system):
    with shell("CLIENT & while :; do :; done") as (root, client):
        watch = ProcessWatch()
        deadline = time.monotonic() + 30
        while (WORKING, root) not in [each[:2] for each in watch.look([root], [client], ())]:
            assert time.monotonic() < deadline, "the busy shell was never reported as working"
            time.sleep(0.005)


def test_a_starting_process_is_not_overlooked_when_it_blocks(system):
    with shell("CLIENT & while :; do :; done") as (root, client):
        watch = ProcessWatch()
        assert all(watch.look([root], [client], ()) for _ in range(3))
        os.kill(root, signal.SIGSTOP)
        assert kind_of(settle(root, [client], watch)) == ""


def test_a_resting_process_that_starts_a_child_is_read_again(system):
    with shell("trap '/bin/sleep 1000 &' USR1; CLIENT & wait; wait") as (root, client):
        watch = ProcessWatch()
        for _ in range(3):
            assert kind_of(settle(root, [client], watch)) == ""
        os.kill(root, signal.SIGUSR1)
        while len(psutil.Process(root).children()) < 2:
            time.sleep(0.005)
        [hold] = settle(root, [client], watch)
        assert (hold.kind, psutil.Process(hold.pid).name()) == (WAITING, "sleep")


@pytest.mark.skipif(
    not (process_table.has_proc() and all(map(os.path.exists, ["/proc/self/wchan", "/proc/self/schedstat"]))),
    reason="needs /proc",
)
@pytest.mark.parametrize(("runs_again", "state"), [(False, ""), (True, CHANGED)])
def test_a_process_that_was_seen_blocked_needs_only_one_more_look(runs_again, state):
    def let_it_answer():
        process.stdin.write(b"x")
        process.stdout.read(1)
        while (cpu := blocked_cpu(process.pid)) is None or cpu != blocked_cpu(process.pid):
            time.sleep(0.005)
        return cpu

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        watch = ProcessWatch()
        let_it_answer()
        assert kind_of(settle(process.pid, [process.pid], watch)) == ""
        watch.note_blocked(process.pid, let_it_answer())
        if runs_again:
            let_it_answer()
        assert kind_of(watch.look([process.pid], [process.pid], ())) == state


def test_run_until_jumps_over_a_resting_client(system):
    def look(request):
        goals.append(request.get("to", 0))
        return {"now": max(goals), "next": 60, "holds": watch.look([root], [client], ()), "inferred": []}

    with shell("CLIENT; true") as (root, client):
        watch, goals = ProcessWatch(), []
        settle(root, [client], watch)
        stepper = Stepper(look, None, 60, 60)
        for _ in range(20):
            stepper.note_check()
            stepper.step()
            if 60 in goals:
                break
        assert 60 in goals


def test_a_wait_must_be_seen_twice(system):
    with shell("exec CLIENT") as (root, _):
        assert kind_of(settle(root, [])) == WAITING
        assert kind_of(ProcessWatch().look([root], [], ())) in (CHANGED, WORKING)

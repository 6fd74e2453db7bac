"""Classifying trees of processes, with /proc and with what macOS offers."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time

import psutil
import pytest

from pytest_flux.simtime.activity import RESTING, WAITING, WORKING, ProcessWatch, blocked_cpu
from pytest_flux.system import process_table


@pytest.fixture(params=["proc", "macos"])
def system(request, monkeypatch):
    if request.param == "macos":
        status = psutil.Process.status
        monkeypatch.setattr(process_table, "_HAS_PROC", False)
        monkeypatch.setattr(psutil.Process, "status", lambda self: status(self).replace("sleeping", "running"))
    elif not os.path.exists("/proc/self/wchan"):
        pytest.skip("needs /proc/PID/wchan")
    return request.param


@contextlib.contextmanager
def shell(script):
    """Run a script in which a client of the instance prints its process id."""
    script = script.replace("CLIENT", f"{sys.executable} -uc 'import os, signal; print(os.getpid()); signal.pause()'")
    with subprocess.Popen(script, shell=True, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            yield process.pid, int(process.stdout.readline())
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def settle(root, clients, watch=None):
    watch = watch or ProcessWatch()
    while (activity := watch.look([root], clients, ())).is_starting:
        time.sleep(0.005)
    return activity


def test_a_client_and_its_ancestors_are_resting(system):
    with shell("(CLIENT; true); true") as (root, client):
        assert settle(root, [client]).state == RESTING
        assert settle(root, [])[:2] == (WAITING, client)


def test_a_real_sleep_beside_a_client_is_waiting(system):
    with shell("/bin/sleep 1000 & CLIENT; true") as (root, client):
        assert settle(root, [client]).state == WAITING


def test_the_reader_of_a_pipe(system):
    with shell("CLIENT | cat") as (root, client):
        assert settle(root, [client]).state == (RESTING if system == "proc" else WAITING)


def test_a_process_that_computes_is_working(system):
    with shell("CLIENT & while :; do :; done") as (root, client):
        watch, activity = ProcessWatch(), None
        while activity is None or activity.cpu < 0.03:
            activity = watch.look([root], [client], ())
            time.sleep(0.005)
        assert activity[:2] == (WORKING, root)


def test_a_starting_process_is_not_overlooked_when_it_blocks(system):
    with shell("CLIENT & while :; do :; done") as (root, client):
        watch = ProcessWatch()
        assert [watch.look([root], [client], ()).state for _ in range(3)] == [WORKING] * 3
        os.kill(root, signal.SIGSTOP)
        assert settle(root, [client], watch).state == RESTING


def test_a_resting_process_that_starts_a_child_is_read_again(system):
    with shell("trap '/bin/sleep 1000 &' USR1; CLIENT & wait; wait") as (root, client):
        watch = ProcessWatch()
        for _ in range(3):
            assert settle(root, [client], watch).state == RESTING
        os.kill(root, signal.SIGUSR1)
        while len(psutil.Process(root).children()) < 2:
            time.sleep(0.005)
        activity = settle(root, [client], watch)
        assert (activity.state, psutil.Process(activity.pid).name()) == (WAITING, "sleep")


@pytest.mark.skipif(not all(map(os.path.exists, ["/proc/self/wchan", "/proc/self/schedstat"])), reason="needs /proc")
@pytest.mark.parametrize(("runs_again", "state"), [(False, RESTING), (True, WORKING)])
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
        assert settle(process.pid, [process.pid], watch).state == RESTING
        watch.note_blocked(process.pid, let_it_answer())
        if runs_again:
            let_it_answer()
        assert watch.look([process.pid], [process.pid], ()).state == state

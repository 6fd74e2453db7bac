"""A thread counts as waiting for a lock only if Python's stack and the kernel describe the same moment."""

import sys
import threading
import time
from types import SimpleNamespace

from pytest_flux.plugin.features.causes import threads


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


def test_a_thread_that_moves_on_is_not_blamed_for_its_next_wait(monkeypatch):
    first, second, reached = threading.Lock(), threading.Lock(), []

    def body():
        reached.append(first)
        first.acquire(timeout=30)
        reached.append(second)
        second.acquire()

    def read_file(task, name):
        """Answer as Linux does for an endless wait, but only after the thread has left its first wait."""
        if second not in reached:
            first.release()
            wait_until(lambda: second in reached)
        return b"futex_wait" if name == "wchan" else b"202 0x1 0x1 0x0 0x0"

    def describe():
        return threads._endless_wait(thread, sys._current_frames()[thread.ident])

    first.acquire()
    second.acquire()
    (thread := threading.Thread(target=body)).start()
    try:
        wait_until(lambda: first in reached)
        with monkeypatch.context() as patch:
            patch.setattr(threads, "process_table", SimpleNamespace(read_file=read_file))
            assert describe() == ""
            wait_until(lambda: "waits for a lock that is already held" in describe())
    finally:
        second.release()
        thread.join()

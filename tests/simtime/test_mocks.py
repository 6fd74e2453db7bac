"""The mocks that are active during one ``follow()`` do not affect the next."""

from __future__ import annotations

import subprocess
import sys
import threading
import time

import pytest

pytest.importorskip("time_machine")

SCRIPT = """
import datetime, sys, threading, time
from contextlib import ExitStack
from unittest import mock
import pytest_flux, time_machine

with pytest_flux.start(broker="embedded", clock="manual") as flux:
    with ExitStack() as stack:
        for name in ("Thread.start", "Thread.join", "Thread", "Lock", "local"):
            stack.enter_context(mock.patch(f"threading.{name}"))
        with mock.patch("datetime.datetime"), flux.clock.follow():
            time.sleep(3600)
    with flux.clock.follow():
        thread = threading.Thread(target=time.sleep, args=[3600])
        thread.start()
        thread.join()
    print(flux.clock.now().hour)
"""


def test_the_first_block_of_a_process_keeps_no_mock():
    assert subprocess.check_output([sys.executable, "-c", SCRIPT], timeout=60) == b"2\n"


@pytest.mark.flux(broker="embedded", clock="manual")
@pytest.mark.parametrize(("start", "hour"), [(lambda _: None, 1), (lambda thread: thread.run(), 2)])
def test_a_thread_that_a_fake_never_starts_holds_nothing(flux_instance, monkeypatch, start, hour):
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with flux_instance.clock.follow():
            threading.Thread(target=time.sleep, args=[3600]).start()
            time.sleep(3600)
    assert flux_instance.clock.now().hour == hour

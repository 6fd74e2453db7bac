"""The mocks that are active during one ``follow()`` do not affect the next."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from unittest import mock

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


FIRST_IMPORT = """
import datetime, sys, time
from contextlib import ExitStack
from unittest import mock
import pytest_flux

with pytest_flux.start(broker="embedded", clock="manual") as flux:
    assert "time_machine" not in sys.modules
    with ExitStack() as stack:
        stack.enter_context(mock.patch("time.time", return_value=1000.0))
        stack.enter_context(mock.patch("time.gmtime", spec=True))
        stack.enter_context(mock.patch("time.strftime", lambda *_: "now"))
        stack.enter_context(mock.patch("datetime.datetime"))
        with flux.clock.follow():
            time.sleep(3600)
            print(time.time(), time.strftime("%H"), isinstance(datetime.datetime, mock.Mock))
    with flux.clock.follow():
        print(time.time() % 86400, time.gmtime().tm_hour, datetime.datetime.now(datetime.timezone.utc).hour)
"""


@pytest.mark.slow
def test_time_machine_can_be_imported_under_mocks():
    output = subprocess.check_output([sys.executable, "-c", FIRST_IMPORT], timeout=60)
    assert output == b"1000.0 now True\n3600.0 1 1\n"


@pytest.mark.flux(broker="embedded", clock="manual")
@pytest.mark.parametrize(("start", "hour"), [(lambda _: None, 1), (lambda thread: thread.run(), 2)])
def test_a_thread_that_a_fake_never_starts_holds_nothing(flux_instance, monkeypatch, start, hour):
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with flux_instance.clock.follow():
            threading.Thread(target=time.sleep, args=[3600]).start()
            time.sleep(3600)
    assert flux_instance.clock.now().hour == hour


@pytest.mark.slow
@pytest.mark.flux(broker="embedded", clock="manual")
@pytest.mark.parametrize("name", ["subprocess.run", "subprocess.Popen"])
def test_the_fixture_runs_programs_despite_a_mock_of_subprocess(flux_instance, name):
    with mock.patch(name), flux_instance.clock.follow():
        assert flux_instance.run("echo before").stdout == "before\n"
        with pytest.raises(subprocess.TimeoutExpired):
            flux_instance.run("exec sleep 2h", timeout="1h")
    with flux_instance.clock.follow(), mock.patch(name):
        assert flux_instance.run("echo inside").stdout == "inside\n"
    assert flux_instance.clock.now().hour == 1

"""A program follows the clock even if its environment was saved before the block, and the advice fits the test."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time

import psutil
import pytest

from pytest_flux import start
from pytest_flux.clock.holds import WAITING, WORKING, Hold
from pytest_flux.clock.inspection.descriptions import describe, explain
from pytest_flux.environment.environ_changes import outside_implicit_blocks

pytest.importorskip("time_machine")

pytestmark = [pytest.mark.slow, pytest.mark.flux(broker="embedded", clock="manual")]
needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

SLEEP = [sys.executable, "-c", "import time; time.sleep(7200)"]
COMMANDS = {
    "script": ["sh", "-c", "sleep 2h"],
    "own instance": ["flux", "start", *SLEEP],
    "job of own instance": ["flux", "start", "flux", "run", "sleep", "2h"],
}
STALE = {"PYTEST_FLUX_CLOCK": "/gone/clock", "PYTEST_FLUX_FOLLOW": "/gone/clock.d"}


@pytest.mark.parametrize(("name", "extra"), [*((name, {}) for name in COMMANDS), ("script", STALE)])
@pytest.mark.parametrize("saved_in", ["test", "import"])
def test_a_saved_environment_follows_the_clock(flux_instance, name, extra, saved_in):
    environ = os.environ if saved_in == "test" else outside_implicit_blocks(os.environ)
    saved = {**environ, **extra, "PATH": flux_instance.env["PATH"] if "instance" in name else os.defpath}
    with flux_instance.environ(), flux_instance.clock.follow(processes=True):
        begin = time.time()
        subprocess.run(COMMANDS[name], env=saved, check=True)
        assert time.time() - begin == pytest.approx(7200, abs=60)


def test_it_gets_the_host_names_but_not_the_instance(flux_instance_factory, tmp_path):
    (site := tmp_path / "site.toml").write_text('resource.config = [{hosts = "node[1-2]", cores = "0"}]')
    flux = flux_instance_factory(cluster=site, role="guest", pedantic=True)
    code = (
        "import os, socket; print(socket.gethostname(), [each for each in os.environ if each.endswith('_URI')]);"
        "print(socket.gethostbyname.__module__ != '_socket' and socket.gethostbyname('node2'))"
    )
    with flux.environ(), flux.clock.follow(processes=True):
        output = subprocess.check_output([sys.executable, "-c", code], env={"PATH": os.defpath}, text=True)
    assert output == "login1 []\n127.0.0.1\n"


def test_a_path_that_was_made_from_scratch_stays(flux_instance):
    with flux_instance.environ(), flux_instance.clock.follow(processes=True):
        assert subprocess.check_output(["sh", "-c", 'echo "$PATH"'], env={"PATH": os.defpath}) == b"/bin:/usr/bin\n"


def test_other_environments_get_no_clock(flux_instance, flux_instance_factory):
    others = flux_instance_factory(clock=None).env
    with flux_instance.environ(), flux_instance.clock.follow(processes=True):
        removed = {name: value for name, value in os.environ.items() if name != "PYTEST_FLUX_CLOCK"}
        for environ in (others, removed):
            assert subprocess.check_output(["sh", "-c", 'echo "$PYTEST_FLUX_CLOCK"'], env=environ) == b"\n"


def test_the_clock_does_not_make_a_daemon_the_instances():
    with start(broker="embedded", clock="manual") as flux, flux.environ(), flux.clock.follow(processes=True):
        command = ["sh", "-c", "/bin/sleep 60 >/dev/null 2>&1 & echo $!"]
        daemon = psutil.Process(int(subprocess.check_output(command, env={"PATH": os.defpath})))
    try:
        assert daemon.status() != psutil.STATUS_ZOMBIE
    finally:
        daemon.kill()


@needs_proc
@pytest.mark.parametrize(
    ("prefix", "reason"),
    [(["env", "-i", sys.executable], "environment lacks"), ([sys.executable, "-S"], "without -S")],
)
def test_the_block_is_not_advised_inside_the_block(flux_instance, prefix, reason):
    with flux_instance.environ(), flux_instance.clock.follow(processes=True):
        command = [*prefix, "-c", "import time; print(flush=True); time.sleep(60)"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as tool:
            try:
                tool.stdout.readline()
                here = [str(describe(Hold(kind, tool.pid))) for kind in (WAITING, WORKING)]
                while "is waiting" not in (of_broker := str(flux_instance.clock.holds)):
                    time.sleep(0.01)
            finally:
                tool.kill()
    assert reason in here[0]
    assert reason in of_broker
    assert "follow(" not in "".join([*here, of_broker])


def test_a_thread_that_polls_without_a_pause_gets_advice_that_works(flux_instance, tmp_path):
    def poll():
        while not (tmp_path / "result").exists() and not is_over:
            pass

    is_over, thread = False, threading.Thread(target=poll)
    flux_instance.program("solver", takes="20m", writes={"result": "1"})
    with flux_instance.clock.follow(processes=True):
        flux_instance.submit(["solver"], cwd=tmp_path).wait("RUN")
        thread.start()
        try:
            advice = explain([Hold(WORKING, os.getpid(), thread.native_id)])
            flux_instance.clock.advance("21m")
            assert (tmp_path / "result").exists()
        finally:
            is_over = True
            thread.join()
    assert "polls without sleeping holds the clock" in advice
    assert "clock.advance()" in advice

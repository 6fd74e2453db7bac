"""Programs that wait for a signal, a FIFO or a zmq peer neither hold the clock nor miss what they wait for."""

from __future__ import annotations

import signal
import sys
import time
from importlib.util import find_spec

import pytest

from pytest_flux import flux_instance
from tests.clock.members import output_of

pytest.importorskip("time_machine")

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and GNU find")

instance = flux_instance(broker="embedded", clock="manual", scope="module")


@pytest.fixture
def flux(instance):
    with instance.environ(), instance.clock.follow(processes=True):
        yield instance


SIGNALS = """
import os, signal, subprocess, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
start = time.time()
sender = subprocess.Popen(f"sleep 30h; kill -USR1 {os.getpid()}", shell=True)
for _ in range(2):
    found = signal.sigtimedwait([signal.SIGUSR1], 20 * 3600)
    print(found and found.si_pid == sender.pid, round((time.time() - start) / 3600))
print(signal.SIGRTMAX in signal.pthread_sigmask(signal.SIG_BLOCK, []))
sender.wait()
"""


@pytest.mark.skipif(not hasattr(signal, "sigtimedwait"), reason="needs sigtimedwait")
def test_sigtimedwait_ends_with_its_timeout_or_a_signal(flux):
    assert output_of(SIGNALS) == ["None", "20", "True", "30", "False"]


FIFO = """
import os, subprocess, sys
os.mkfifo(sys.argv[1])
with subprocess.Popen(["sh", "-c", 'sleep 10h; echo done >"$0"', sys.argv[1]]), open(sys.argv[1]) as fifo:
    print(fifo.read())
"""


@pytest.mark.slow
def test_time_jumps_while_a_program_opens_a_fifo(flux, tmp_path):
    assert output_of(FIFO, tmp_path / "fifo") == ["done"]


@pytest.mark.slow
@pytest.mark.parametrize("consumer", ["run cat", "run sh -c 'cat | cat'", "exec -r0 cat"])
def test_time_jumps_while_a_task_waits_for_its_input(flux, consumer):
    begin = time.time()
    assert flux.run(f"(sleep 1h; echo late) | flux {consumer}", check=True).stdout == "late\n"
    assert time.time() - begin == pytest.approx(3600, abs=60)


@pytest.mark.slow
def test_a_task_that_waits_for_input_reaches_its_time_limit(flux):
    assert flux.submit(["cat"], time_limit="1h").wait().status == "TIMEOUT"


@pytest.mark.slow
def test_a_pipeline_into_a_job_inside_a_batch_job(instance, tmp_path):
    script = "#!/bin/sh\n(sleep 1h; echo late) | flux run cat"
    instance.run("flux batch -n1 --output=out", input=script, cwd=tmp_path, check=True)
    instance.wait_all()
    assert (tmp_path / "out").read_text() == "late\n"


@pytest.mark.slow
def test_find_counts_days_from_midnight(flux, tmp_path):
    # The file is written at 18:00, and is 60 hours old at 06:00 on the third day after that.
    script = """
    sleep $((86400 - $(date +%s) % 86400 + 18 * 3600)); touch a; sleep 60h
    for days in 2 3 4; do find a -daystart -mtime $days -printf "$days "; done
    find a -mtime 2 -daystart -print
    """
    assert flux.run(f"export TZ=UTC; {script}", cwd=tmp_path).stdout == "3 a\n"


CONNECT_FIRST = """
import os, sys, threading, time, zmq
os.chdir(sys.argv[1])
with zmq.Context() as context, context.socket(zmq.PULL) as pull, context.socket(zmq.PUSH) as push:
    pull.connect("ipc://news")
    time.sleep(60)
    push.bind("ipc://news")
    sender = threading.Thread(target=push.send, args=(b"error",))
    sender.start()
    print(pull.poll(3_600_000))
    sender.join()
"""


@pytest.mark.slow
def test_a_zmq_socket_that_connects_before_its_peer_binds(flux, tmp_path):
    pytest.importorskip("zmq")
    assert output_of(CONNECT_FIRST, tmp_path) == ["1"]


CLOSING = """
import os, select, time
def wait():
    reader, writer = os.pipe()
    select.select([reader], [], [], 1800)
    time.sleep(1800)
start = time.time()
for count in range(4):
    wait()
    os.closerange(3, 256)
    files = [os.open("files", os.O_WRONLY | os.O_CREAT) for _ in range(8 * (count % 2))]
wait()
print(round((time.time() - start) / 3600), sum(os.fstat(file).st_size for file in files))
"""


@pytest.mark.slow
def test_a_program_that_closes_all_descriptors_stays_on_the_clock(flux, tmp_path):
    assert output_of(CLOSING, cwd=tmp_path) == ["5", "0"]


@pytest.mark.slow
def test_time_jumps_while_a_job_is_suspended(flux):
    job = flux.submit(["sleep", "1h"])
    time.sleep(600)
    job.kill(signal.SIGSTOP)
    time.sleep(7200)
    assert job.state == "RUN"
    job.kill(signal.SIGCONT)
    assert job.wait() == "COMPLETED"


LOCKING = """
import fcntl, os, sys, time
start, child = time.time(), os.fork()
with open("lock", "w") as file:
    getattr(fcntl, sys.argv[1])(file, fcntl.LOCK_EX)
    time.sleep(3600)
if child:
    os.wait()
    print(round((time.time() - start) / 3600))
"""


@pytest.mark.slow
@pytest.mark.parametrize("function", ["flock", "lockf"])
def test_time_jumps_while_a_process_waits_for_the_lock_of_a_file(flux, tmp_path, function):
    assert output_of(LOCKING, function, cwd=tmp_path) == ["2"]


JOBLIB = """
import joblib, time
start = time.time()
joblib.Parallel(3)(joblib.delayed(time.sleep)(seconds) for seconds in (1, 1))
time.sleep(600)
print(round((time.time() - start) / 60))
"""


@pytest.mark.slow
@pytest.mark.skipif(find_spec("joblib") is None, reason="joblib is not installed")
def test_the_idle_workers_of_joblib(flux):
    assert output_of(JOBLIB) == ["10"]

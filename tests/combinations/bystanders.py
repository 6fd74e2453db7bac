"""Things that must be unharmed after a test.

Each is the body of a session fixture. It yields a function that the tests call inside ``environ()``, and checks
itself at the end of the session.
"""

import functools
import multiprocessing
import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor

import pytest

import pytest_flux

PAUSE = [sys.executable, "-ISc", "import signal; signal.pause()"]


@functools.cache
def _server():
    return subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)


def _ping():
    _server().stdin.write(b"ping\n")
    assert _server().stdout.readline() == b"ping\n"


def _pool(method):
    """A pool whose worker has a child."""
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        # A timeout would be virtual under --flux-bad-days, and could pass before the worker answers.
        yield lambda: pool.submit(_ping).result()
        pool.submit(_ping).result(60)


fork = functools.partial(_pool, "fork")
spawn = functools.partial(_pool, "spawn")
forkserver = functools.partial(_pool, "forkserver")


def server():
    """A server that starts during the fixture's setup."""
    # --flux-bad-days sets the fixture up again.
    _server.cache_clear()
    with _server():
        yield _ping
        _ping()


def on_demand():
    """A server that starts during a test. It needs ``--flux-keep-programs``."""
    _server.cache_clear()
    yield _ping
    with _server():
        _ping()


def instance():
    """A second instance, whose job has the environment of the first test."""
    with pytest_flux.start(broker="embedded") as other:

        @functools.cache
        def submit():
            job = other.submit(PAUSE, environment=dict(os.environ))
            other.run(f"flux job wait-event -p exec {job.id} shell.start", check=True)
            return job

        yield submit
        assert submit().state == "RUN"


def enclosing():
    """The instance in which pytest is a job. The outer test checks it."""
    yield lambda: None


def cluster():
    """The system instance of the machine. The outer test checks it."""
    yield lambda: None


def neighbour(environ=os.environ.copy()):  # noqa: B008 - from before any environ()
    """Another pytest run, which is in the middle of ``test_neighbour``."""

    @functools.cache
    def start():
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-sq",
            "--flux-broker=embedded",
            __file__,
        ]
        process = subprocess.Popen(command, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert "ready\n" in process.stdout
        return process

    yield start
    assert "1 passed" in start().communicate(timeout=60)[0]


@pytest.mark.flux(stall_timeout=None)
def test_neighbour(flux_instance):
    job = flux_instance.submit(PAUSE)
    job.wait("RUN")
    with flux_instance.environ(), _server():
        print("\nready", flush=True)
        sys.stdin.read()
        _ping()
    assert job.state == "RUN"

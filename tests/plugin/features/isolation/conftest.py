"""A stand-in for the user's own Flux, with jobs that a suite can cancel."""

import subprocess
import sys
import textwrap

import pytest

import pytest_flux
from tests.login_node import with_system_socket

PROBE = """
import os, subprocess

def command(name):
    # The file shows that a probe has run, even if it has not arrived.
    return f"echo >ran-{name}; FLUX_LOCAL_CONNECTOR_RETRY_COUNT=0 flux cancel $JOB_{name} 2>>errors"

def probe(name, env=None):
    subprocess.run(command(name), shell=True, env=env)
"""


class Cluster:
    """The user's instance, and a way to run Python beside it."""

    def __init__(self, instance, place, pytester):
        self.instance, self.place, self._pytester = instance, place, pytester
        self._jobs = {}
        pytester.makepyfile(probes=PROBE)

    def add_jobs(self, *names):
        """Submit a job for each probe."""
        self._jobs |= {name: self.instance.submit(["true"], urgency=0) for name in names}

    def reached(self):
        """The names of the probes that have canceled their jobs. Every probe must have run."""
        ran = {path.name.removeprefix("ran-") for path in self._pytester.path.glob("ran-*")}
        assert ran == set(self._jobs)
        active = {job["id"] for job in self.instance.rpc("job-manager.list", {"max_entries": 0})["jobs"]}
        return {name for name, job in self._jobs.items() if job.id not in active}

    def pytest(self, source, *arguments):
        self._pytester.makepyfile(test_it=f"from probes import probe\n{textwrap.dedent(source)}")
        return self.python("-m", "pytest", "--flux-broker=embedded", "-p", "no:cacheprovider", *arguments)

    def python(self, *arguments, prefix=(), **variables):
        environ = {**self.instance.env, **{f"JOB_{name}": str(job.id) for name, job in self._jobs.items()}}
        environ["USERS_URI"] = self.instance.uri
        environ.pop("PYTEST_XDIST_WORKER", None)
        argv = [*prefix, sys.executable, *arguments]
        if self.place == "login":
            del environ["FLUX_URI"], environ["FLUX_START_URI"]
            argv = [*with_system_socket(self.instance.uri), *argv]
        else:
            environ |= {"FLUX_JOB_ID": "f1", "FLUX_KVS_NAMESPACE": "primary", "FLUX_ENCLOSING_ID": "f2"}
        environ |= variables
        done = subprocess.run(argv, env=environ, cwd=self._pytester.path, capture_output=True, text=True, timeout=200)
        print(done.stdout, done.stderr)
        return pytest.RunResult(done.returncode, done.stdout.splitlines(), done.stderr.splitlines(), 0)


@pytest.fixture(params=["allocation", pytest.param("login", marks=pytest.mark.needs("bubblewrap"))])
def place(request):
    return request.param


@pytest.fixture
def users_broker():
    return "embedded"


@pytest.fixture
def cluster(pytester, place, users_broker):
    with pytest_flux.start(broker=users_broker) as instance:
        yield Cluster(instance, place, pytester)

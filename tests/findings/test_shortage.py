"""A test in which we run out of descriptors or processes fails, and names the limit."""

import errno
import os
import resource
import socket
from contextlib import ExitStack

import psutil
import pytest

import pytest_flux
from pytest_flux.instance.programs import server
from tests.findings.support import avoids, produces, recorded

pytestmark = pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs prlimit")


@pytest.fixture
def site():
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 8}}, clock="manual") as flux:
        flux.submit(["true"]).check()
        yield flux


def leave_descriptors(site, count):
    broker = psutil.Process(site.brokers[0].pid)
    limit = broker.num_fds() + count
    broker.rlimit(resource.RLIMIT_NOFILE, (limit, limit))
    return limit


def limits_in(found):
    return {each.fact for each in found if each.code == "system-limit"}


@produces("system-limit")
@avoids("system-limit", "job-limit")
def test_descriptors_of_a_broker(site):
    limit = leave_descriptors(site, 20)
    with recorded() as found:
        assert site.submit(["./missing"]).wait() == 127
    assert [each for each in found if each.code in ("system-limit", "job-limit")] == []
    with recorded() as found:
        assert site.submit(["cat"], nodes=8).wait() != 0
    assert limits_in(found) == {f"a broker ran out of file descriptors (ulimit -n is {limit})"}


@pytest.mark.slow
def test_a_clock_without_descriptors_does_not_stall(site):
    path = site.env["PYTEST_FLUX_CLOCK"]
    job = site.submit(["sleep", "1h"])
    site.clock.advance("1m")
    leave_descriptors(site, 2)
    with recorded() as found, ExitStack() as stack:
        for _ in range(20):
            stack.enter_context(socket.socket(socket.AF_UNIX)).connect(path)
        assert "ulimit -n" in site.client.jobs.wait_event(job.id, "exception")["context"]["note"]
        site.kill()
    assert len(limits_in(found)) == 1


@pytest.mark.skipif(os.getuid() == 0, reason="the limit does not bind root")
def test_processes(site):
    resource.prlimit(site.brokers[0].pid, resource.RLIMIT_NPROC, (1, 1))
    with recorded() as found:
        assert site.submit(["true"], nodes=8).wait() != 0
    [fact] = limits_in(found)
    assert "processes (ulimit -u is 1," in fact


def test_descriptors_of_the_test(site, monkeypatch):
    def refuse(_):
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(server, "accept", refuse)
    site.program("solver")
    with recorded() as found:
        assert site.run(["solver"]).returncode != 0
    [fact] = limits_in(found)
    assert "answers stand-ins, ran out of file descriptors (ulimit -n" in fact

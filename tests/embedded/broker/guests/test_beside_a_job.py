"""`flux exec --jobid` and `flux job hostpids`."""

import pytest

import pytest_flux
from tests.embedded.broker.guests.sites import write_site


def running(flux, **how):
    job = flux.submit("sleep 600", **how)
    job.wait("RUN")
    return job


@pytest.mark.slow
def test_exec_beside_a_job(engine):
    with pytest_flux.start(3, broker=engine) as flux:
        flux.drain(0)
        job = running(flux, nodes=2)
        exec_ = f"flux exec --jobid={job}"
        assert sorted(flux.run(f"{exec_} flux getattr rank", check=True).stdout.split()) == ["1", "2"]
        assert flux.run(f"{exec_} -r 1 -l cat", input="a\n", check=True).stdout == "2: a\n"
        assert flux.run(f"{exec_} -x 1 sh -c 'exit 3'").stderr == "1: Exit 3\n"
        assert "invalid --ranks" in flux.run(f"{exec_} -r 2 true").stderr
        # The end of the job ends its companions.
        assert flux.run(f"{exec_} -r 0 sh -c 'flux cancel {job}; exec sleep 600'", timeout=60).returncode == 143
        job.wait()
        assert flux.run(f"{exec_} true").stderr == f"flux-exec: job {job} is not currently running\n"


@pytest.mark.slow
def test_a_guest_reaches_the_fake_nodes_of_a_job(tmp_path):
    with pytest_flux.start(broker="embedded", role="guest", cluster=write_site(tmp_path)) as flux:
        job = running(flux, nodes=2)
        assert sorted(flux.run(f"flux exec -j {job} hostname", check=True).stdout.split()) == job.hosts
        assert "requires owner" in flux.run(f"flux exec -j {job} -r 0 flux dmesg").stderr
        # More than a window of flow control.
        large = flux.run(f"flux exec -j {job} -r 1 sh -c 'yes $(printf %01000d 0) | head -9000'", timeout=60)
        assert len(large.stdout) == 9000 * 1001
        pairs = flux.run(f"flux job hostpids {job}", check=True).stdout.split(",")
        assert [pair.partition(":")[0] for pair in pairs] == job.hosts

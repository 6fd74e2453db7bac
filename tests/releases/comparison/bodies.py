"""Correct tests, as users write them. ``suite.py`` runs them with two releases, with and without a real Flux.

Most leave the choice of the broker to the plugin, because that is where an installed Flux changes a verdict. A test
that the earlier release does not pass is not compared, so tests of new features may be added at any time. Use
such features only inside a test, so that the earlier release can still import this file.
"""

import subprocess
import sys
import time
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import faults

SITE = Path(__file__).with_name("site.toml")
FAKE = {"fake-resources": {"nnodes": 8, "cores-per-node": 4}}


def nodes_for(flux):
    """Real brokers do run a job on the first fake node, so a job needs several to show any difference."""
    return 3 if flux.settings.cluster or flux.settings.conf else 1


def reads_output(flux):
    job = flux.submit(["echo", "hello"], nodes=nodes_for(flux))
    job.check()
    assert job.output(text=True).stdout == "hello\n" * nodes_for(flux)


def reads_request(flux):
    flux.run(f"flux submit -N{nodes_for(flux)} -t5m --job-name=mesh true", check=True)
    [job] = flux.wait_all()
    assert (job.name, job.nodes, job.time_limit.total_seconds()) == ("mesh", nodes_for(flux), 300)


def runs_stand_in(flux):
    solver = flux.program("solver", status=[3, 0])
    command = ["flux", "run", f"-N{nodes_for(flux)}", "solver", "input"]
    with flux.environ():
        assert [subprocess.run(command).returncode for _ in range(2)] == [3, 0]
    assert [call.argv for call in solver.calls] == [["solver", "input"]] * 2


def runs_mock_job(flux):
    flux.submit_mock("0.1s").check()


def cancels_held_job(flux):
    job = flux.submit(["true"], urgency=0)
    job.cancel()
    assert job.wait().status == "CANCELED"


def is_rejected(flux):
    assert flux.run("flux run -N100 true").returncode == 1


def runs_script(flux):
    Path("job.sh").write_text(
        '#!/bin/bash\n#flux: -n1\ntrap "echo bye" EXIT\nflux run echo step\nrm absent || true\n'
    )
    flux.run("flux batch job.sh", check=True)
    [job] = flux.wait_all()
    job.check()
    assert job.output(text=True, files=True).stdout.startswith("step\n")


def restarts(flux):
    assert flux.submit(["true"], nodes=nodes_for(flux)).wait().status == "COMPLETED"
    flux.stop()
    flux.start()
    assert flux.run("flux getattr rank").stdout == "0\n"


def uses_bindings(flux):
    handle = flux.handle()
    from flux import job

    job_id = job.submit(handle, job.JobspecV1.from_command(["true"]))
    job.event_wait(handle, job_id, "clean")
    assert job.result(handle, job_id).result == "COMPLETED"


BODIES = [
    *(reads_output, reads_request, runs_stand_in, runs_mock_job),
    *(cancels_held_job, is_rejected, runs_script, uses_bindings),
]

# Real brokers take seconds to start, so the other tests that may get them run only a few bodies.
reused = pytest_flux.flux_instance(scope="module")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("body", BODIES)
def test_default(reused, body):
    body(reused)


def test_restart(flux_instance):
    restarts(flux_instance)


@pytest.mark.parametrize("body", [reads_request, runs_stand_in, runs_mock_job, restarts])
@pytest.mark.flux(cluster="site.toml")
def test_site(flux_instance, body):
    body(flux_instance)


@pytest.mark.parametrize("body", BODIES)
@pytest.mark.flux(cluster="site.toml", broker="embedded", pedantic=True)
def test_pedantic(flux_instance, body):
    body(flux_instance)


@pytest.mark.parametrize("body", BODIES)
@pytest.mark.flux(cluster="site.toml", role="guest", clock="manual", pedantic=True)
def test_virtual_time(flux_instance, body):
    with flux_instance.clock.follow(processes=True):
        body(flux_instance)


@pytest.mark.parametrize("body", [reads_output, reads_request])
@pytest.mark.flux(conf=FAKE)
def test_fake_resources(flux_instance, body):
    body(flux_instance)


@pytest.mark.parametrize("body", [reads_output, reads_request])
def test_start(body):
    with pytest_flux.start(cluster=SITE) as flux:
        body(flux)


@pytest.fixture(scope="module")
def started_site():
    with pytest_flux.start(cluster=SITE) as flux:
        yield flux


@pytest.mark.parametrize("body", [reads_request, cancels_held_job])
def test_start_in_a_fixture(started_site, body):
    body(started_site)


def test_factory(flux_instance_factory):
    reads_request(flux_instance_factory(cluster=SITE))


@pytest.mark.flux(size=2)
def test_recovery(flux_instance, tmp_path):
    flux_instance.run("flux run -N2 true", check=True)
    flux_instance.dump(tmp_path / "dump.tar")
    assert flux_instance(recovery=tmp_path / "dump.tar").run("flux jobs -ano {status}").stdout == "COMPLETED\n"


@pytest.mark.flux(personality="kvs")
def test_personality(flux_instance):
    flux_instance.kvs.put("key", "value")
    assert flux_instance.run("flux kvs get key", check=True).stdout.strip() == "value"


@pytest.mark.flux(cluster="site.toml")
def test_rejections(flux_instance):
    flux_instance.run("flux submit --queue=absent true")
    assert len(flux_instance.rejections) == 1


@pytest.mark.flux(clock="manual")
@pytest.mark.parametrize(("stretch", "interval"), [(False, 240), ("5s", 5)])
def test_polling_through_an_outage(flux_instance, stretch, interval):
    flux_instance.faults.add(faults.outage(at="5m", lasts="10m"))
    flux_instance.program("solver", takes="20m")
    with flux_instance.clock.follow(stretch=stretch):
        job = flux_instance.submit(["solver"])
        while job.state != "INACTIVE":
            time.sleep(interval)
        assert flux_instance.run("flux jobs -ano {status}").stdout == "COMPLETED\n"


@pytest.mark.flux(clock="manual")
def test_tool_with_a_command_line(flux_instance):
    with flux_instance.clock.follow(processes=True):
        flux_instance.run([sys.executable, "-c", "import time; time.sleep(7200)"], check=True)
    assert flux_instance.clock.now().hour == 2


@pytest.mark.flux(sandbox="/p/scratch", clock="manual")
def test_sandbox(flux_instance):
    flux_instance.program("solver", takes="1h", writes={"result": "42"})
    flux_instance.path("/p/scratch/job.sh").write_text("#!/bin/bash\nflux run solver\ncp result saved\n")
    flux_instance.run("flux batch -n1 --cwd=/p/scratch /p/scratch/job.sh", check=True)
    flux_instance.wait_all()[0].check(strict=True)
    assert flux_instance.path("/p/scratch/saved").read_text() == "42"

"""The tool's tests. The name of this file keeps our own suite from collecting them."""

import time
from datetime import datetime, timedelta
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.faults import lose, outage

from . import api, commands

HERE = Path(__file__).parent
STRETCH = False

on_site = pytest.mark.flux(cluster="site.toml")
as_starter = pytest.mark.flux(cluster="site.toml", role="guest", clock="manual")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def flux(flux_instance):
    with flux_instance.environ():
        yield flux_instance


@pytest.fixture
def site(flux):
    with flux.clock.follow(processes=True, stretch=STRETCH):
        yield flux


# Tests without settings, which use a real Flux if there is one.


def test_convert(flux, tmp_path):
    converter = flux.program("convert-mesh")
    assert commands.convert("wing 2.stl", tmp_path / "case")
    [call] = converter.calls
    assert call.argv == ["convert-mesh", "wing 2.stl"]
    assert call.env.get("THREADS") == "4"


def test_log(flux_instance):
    commands.log("started")


@pytest.mark.flux(personality="job")
def test_small_instance(flux):
    commands.log("started")


def test_monitoring(flux):
    with commands.monitoring():
        assert "monitor" in commands.flux("module", "list")


def test_output_in_real_time(flux):
    flux.program("solver", stdout="done\n")
    assert api.read_output(flux.handle()) == "done\n"


# Tests whose fixtures invite a wider scope.

shared = pytest_flux.flux_instance(scope="module")


@pytest.fixture(scope="module")
def sweep(shared):
    with shared.environ():
        commands.sweep()


def test_sweep(shared, sweep):
    for job in shared.wait_all():
        job.check()


@pytest.fixture
def cluster(flux_instance_factory):
    return flux_instance_factory()


@pytest.mark.flux(size=3)
def test_count_nodes(cluster):
    with cluster.environ():
        assert commands.count_nodes() == cluster.size


# Tests with fake nodes, for which `flux_embed_sites` chooses the broker.


@on_site
def test_request(flux):
    commands.submit(options=["--urgency=0"])
    [job] = flux.jobs
    assert (job.nodes, job.tasks, job.gpus) == (4, 8, 8)
    assert job.time_limit == timedelta(hours=3)


@on_site
def test_submit(flux):
    flux.program("solver")
    commands.submit()
    flux.wait_all()[0].check()


@pytest.mark.flux(conf={"fake-resources": {"nnodes": 8}})
def test_failed_conversion(flux, tmp_path):
    flux.program("convert-mesh", status=1)
    assert not commands.convert("wing.stl", tmp_path / "case", nodes=3)


def test_failed_conversion_without_fixture(tmp_path):
    with pytest_flux.start(cluster=HERE / "site.toml") as flux, flux.environ():
        flux.program("convert-mesh", status=1)
        assert not commands.convert("wing.stl", tmp_path / "case", nodes=3)


# Tests like those of the starter.


@as_starter
def test_simulate(site):
    site.program("solver", takes="2h")
    assert commands.simulate()
    assert [job.status for job in site.jobs] == ["COMPLETED"]


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_simulate_as_owner(site):
    site.program("solver", takes="1h")
    assert commands.simulate()


@as_starter
def test_time_limit(site):
    site.program("solver", takes="4h")
    assert not commands.simulate()


@as_starter
@pytest.mark.flux_faults(lose(job=1, at="20m"))
def test_node_failure(site):
    site.program("solver", takes="1h")
    assert commands.simulate()


@as_starter
@pytest.mark.flux_faults(outage(at="20m", lasts="20m"))
def test_outage(site):
    site.program("solver", takes="1h")
    assert commands.simulate()
    assert [job.status for job in site.jobs] == ["COMPLETED"]


@as_starter
@pytest.mark.flux_faults(outage(at="10m", lasts="10m"))
def test_outage_while_waiting(site):
    site.program("solver", takes="50m")
    if commands.submit_and_wait():
        assert site.jobs[0].status == "COMPLETED"


@as_starter
def test_plot(site):
    site.program("solver", takes="20m")
    site.program("plot")
    assert commands.simulate_and_plot() == "COMPLETED"


@as_starter
def test_no_plot_after_failure(site):
    site.program("solver", takes="1h", status=1)
    plot = site.program("plot")
    commands.simulate_and_plot()
    assert not plot.calls


@as_starter
def test_has_ended(site):
    site.program("solver", takes="20m")
    job = commands.submit()
    assert not commands.has_ended(job)
    commands.wait(job)
    assert commands.has_ended(job)


@as_starter
@pytest.mark.flux(findings="error:command-failed")
def test_has_ended_without_errors(site):
    test_has_ended(site)


@as_starter
def test_cancel(site):
    commands.cancel(commands.submit(options=["--urgency=0"]))
    assert site.wait_all()[0].status == "CANCELED"


@as_starter
def test_begin_time(site):
    commands.submit_at(datetime(2100, 1, 31, 22))  # noqa: DTZ001 - local time
    [dependency] = site.jobs[0].jobspec["attributes"]["system"]["dependencies"]
    assert time.localtime(float(dependency["value"]))[:4] == (2100, 1, 31, 22)


@as_starter
def test_mesh(site):
    site.program("mesher", stdout="done\n")
    assert commands.mesh() == "done"


@as_starter
def test_compress(site):
    site.program("gzip")
    Path("energy.txt").touch()
    assert commands.compress("energy.txt") == "COMPLETED"


@pytest.fixture
def archiver(site):
    return commands.Archiver()


@as_starter
def test_archive(site, archiver):
    site.program("tar", takes="20m")
    Path("energy.txt").touch()
    assert archiver.archive("energy.txt") == "COMPLETED"


@as_starter
def test_client(site):
    site.program("server", takes="50m")
    site.program("client", takes="10m")
    assert commands.serve_and_connect() == "COMPLETED"


@as_starter
def test_run(site):
    site.program("solver", takes="30m")
    assert api.run(site.handle()) == "COMPLETED"


@as_starter
def test_executor(site):
    site.program("solver", takes="30m")
    assert api.run_in_executor(site.handle()) == "COMPLETED"


@as_starter
def test_output(site):
    site.program("solver", takes="30m", stdout="done\n")
    assert api.read_output(site.handle()) == "done\n"


@as_starter
def test_hosts(site):
    site.program("solver", takes="30m")
    assert api.find_hosts(site.handle()) == ["node1"]


@as_starter
def test_long_job(site):
    site.program("solver", takes="15m")
    assert api.poll(api.submit(site.handle())) == "COMPLETED"


@as_starter
@pytest.mark.flux_faults(outage(at="12s", lasts="15m"))
def test_long_outage(site):
    site.program("solver", takes="1m")
    assert api.poll(api.submit(site.handle())) == "COMPLETED"


# Tests of the batch script.


def run_script(flux, *options):
    flux.program("module")
    flux.program("solver", takes="2h", writes={"energy.txt": "-3.5"})
    flux.run(["flux", "batch", *options, HERE / "job.sh"], check=True)
    [job] = flux.wait_all()
    return job


@as_starter
def test_script(flux_instance):
    Path("run.log").write_text("earlier run\n" * 20)
    run_script(flux_instance).check()


@as_starter
def test_script_strictly(flux_instance):
    run_script(flux_instance).check(strict=True)


@as_starter
@pytest.mark.flux(sandbox_copy=HERE)
def test_script_in_checkout(flux_instance):
    run_script(flux_instance, f"--cwd={HERE}").check()

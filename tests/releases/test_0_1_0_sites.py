"""Tests as a user of release 88d3d6b6 wrote them. They pass on that release, and must keep passing unedited."""

import sys

import pytest

import pytest_flux
from pytest_flux.faults import drain

SITE = """
[[resource.config]]
hosts = "node[1-100]"
cores = "0-63"
[banks.lab]
max_running_jobs = 2
[job-manager]
plugins = [{load = "perilog.so"}]
prolog = {command = ["/site/prolog"]}
[pytest-flux]
flux-version = "0.75.0"
prolog = "20s"
"""

pytestmark = pytest.mark.flux(broker="embedded")


@pytest.fixture
def site(flux_instance_factory, tmp_path):
    (tmp_path / "site.toml").write_text(SITE)
    return flux_instance_factory(
        broker="embedded", cluster=tmp_path / "site.toml", role="guest", clock="manual", pedantic=True
    )


def test_a_site_has_a_version_and_banks(site):
    assert site.run("flux version").stdout.split()[1] == "0.75.0"
    assert "lab" in site.run("flux account list-banks", check=True).stdout


def test_a_prolog_takes_virtual_time(site):
    job = site.submit_mock("1h")
    site.wait_all()
    prolog = job.wait_event("prolog-finish")["timestamp"] - job.wait_event("prolog-start")["timestamp"]
    assert prolog == pytest.approx(20, abs=0.1)


def test_python_sees_the_name_of_its_node(site):
    job = site.submit([sys.executable, "-c", "import socket; print(socket.gethostname())"], requires="host:node7")
    site.wait_all()
    assert job.output(text=True).stdout == "node7\n"


def test_a_task_runs_its_stand_in_whatever_path_says(flux_instance):
    flux_instance.program("uname", stdout="stand-in")
    assert flux_instance.run("flux run --env=PATH=/usr/bin:/bin uname").stdout == "stand-in"
    assert flux_instance.run("flux run /bin/uname").stdout == "Linux\n"


def test_the_last_line_of_a_script_decides_its_status(flux_instance, tmp_path):
    flux_instance.run("flux batch -n1", input="#!/bin/sh\nflux run false\ntrue\n", cwd=tmp_path, check=True)
    [job] = flux_instance.wait_all()
    job.wait().check()
    assert (job.status, job.jobs[0].status) == ("COMPLETED", "FAILED")


@pytest.mark.flux(clock="manual")
def test_advance_waits_for_the_function_of_a_stand_in(flux_instance):
    flux_instance.program("solver", lambda call: {"takes": "1h"})
    job = flux_instance.submit(["solver"], time_limit="2h")
    flux_instance.clock.advance("3h")
    assert (job.status, list(flux_instance.clock.holds)) == ("COMPLETED", [])


def test_an_impossible_fault_is_rejected(flux_instance):
    with pytest.raises(pytest_flux.ImpossibleFault):
        flux_instance.faults.add(drain(rank=7))

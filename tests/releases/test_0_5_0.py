"""Tests as a user of release 0.5.0 wrote them. They pass on that release, and must keep passing unedited."""

import json
import os

import pytest

import pytest_flux

pytestmark = pytest.mark.flux(broker="embedded")

STEPS = """
import pytest_flux

flux = pytest_flux.flux_instance(scope="module", restore=False)

def test_put(flux):
    flux.kvs.put("step", "1")

def test_get(flux):
    assert flux.kvs.get_text("step") == "1"
"""
STOPS = """
import pytest

@pytest.fixture(scope="module")
def flux(flux_instance_factory):
    with flux_instance_factory() as instance:
        yield instance

def test_job(flux):
    flux.submit(["true"]).check()

def test_stop(flux_instance):
    flux_instance.stop()

def test_after_the_stop(flux_instance):
    flux_instance.submit(["true"]).check()
"""
SITE = """
import pytest

@pytest.mark.flux(cluster="site.toml")
def test_site(flux_instance):
    assert flux_instance.run("flux run -N2 hostname | sort").stdout.split() == ["node1", "node2"]
"""


def test_steps_build_on_each_other(pytester, run_pytest):
    pytester.makepyfile(STEPS)
    run_pytest("-Werror", "--flux-broker=embedded", "--flux-strict").assert_outcomes(passed=2)


def test_fixtures_and_tests_stop_their_instances(pytester, run_pytest):
    pytester.makepyfile(STOPS)
    run_pytest("-Werror", "--flux-broker=embedded", "--flux-scope=module").assert_outcomes(passed=3)


@pytest.mark.usefixtures("engine")
def test_a_site_runs_only_once(pytester, run_pytest):
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "node[1-2]"\ncores = "0-3"\n')
    pytester.makepyfile(SITE)
    run_pytest("-Werror", "--flux-embed-sites", "--flux-findings=error:needs-embedded").assert_outcomes(passed=1)


@pytest.mark.flux(watch_scripts=False)
def test_a_script_is_not_watched(flux_instance, tmp_path):
    flux_instance.run("flux batch -n1", input="#!/bin/bash\nfalse\ntrue\n", cwd=tmp_path, check=True)
    [batch] = flux_instance.wait_all()
    batch.check()
    with pytest.raises(RuntimeError, match="watch_scripts"):
        batch.check(strict=True)


@pytest.mark.needs("bubblewrap")
def test_a_link_of_a_job_leads_to_the_copy(flux_instance_factory, tmp_path):
    (tmp_path / "data").write_text("old\n")
    flux = flux_instance_factory(sandbox="/p/scratch", sandbox_copy=tmp_path)
    flux.submit("ln -s $PWD/data /p/scratch/", cwd=tmp_path).check()
    with pytest.raises(PermissionError):
        (flux.path("/p/scratch") / "data").write_text("new\n")
    flux.path("/p/scratch/data").write_text("new\n")
    assert flux.path(tmp_path / "data").read_text() == "new\n"
    assert (tmp_path / "data").read_text() == "old\n"


def test_blocks_of_environ_end_in_any_order(flux_instance):
    before = dict(os.environ)
    with pytest_flux.start(broker="embedded") as other:
        first, second = flux_instance.environ(), other.environ()
        first.__enter__()
        second.__enter__()
        first.__exit__(None, None, None)
        assert os.environ["FLUX_URI"] == other.uri
        second.__exit__(None, None, None)
    assert dict(os.environ) == before


def test_the_validator_has_a_command(flux_instance):
    done = flux_instance.run("flux run --dry-run true | flux job-validator --jobspec-only", check=True)
    assert json.loads(done.stdout) == {"errnum": 0}

"""Tests as a user of release 0.6.0 wrote them. They pass on that release, and must keep passing unedited."""

import os
import subprocess
import sysconfig

import pytest

pytestmark = pytest.mark.flux(broker="embedded")

FLUX_START = os.path.join(sysconfig.get_path("scripts"), "flux-start")
PRESET = """
def test_settings(flux_instance):
    assert flux_instance.settings.pedantic
    flux_instance.submit(["true"]).check()
"""
WIDE = """
import pytest

@pytest.fixture(scope="module")
def campaign(flux_instance_factory):
    flux = flux_instance_factory()
    flux.submit(["false"]).wait()
    return flux

@pytest.mark.flux(size=3)
def test_campaign(campaign):
    for job in campaign.wait_all():
        job.check()
"""


@pytest.mark.flux(size=2, cores=8, gpus=2)
def test_cores_and_gpus(flux_instance):
    done = flux_instance.run("flux run -n4 -c4 -g1 printenv CUDA_VISIBLE_DEVICES", check=True)
    assert (done.stdout.split(), done.stderr) == (["0,1"] * 4, "")


def test_cores_and_gpus_of_flux_start():
    options = ["--broker=embedded", "-s2", "--test-cores=3", "--test-gpus=1"]
    command = "flux resource list -s all -no '{ncores} {ngpus}'"
    assert subprocess.check_output([FLUX_START, *options, command], text=True) == "6 2\n"


def test_attach_runs_a_command_line(flux_instance):
    argv = [FLUX_START, f"--attach={flux_instance.uri}", "flux run echo one; echo two"]
    assert subprocess.check_output(argv, text=True) == "one\ntwo\n"


def test_a_long_rundir(flux_instance_factory, tmp_path):
    (rundir := tmp_path / ("long" * 30)).mkdir(mode=0o700)
    flux = flux_instance_factory(rundir=rundir)
    flux.submit(["true"]).check()
    assert os.path.samefile(flux.rundir, rundir)


@pytest.mark.parametrize(("options", "outcome"), [([], "passed"), (["--flux-preset=none"], "failed")])
def test_the_preset(pytester, run_pytest, options, outcome):
    pytester.makeini("[pytest]\nflux_preset = recommended")
    pytester.makepyfile(PRESET)
    run_pytest("-Werror", "--flux-broker=embedded", *options).assert_outcomes(**{outcome: 1})


@pytest.mark.parametrize(
    ("findings", "outcome"),
    [
        ("ignore:marker-ignored", "passed"),
        ("ignore:marker-ignored,error:fixture-jobs-omitted", "failed"),
        ("error:marker-ignored", "failed"),
    ],
)
def test_notices_about_wide_fixtures(pytester, run_pytest, findings, outcome):
    pytester.makepyfile(WIDE)
    run_pytest("-Werror", "--flux-broker=embedded", f"--flux-findings={findings}").assert_outcomes(**{outcome: 1})

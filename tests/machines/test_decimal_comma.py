"""flux-core's brokers format numbers in the user's locale."""

import shutil
import subprocess

import pytest

import pytest_flux
from pytest_flux.instance.log import progress


def test_the_progress_of_a_start():
    line = "broker.info[0]: sync-none: config-sync->init 0{}02ms\n"
    assert progress(line.format(","), 1) == progress(line.format("."), 1)


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.parametrize("engine", ["system"], indirect=True)
def test_the_jobs_of_a_german_broker(engine, tmp_path, monkeypatch):
    command = ["localedef", "-i", "de_DE", "-f", "UTF-8", tmp_path / "de_DE.UTF-8"]
    if not shutil.which("localedef") or subprocess.call(command):
        pytest.skip("cannot build a German locale")
    monkeypatch.setenv("LOCPATH", str(tmp_path))
    monkeypatch.setenv("LC_ALL", "de_DE.UTF-8")
    with pytest_flux.start(broker=engine) as flux:
        flux.run("flux run true", check=True)
        assert len(flux.jobs) == 1

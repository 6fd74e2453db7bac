"""flux-core's brokers and GNU's ``stat`` format numbers in the user's locale."""

import os
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest

import pytest_flux
from pytest_flux.clock.commands import stat
from pytest_flux.instance.log import progress


@pytest.fixture
def german_locale(tmp_path, monkeypatch):
    command = ["localedef", "-i", "de_DE", "-f", "UTF-8", tmp_path / "de_DE.UTF-8"]
    if not shutil.which("localedef") or subprocess.call(command):
        pytest.skip("cannot build a German locale")
    monkeypatch.setenv("LOCPATH", str(tmp_path))
    monkeypatch.setenv("LC_ALL", "de_DE.UTF-8")


def test_the_progress_of_a_start():
    line = "broker.info[0]: sync-none: config-sync->init 0{}02ms\n"
    assert progress(line.format(","), 1) == progress(line.format("."), 1)


@pytest.mark.skipif(sys.platform == "darwin", reason="only the GNU commands are converted")
def test_stat_prints_virtual_times_with_a_comma(german_locale, tmp_path, capfd):
    os.utime(tmp_path, (1.25, 1.25))
    with pytest.raises(SystemExit, match=r"^0$"):
        stat.run(["-c", "%.3Y %.0Y %Y", str(tmp_path)], SimpleNamespace(to_virtual=lambda stamp: stamp * 2))
    assert capfd.readouterr().out == "2,500 2 2\n"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "darwin", reason="only the GNU commands are converted")
@pytest.mark.parametrize("ctype", ["de_DE.UTF-8", "UTF-8"], ids=["installed", "sent by ssh from a Mac"])
def test_commands_in_a_job_use_the_same_locale_as_the_systems(ctype, german_locale, tmp_path, monkeypatch):
    """Python replaces an LC_CTYPE that is not installed, with which GNU's commands stay in the C locale."""
    monkeypatch.delenv("LC_ALL")
    for name in ("LANG", "LC_NUMERIC", "LC_TIME"):
        monkeypatch.setenv(name, "de_DE.UTF-8")
    monkeypatch.setenv("LC_CTYPE", ctype)
    script = "{ stat -c %.3Y .; date -r . +%x; } | tr -d 0-9"
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        output = flux.submit(["sh", "-c", script], cwd=tmp_path).output(text=True).stdout
    assert output == subprocess.check_output(["sh", "-c", script], cwd=tmp_path, text=True)


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.parametrize("engine", ["system"], indirect=True)
def test_the_jobs_of_a_german_broker(engine, german_locale):
    with pytest_flux.start(broker=engine) as flux:
        flux.run("flux run true", check=True)
        assert len(flux.jobs) == 1

"""Tests of logs and links as a user of release 0.4.0 wrote them. They must keep passing unedited."""

import os

import pytest

pytestmark = pytest.mark.flux(broker="embedded")


def test_a_job_touches_a_log_with_old_errors(flux_instance, tmp_path):
    (tmp_path / "log").write_text("old.sh: line 1: solver: command not found\n")
    os.utime(tmp_path / "log", (0, 0))
    flux_instance.submit("touch log", cwd=tmp_path, output="log", shell_options={"output.mode": "append"}).check()


@pytest.mark.needs("bubblewrap")
def test_a_link_is_made_to_look_old(flux_instance_factory, tmp_path):
    (tmp_path / "data").write_text("old\n")
    flux = flux_instance_factory(sandbox="/p/scratch", sandbox_copy=tmp_path)
    flux.submit("ln -s $PWD/data /p/scratch/", cwd=tmp_path).check()
    os.utime(flux.path("/p/scratch") / "data", (0, 0), follow_symlinks=False)
    assert flux.run("find /p/scratch -type l -mtime +30").stdout == "/p/scratch/data\n"
    assert (tmp_path / "data").stat().st_mtime > 0

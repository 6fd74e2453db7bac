import shlex
from pathlib import Path

import pytest


@pytest.mark.flux(cluster="site.toml", role="guest", clock="manual")
def test_job(flux_instance, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    text = Path(__file__).with_name("job.sh").read_text().replace("/p/scratch", shlex.quote(str(scratch)))
    flux_instance.program("module")
    flux_instance.program("./solver", takes="2h", writes={"result.dat": "42"})
    flux_instance.run("flux batch --cwd=.", input="#!/bin/bash -eu\n" + text, cwd=tmp_path, check=True)
    [job] = flux_instance.wait_all()
    job.check()

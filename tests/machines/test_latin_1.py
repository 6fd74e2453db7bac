"""A job can have a locale that lacks the first letter of its own id."""

import shutil
import subprocess

import pytest

import pytest_flux
from tests.parity.differences import differs


@pytest.mark.slow
@pytest.mark.parametrize("has_rundir", [False, True])
def test_batch_job_of_a_utf8_instance(engine, tmp_path, short_path, monkeypatch, has_rundir):
    command = ["localedef", "-i", "en_US", "-f", "ISO-8859-1", tmp_path / "en_US.ISO-8859-1"]
    if not shutil.which("localedef") or subprocess.call(command):
        pytest.skip("cannot build a Latin-1 locale")
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    script = "#!/bin/bash\nflux run solver\nflux alloc -n1 flux run true\nflux job id $FLUX_ENCLOSING_ID >id\n"
    script += "flux job id $(flux getattr jobid)\nflux getattr jobid >attribute\n"
    with pytest_flux.start(broker=engine, rundir=short_path / "run" if has_rundir else None) as flux:
        solver = flux.program("solver")
        command = f"LOCPATH={tmp_path} LC_ALL=en_US.ISO-8859-1 flux batch -n1"
        flux.run(command, input=script, cwd=tmp_path, check=True)
        [job] = flux.wait_all()
        job.check(strict=True)
        assert (len(job.jobs), len(solver.calls), int((tmp_path / "id").read_text())) == (2, 1, job.id)
    is_plain = (tmp_path / "attribute").read_bytes().startswith(b"f")
    assert is_plain == differs(engine, "a nested instance's id fits its locale")

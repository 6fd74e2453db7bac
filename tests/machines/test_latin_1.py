"""Locales that lack the first letter of a job id."""

import os
import shutil
import subprocess
import sys

import pytest

import pytest_flux
from tests.parity.differences import differs


def build_locale(directory):
    command = ["localedef", "-i", "en_US", "-f", "ISO-8859-1", directory / "en_US.ISO-8859-1"]
    if not shutil.which("localedef") or subprocess.call(command):
        pytest.skip("cannot build a Latin-1 locale")


SAME_ID = """
import sys, pytest_flux
with pytest_flux.start(broker=sys.argv[1]) as flux:
    job = flux.submit(["true"])
    assert flux.run("flux jobs -ano {id}").stdout.split() == [str(job)]
    print(ascii(str(job)[0]))
"""


@pytest.mark.slow
@pytest.mark.parametrize(("locale", "letter"), [("en_US.ISO-8859-1", "f"), ("C", "f"), ("C.UTF-8", "ƒ")])
def test_a_job_has_the_id_that_flux_jobs_prints(engine, tmp_path, locale, letter):
    environ = {**os.environ, "LC_ALL": locale, "PYTHONUTF8": "1"}
    if "8859" in locale:
        build_locale(tmp_path)
        environ["LOCPATH"] = str(tmp_path)
    command = [sys.executable, "-c", SAME_ID, engine]
    assert subprocess.check_output(command, env=environ, text=True, timeout=120) == f"{letter!a}\n"


@pytest.mark.slow
@pytest.mark.parametrize("has_rundir", [False, True])
def test_batch_job_of_a_utf8_instance(engine, tmp_path, short_path, monkeypatch, has_rundir):
    build_locale(tmp_path)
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

"""The findings about a job's directories."""

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded


@produces("ran-in-tmp")
@avoids("ran-in-tmp")
def test_job_that_falls_back_to_tmp(engine, tmp_path):
    with recorded() as found, pytest_flux.start(broker=engine) as flux:
        jobs = [flux.submit(["true"], cwd=cwd) for cwd in ("/only-at-the-site", "/tmp", tmp_path)]
        for job in jobs:
            job.wait()
    assert [(each.code, each.job) for each in found] == [("ran-in-tmp", jobs[0].id)]
    assert "/only-at-the-site" in found[0].fact
    assert found[0].remedy.startswith("create that directory")


@pytest.mark.slow
def test_only_a_missing_directory_must_be_created(engine, tmp_path):
    (tmp_path / "run").mkdir()
    (tmp_path / "file").touch()
    with recorded() as found, pytest_flux.start(broker=engine) as flux:
        for cwd in ("run", tmp_path / "file"):
            flux.run(["flux", "run", f"--cwd={cwd}", "true"], cwd=tmp_path, check=True)
            flux.jobs[-1].check()
    relative, of_file = dict.fromkeys((each.fact, each.remedy) for each in found)
    assert relative[1].startswith("give an absolute path")
    assert "/file (Not a directory)" in of_file[0]
    assert of_file[1] == ""


@pytest.mark.slow
@produces("output-protected")
@avoids("output-protected")
@pytest.mark.needs("bubblewrap")
def test_output_in_a_protected_directory():
    with recorded() as found, pytest_flux.start(broker="embedded", sandbox="/p/scratch") as flux:
        for path in ("../out", "missing/out", "out"):
            flux.submit(["true"], cwd="/p/scratch", output=path).wait()
    assert [each.code for each in found] == ["output-protected"]
    assert "output to /p, which" in found[0].fact


@pytest.mark.slow
@produces("write-refused")
@avoids("write-refused")
@pytest.mark.needs("bubblewrap")
def test_check_names_a_write_that_the_sandbox_has_refused():
    with recorded() as found, pytest_flux.start(broker="embedded", sandbox="/p/scratch") as flux:
        for path in ("/p/scratch/out", "/p/scratch/missing/out", "/p/other"):
            flux.submit(["sh", "-c", f"LC_ALL=C mkdir {path}; true"], cwd="/p/scratch").check()
    assert [each.code for each in found] == ["write-refused"]
    assert "/p/other" in found[0].fact

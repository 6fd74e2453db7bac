"""Programs and jobs do not get the variables of the MPI launcher that has started pytest."""

import os
import subprocess
import sys

import pytest

import pytest_flux

LAUNCHER = {"PMI_ID": "7", "PMIX_NAMESPACE": "1234", "PMIX_MCA_gds": "ds21", "PALS_APID": "a"}
KEPT = {"PMIX_MCA_gds": "hash", "PALS_OWN": "1", "SLURM_CLUSTER_NAME": "c"}


def watched(environ):
    if isinstance(environ, str):
        environ = dict(line.partition("=")[::2] for line in environ.splitlines())
    return {name: value for name, value in environ.items() if name in LAUNCHER | KEPT}


@pytest.mark.slow
def test_only_inherited_values_are_hidden(engine, monkeypatch):
    monkeypatch.setattr("pytest_flux.environment.launcher_variables._inherited", LAUNCHER)
    for name, value in (LAUNCHER | KEPT).items():
        monkeypatch.setenv(name, value)
    with pytest_flux.start(broker=engine) as flux:
        assert watched(flux.env) == KEPT
        for how in ({}, {"env": {**os.environ, "OTHER": "1"}}):
            assert watched(flux.run(["env"], **how).stdout) == KEPT
            assert watched(flux.submit(["true"], urgency=0, **how).env) == KEPT
        assert "PALS" not in flux.jobs.summary(full=True)
        assert watched(flux.run(["env"], env={"PMI_ID": "7"}).stdout) == {"PMI_ID": "7"}
        assert watched(flux.submit(["true"], urgency=0, env={"PMI_ID": "7"}).env) == KEPT | {"PMI_ID": "7"}
        with flux.environ():
            assert watched(os.environ) == LAUNCHER | KEPT
            assert watched(flux.run(["env"], env=dict(os.environ)).stdout) == KEPT


@pytest.mark.parametrize(("name", "is_hidden"), [("PMIX_RANK", True), ("PMIX_MCA_gds", False)])
def test_the_values_of_a_launcher_are_saved_at_the_import(name, is_hidden):
    code = "import os, pytest_flux; os.environ['PMI_LATE'] = '1'; "
    code += "from pytest_flux.environment.launcher_variables import _inherited; print(_inherited)"
    environ = {each: value for each, value in os.environ.items() if not each.startswith("PALS_")} | {name: "0"}
    output = subprocess.check_output([sys.executable, "-c", code], env=environ, text=True, timeout=60)
    assert output == f"{ {name: '0'} if is_hidden else {} }\n"

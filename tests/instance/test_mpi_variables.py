"""Programs and jobs do not get the variables of the MPI launcher that has started pytest."""

import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.environment.mpi_variables import without_copied

INTEL = "I_MPI_PMI_LIBRARY"
LAUNCHER = {"PMI_ID": "7", "PMIX_NAMESPACE": "1234", "PMIX_GDS_MODULE": "ds21", "PALS_APID": "a"}
KEPT = {"PMIX_GDS_MODULE": "hash", "PALS_OWN": "1", "SLURM_CLUSTER_NAME": "c"}


def watched(environ):
    if isinstance(environ, str):
        environ = dict(line.partition("=")[::2] for line in environ.splitlines())
    return {name: value for name, value in environ.items() if name in LAUNCHER | KEPT}


@pytest.mark.slow
def test_only_inherited_values_are_hidden(engine, monkeypatch):
    monkeypatch.setattr("pytest_flux.environment.mpi_variables._inherited", LAUNCHER)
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
            of_task = subprocess.check_output(["flux", "run", "--env=PALS_APID=mine", "env"], text=True)
            assert (watched(of_task), "OF_LAUNCHER" in of_task) == (KEPT | {"PALS_APID": "mine"}, False)
            assert watched(flux.submit(["env"], env={"PMI_ID": "7"}).output(text=True).stdout)["PMI_ID"] == "7"


@pytest.mark.parametrize(
    ("hidden", "kept"),
    [([INTEL, "PMIX_RANK"], ["PMIX_MCA_gds"]), ([INTEL], []), ([INTEL], ["PMIX_MCA_gds", "PMI_DEBUG"])],
    ids=str,
)
def test_the_values_of_a_launcher_are_saved_at_the_import(hidden, kept):
    code = "import os, pytest_flux; os.environ['PMI_LATE'] = '1'; "
    code += "from pytest_flux.environment.mpi_variables import _inherited; print(sorted(_inherited))"
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PALS_")}
    environ |= dict.fromkeys(hidden + kept, "0")
    output = subprocess.check_output([sys.executable, "-c", code], env=environ, text=True, timeout=60)
    assert output == f"{hidden}\n"


@pytest.mark.parametrize("launcher", [{}, LAUNCHER], ids=["alone", "launched"])
def test_a_copy_is_recognized_with_or_without_the_intel_library(launcher, monkeypatch):
    inherited = launcher | {INTEL: "libpmi2.so"}
    monkeypatch.setattr("pytest_flux.environment.mpi_variables._inherited", inherited)
    for name, value in inherited.items():
        monkeypatch.setenv(name, value)
    copy = dict(os.environ)
    assert inherited.keys().isdisjoint(without_copied(copy))
    chosen = {"PATH": os.defpath, INTEL: copy.pop(INTEL)}
    assert inherited.keys().isdisjoint(without_copied(copy))
    assert without_copied(chosen) == chosen


@pytest.mark.slow
def test_xdist_workers_keep_only_the_values_of_a_conftest(pytester, monkeypatch):
    monkeypatch.setenv("PMIX_NAMESPACE", "outer")
    pytester.makeconftest(f"import os; os.environ[{INTEL!r}] = 'mine'")
    pytester.makepyfile(f"""
        def test_it(flux_instance):
            assert flux_instance.env[{INTEL!r}] == "mine"
            assert "PMIX_NAMESPACE" not in flux_instance.env
    """)
    pytester.runpytest_subprocess("-n1", "--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize("has_launcher", [False, True])
def test_an_intel_library_that_is_set_before_the_import_is_kept(monkeypatch, has_launcher):
    if has_launcher:
        monkeypatch.setenv("PMI_ID", "7")
    code = f"import os; os.environ[{INTEL!r}] = 'mine'; import pytest_flux\n"
    code += f"with pytest_flux.start(broker='embedded') as flux: print(flux.env[{INTEL!r}])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60) == "mine\n"

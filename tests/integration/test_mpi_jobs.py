"""MPI programs as jobs. MPICC names another compiler wrapper to test with, such as that of a conda environment."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.client.story import tell

HELLO = """
#include <mpi.h>
#include <stdio.h>
int main(int argc, char **argv) {
    int size, rank, sum;
    MPI_Init(&argc, &argv);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Allreduce(&rank, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    printf("%d of %d: sum %d\\n", rank, size, sum);
    return MPI_Finalize();
}
"""

# Makes the calls that Open MPI makes.
CLIENT = """
import ctypes, json, os
pmi = ctypes.CDLL(os.environ["FLUX_PMI_LIBRARY_PATH"])
def number(function):
    value = ctypes.c_int()
    assert function(ctypes.byref(value)) == 0
    return value.value
number(pmi.PMI_Init)
rank, size = number(pmi.PMI_Get_rank), number(pmi.PMI_Get_size)
name, value = ctypes.create_string_buffer(64), ctypes.create_string_buffer(1024)
assert pmi.PMI_KVS_Get_my_name(name, 64) == 0
assert pmi.PMI_KVS_Put(name, b"key%d" % rank, (b"%d rc=" % rank).ljust(1023, b"x")) == 0
assert pmi.PMI_KVS_Commit(name) == pmi.PMI_Barrier() == 0
assert pmi.PMI_KVS_Get(name, b"missing", value, 1024) != 0
assert pmi.PMI_KVS_Get(name, b"key0", value, 10) != 0
assert pmi.PMI_KVS_Get(name, b"key%d" % ((rank + 1) % size), value, 1024) == 0
clique = (ctypes.c_int * number(pmi.PMI_Get_clique_size))()
assert pmi.PMI_Get_clique_ranks(clique, len(clique)) == pmi.PMI_Finalize() == 0
os.write(1, json.dumps([rank, int(value.value[:1]), len(value.value), list(clique)]).encode() + b"\\n")
"""

needs_compiler = pytest.mark.skipif(shutil.which("cc") is None, reason="no cc on PATH")


@pytest.fixture
def flux(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    with pytest_flux.start(size=2, broker="embedded") as instance:
        yield instance


def run_job(flux, *words):
    """Run four tasks on two nodes, however few cores this machine has."""
    return flux.run(["flux", "run", "-N2", "--tasks-per-node=2", *words], timeout=100)


@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.parametrize("wrapper", ["mpicc.mpich", "mpicc.openmpi", os.environ.get("MPICC", "mpicc")])
def test_a_world_of_four(flux, tmp_path, monkeypatch, wrapper):
    if shutil.which(wrapper) is None:
        pytest.skip(f"no {wrapper} on PATH")
    (tmp_path / "hello.c").write_text(HELLO)
    subprocess.run([wrapper, "hello.c", "-o", "hello"], cwd=tmp_path, env={**os.environ, "OMPI_CC": "cc"}, check=True)
    libraries = subprocess.run(["ldd", tmp_path / "hello"], capture_output=True, text=True).stdout
    if "libmpich" in libraries and "libpmix" in libraries:
        # Ubuntu 24.04's package fails even under its own mpiexec: https://github.com/pmodels/mpich/issues/7064
        pytest.skip("this MPICH was built for PMIx only, so each task would run alone")
    version = subprocess.run([wrapper, "--showme:version"], capture_output=True, text=True)
    monkeypatch.setenv("OMPI_MCA_btl_tcp_if_include", "lo")
    monkeypatch.setenv("OMPI_MCA_mpi_yield_when_idle", "1")
    done = run_job(flux, f"--output={tmp_path}/out", f"{tmp_path}/hello")
    if "Open MPI 5" in version.stdout + version.stderr:
        (tmp_path / "out").unlink()
        assert "Open MPI 5 needs PMIx" in tell(flux.client, flux.jobs[0].id)
        return
    assert done.returncode == 0
    assert sorted((tmp_path / "out").read_text().splitlines()) == [f"{rank} of 4: sum 6" for rank in range(4)]


@pytest.mark.slow
@needs_compiler
def test_the_library_of_open_mpi_4(flux, tmp_path):
    done = run_job(flux, "--env=OMPI_MCA_pmix=flux", "--taskmap=cyclic", sys.executable, "-c", CLIENT)
    assert (done.stderr, done.returncode) == ("", 0)
    told = sorted(map(json.loads, done.stdout.splitlines()))
    assert told == [[0, 1, 1023, [0, 2]], [1, 2, 1023, [1, 3]], [2, 3, 1023, [0, 2]], [3, 0, 1023, [1, 3]]]
    assert len(list((tmp_path / "cache/pytest-flux").iterdir())) == 1


@needs_compiler
def test_only_jobs_with_signs_of_open_mpi_get_the_library(flux, tmp_path):
    def library(comment):
        program = tmp_path / "program"
        program.write_text(f"#!/bin/sh\n# {comment}\necho $FLUX_PMI_LIBRARY_PATH\n")
        program.chmod(0o755)
        return flux.run(["flux", "run", "--env=-*", "--env=PATH=/nowhere", str(program)], check=True).stdout.strip()

    assert library("libmpich.so.12") == ""
    assert not (tmp_path / "cache").exists()
    # If the cache cannot be created, the library goes into the rundir.
    (tmp_path / "cache").touch()
    assert os.path.dirname(library("libmpi.so.40")) == flux.rundir


@pytest.mark.parametrize(
    ("message", "hint"),
    [
        ("No PMIx server was reachable, but a PMI1/2 was detected.", "hint: Open MPI 5 needs PMIx"),
        ("[host:1] PMI_Init [pmix_flux.c:389:flux_init]: Operation failed", "hint: Open MPI 4 could not"),
    ],
)
def test_the_description_of_a_job_explains_open_mpi_errors(flux, message, hint):
    job = flux.submit(["echo", message])
    job.wait()
    assert hint in tell(flux.client, job.id)

"""A job's bash script finds a stand-in after it has put another directory first on PATH."""

import os

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def install(path, text="echo real"):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/bash\n{text}\n")
    path.chmod(0o755)


def words_of(flux, directory, script, **keywords):
    install(directory / "job.sh", f"set -e\n{script}")
    job = flux.submit(["./job.sh"], cwd=directory, **keywords)
    job.check()
    return job.output(text=True).stdout.split()


def test_after_activate(engine, tmp_path):
    install(tmp_path / "env/bin/solver")
    (tmp_path / "activate").write_text(f"export PATH={tmp_path}/env/bin:$PATH\n")
    # A script with its own trap gets none of ours.
    install(tmp_path / "job.sh", "trap : ERR; source ./activate; solver; (exec solver); env/bin/solver; env solver")
    with pytest_flux.start(broker=engine) as flux:
        flux.program("solver", stdout="older\n")
        flux.program("solver", stdout="stand-in\n")
        flux.run("flux batch -n1 --output=out job.sh", cwd=tmp_path, check=True)
        flux.wait_all()
    assert (tmp_path / "out").read_text().split() == ["stand-in", "stand-in", "real", "real"]


@pytest.mark.parametrize("name", ["g++", "it's [a]: *&"])
def test_any_directory_is_hidden(flux, tmp_path, name):
    places = ["apps", "main", "an", "sbin", "env/bin", "bar/bin", "sr/bin", "usr/bin"]
    for place in [*places, "bin", "."]:
        install(tmp_path / place / name)
    path = os.pathsep.join(["bin", "usr/bin", "", *(f"{tmp_path}/{place}" for place in places)])
    flux.program(name, stdout="stand-in")
    assert words_of(flux, tmp_path, f'PATH={path}:$PATH; "{name}"') == ["stand-in"]


def test_programs_of_the_system_stay_visible(flux, tmp_path):
    flux.program("uname", stdout="stand-in\n")
    script = "uname; command -p uname; PATH=/bin:/usr/bin; uname; PATH=/usr/bin:/bin; uname"
    assert words_of(flux, tmp_path, script) == ["stand-in", *[os.uname().sysname] * 3]


def test_variable_is_neither_exported_nor_replaced(flux, tmp_path):
    flux.program("solver")
    assert words_of(flux, tmp_path, "printenv EXECIGNORE || echo unset", env={"SHELLOPTS": "allexport"}) == ["unset"]
    assert words_of(flux, tmp_path, 'echo "$EXECIGNORE"', env={"EXECIGNORE": "*.so"}) == ["*.so"]


def test_spy_reaches_the_activated_program(flux, tmp_path):
    install(tmp_path / "env/bin/solver")
    solver = flux.program("solver", exec=lambda call: call.argv)
    assert (words_of(flux, tmp_path, "PATH=$PWD/env/bin:$PATH; solver"), len(solver.calls)) == (["real"], 1)

"""A stand-in's function that calls the real program of the same name."""

from __future__ import annotations

import os
import subprocess
import threading

import pytest

import pytest_flux

pytestmark = pytest.mark.skipif(
    not os.path.exists(f"/proc/self/task/{os.getpid()}/children"), reason="needs the children of a thread in /proc"
)


@pytest.fixture(params=[None, "manual"])
def flux(request):
    with pytest_flux.start(broker="embedded", clock=request.param, cores=2) as flux:
        yield flux


def guarded(function):
    """Return a stand-in's function that prints the result of ``function``, and that cannot recurse."""
    calls = []

    def wrapper(call):
        calls.append(call)
        return {"stdout": function(call) if len(calls) == 1 else "stand-in"}

    return wrapper


@pytest.mark.slow
def test_the_function_of_a_job_reaches_the_real_program(engine):
    with pytest_flux.start(broker=engine) as flux:
        flux.program("printenv", stdout="older stand-in")
        program = flux.program("printenv", guarded(lambda call: subprocess.check_output(call.argv, env=call.env)))
        job = flux.submit(["printenv", "COLOR"], env={"COLOR": "red"})
        assert (job.output().stdout, len(program.calls)) == (b"red\n", 1)


@pytest.mark.slow
def test_through_a_shell_and_with_input(flux):
    flux.program("cat", guarded(lambda _: flux.run("cat | cat; true", input="real").stdout))
    assert flux.submit(["cat"]).output().stdout == b"real"


@pytest.mark.slow
def test_through_the_function_of_another_stand_in(flux):
    flux.program("helper", lambda _: {"stdout": subprocess.check_output(["echo", "real"])})
    flux.program("echo", guarded(lambda _: subprocess.check_output(["helper"])))
    assert subprocess.check_output(["echo"]) == b"real\n"


@pytest.mark.slow
def test_a_job_of_the_function_gets_the_stand_in(flux):
    flux.program("echo", guarded(lambda _: flux.run("flux run echo real").stdout))
    assert subprocess.check_output(["echo"]) == b"stand-in"


@pytest.mark.slow
def test_the_test_gets_the_stand_in_while_the_function_runs(flux):
    started, released = threading.Event(), threading.Event()

    def wait(_):
        started.set()
        return str(released.wait(60))

    flux.program("echo", guarded(wait))
    with subprocess.Popen(["echo"], stdout=subprocess.DEVNULL):
        try:
            assert started.wait(60)
            assert subprocess.check_output(["echo", "real"]) == b"stand-in"
        finally:
            released.set()


def test_there_is_no_real_program():
    error = pytest.raises(FileNotFoundError, match="there is no real program to run")
    with error, pytest_flux.start(broker="embedded") as flux:
        flux.program("no-such-solver", guarded(lambda call: str(flux.run(call.argv).returncode)))
        output = flux.run(["no-such-solver"]).stdout
    assert output == "126"

"""Input from a pipe that `flux job attach` still has when the job has finished."""

from __future__ import annotations

import os
import subprocess

import pytest

import pytest_flux
from pytest_flux.system.package import LIBEXEC
from tests.findings.support import recorded

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_pedantic", [False, True])
@pytest.mark.parametrize("source", ["head -c {} /dev/zero |", "head -c {} /dev/zero >input; <input"])
def test_input_for_a_job_that_was_over_fails_the_command(tmp_path, source, is_pedantic):
    with pytest_flux.start(broker="embedded", pedantic=is_pedantic) as flux:
        job = flux.submit(["echo", "done"])
        job.wait()
        for size, exit_code in ((0, 0), (2, 1), (5_000_000, 1)):
            done = flux.run(f"{source.format(size)} flux job attach {job}", cwd=tmp_path)
            assert (done.returncode, "stdin not accepted by job" in done.stderr) == (exit_code, bool(exit_code))
            assert done.stdout == "done\n"
        flux.run(f"{source.format(2)} flux job attach --read-only {job}", cwd=tmp_path, check=True)


@pytest.mark.parametrize("is_pedantic", [False, True])
def test_only_a_large_input_fails_the_command_that_has_submitted_the_job(is_pedantic):
    with pytest_flux.start(broker="embedded", pedantic=is_pedantic) as flux:
        with recorded() as found:
            flux.run("for i in 1 2 3 4 5; do echo x | flux run true || exit; done", check=True)
        assert "not-portable" not in {each.code for each in found}
        assert "stdin not accepted by job" in flux.run("cat /dev/zero | flux run true").stderr


def test_the_run_command_of_the_bindings_has_submitted_its_job():
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit(["true"])
        job.wait()
        flux.run([f"{LIBEXEC}/flux-job", "attach", str(job)], input="late", check=True)


@pytest.mark.parametrize("size", [2, 4096])
@pytest.mark.parametrize(("options", "exit_code"), [([], 0), (["--unbuffered"], 1)])
def test_input_in_an_open_pipe_fails_the_command_only_if_it_is_sent(size, options, exit_code):
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit(["true"])
        job.wait()
        reader, writer = os.pipe()
        with open(reader, "rb") as stdin, open(writer, "wb", buffering=0) as pipe, flux.environ():
            pipe.write(bytes(size))
            command = ["flux", "job", "attach", *options, str(int(job.id))]
            assert subprocess.run(command, stdin=stdin, timeout=60).returncode == exit_code

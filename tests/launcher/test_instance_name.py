"""The name of an instance, which the launcher gives its brokers over PMI."""

import subprocess

import pytest

from pytest_flux.launcher.spec import LaunchError, LaunchSpec, validate
from tests.integration import FLUX_START
from tests.launcher.sessions import DEADLINE


def start(engine, *words):
    """Run flux-start, and return its process id, its standard output and its standard error."""
    command = [*FLUX_START, f"--broker={engine}", *words]
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        stdout, stderr = process.communicate(timeout=4 * DEADLINE)
    assert process.returncode == 0, stderr
    return process.pid, stdout, stderr


@pytest.mark.slow
def test_the_default_name_has_the_pid_of_the_launcher(engine):
    pid, _, trace = start(engine, "-s1", "--verbose=2", "true")
    assert f"cmd=my_kvsname rc=0 kvsname=test-{pid}\n" in trace


@pytest.mark.parametrize("name", ["", "a/b", "a b", "a\tb", "a\nb", "a\rb", "x" * 64, "é" * 32])
def test_invalid_names(name):
    with pytest.raises(LaunchError, match=r"invalid --test-instance-name=.*without '/' or whitespace"):
        validate(LaunchSpec(size=1, instance_name=name))

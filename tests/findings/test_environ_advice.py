"""Only code that lacks the environment of its instance is told to use environ()."""

import re

import pytest

from pytest_flux.environment.bindings_remedy import install_command
from tests.findings.support import avoids, produces

pytestmark = pytest.mark.slow

SOURCE = """
import os, subprocess, sys, pytest

guest = pytest.mark.flux(role="guest")
READ = [sys.executable, "-ISc", "import os; os.environ['FLUX_URI']"]

def run(command, **options):
    subprocess.run(command, check=True, capture_output=True, **options)

def not_found(socket):
    return OSError(2, f"Unable to connect to Flux: broker socket {socket} was not found")

@pytest.fixture
def inside(flux_instance):
    with flux_instance.environ():
        yield flux_instance

@guest
def test_guest(flux_instance):
    with flux_instance.environ():
        os.environ["FLUX_URI"]

@guest
def test_program_of_guest(flux_instance):
    flux_instance.run(READ, check=True)

def test_ended_allocation(flux_instance, tmp_path):
    uri = flux_instance.run("flux alloc -n1 flux getattr local-uri", check=True).stdout.strip()
    run(["flux", "run", "true"], env={**flux_instance.env, "FLUX_URI": uri})

def test_own_address(inside):
    raise not_found("/absent/socket")

def test_wrapped(flux_instance):
    try:
        with flux_instance.environ():
            raise OSError(2, "Unable to connect to Flux: No such file or directory")
    except OSError as error:
        raise RuntimeError from error

def test_replaced_environment(inside):
    run(["flux"], env={"PATH": "/nowhere"})

def test_bindings(inside):
    run([sys.executable, "-ISc", "import flux"])

def test_after_the_block(flux_instance):
    with flux_instance.environ():
        pass
    os.environ["FLUX_URI"]

def test_default_socket(flux_instance):
    raise not_found("/run/flux/local")

def test_inherited_address(flux_instance):
    raise not_found("/absent/socket")
"""


@produces("no-flux-uri")
@avoids("no-flux-uri")
def test_advice_fits_the_place_of_the_failure(pytester, run_pytest):
    pytester.makepyfile(test_it=SOURCE)
    result = run_pytest("--flux-broker=embedded", "--flux-environ=no", "--tb=short")
    result.assert_outcomes(failed=10)
    parts = re.split(r"^_+ test_(\w+) _+$", result.stdout.str().partition("= flux:")[0], flags=re.MULTILINE)
    reports = dict(zip(parts[1::2], parts[2::2], strict=True))

    def having(text):
        return {name for name, report in reports.items() if text in report}

    outside = {"after_the_block", "default_socket", "inherited_address"}
    assert having("inside `with flux_instance.environ():`") == outside
    assert having("[outside-environ]") == {*outside, "replaced_environment"}
    assert having("[no-flux-uri]") == {"guest", "program_of_guest"}
    assert having(install_command()) == {"bindings"}


def test_a_module_that_needs_an_instance_is_told_about_the_setting(pytester, run_pytest, monkeypatch):
    monkeypatch.setenv("PATH", "/nowhere")
    pytester.makepyfile(
        test_variable="import os\nos.environ['FLUX_URI']",
        test_command="import subprocess\nsubprocess.run(['flux', 'uptime'], check=True)",
        test_shell="import subprocess\nsubprocess.run('flux uptime', shell=True, check=True)",
        test_unrelated="import os\nos.environ['ABSENT']",
        test_own_mistake="raise OSError(2, 'Unable to connect to Flux: No such file or directory')",
    )
    for options, errors, remedies in (([], 5, 4), (["-oflux_environ=session"], 2, 0)):
        result = run_pytest("--flux-broker=embedded", *options)
        result.assert_outcomes(errors=errors)
        assert result.stdout.str().count("set flux_environ = session") == remedies

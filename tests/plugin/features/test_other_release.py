"""A run says once if a release of flux-core is not the one that embedded brokers imitate."""

import subprocess
import sys

import pytest

from pytest_flux.protocol.release import FOLLOWED

pytestmark = pytest.mark.slow

TESTS = """
import pytest

@pytest.mark.flux(conf={conf})
@pytest.mark.parametrize("turn", range(2))
def test_it(flux_instance, turn):
    flux_instance.submit(["true"]).check()
"""
NEWER = "flux-core 9.0.0, but pytest-flux follows"


def lines_about_releases(run, declared, *options):
    conf = {"pytest-flux": {"flux-version": declared}} if declared else {}
    result = run(TESTS.format(conf=conf), "-q", "--flux-findings=error", *options)
    result.assert_outcomes(passed=2)
    return [line for line in result.outlines if line.startswith("flux: ") and "flux-core" in line]


@pytest.mark.parametrize(
    ("declared", "installed", "expected"),
    [
        ("9.0.0", FOLLOWED, f"the site has {NEWER}"),
        ("", "9.0.0", f"the installed Flux has {NEWER}"),
        ("0.88.0", "9.0.0", f"the installed Flux has {NEWER}"),
        ("", "0.88.0", 'but 0.88.0 is installed; if your cluster has that release, set flux-version = "0.88.0"'),
    ],
)
def test_another_release_is_named_once(run, install_flux, declared, installed, expected):
    install_flux(installed)
    (line,) = lines_about_releases(run, declared)
    assert expected in line


@pytest.mark.parametrize(
    ("declared", "installed"),
    [("", FOLLOWED), ("", f"{FOLLOWED}-7-gabc"), ("0.88.0", "0.88.0"), (FOLLOWED, "0.88.0")],
)
def test_a_known_release_is_not_mentioned(run, install_flux, declared, installed):
    install_flux(installed)
    assert lines_about_releases(run, declared) == []


def test_the_line_comes_from_the_workers_of_xdist(run):
    (line,) = lines_about_releases(run, "9.0.0", "-n2")
    assert f"the site has {NEWER}" in line


def test_an_instance_without_a_fixture_counts(run, install_flux):
    install_flux("9.0.0")
    result = run("import pytest_flux\ndef test_it():\n    with pytest_flux.start(broker='embedded'): pass")
    result.stdout.fnmatch_lines([f"flux: the installed Flux has {NEWER} *"])


def test_a_script_is_told_once():
    start = "with pytest_flux.start(broker='embedded', conf={'pytest-flux': {'flux-version': '9.0.0'}}): pass\n"
    done = subprocess.run([sys.executable, "-c", "import pytest_flux\n" + start * 2], capture_output=True, text=True)
    assert (done.returncode, done.stderr.count(f"the site has {NEWER}")) == (0, 1)


def test_flux_start_tells_once():
    options = ["-s2", "--broker=embedded", '--conf=pytest-flux.flux-version="9.0.0"']
    command = [sys.executable, "-m", "pytest_flux", *options, "flux", "alloc", "-n1", "true"]
    done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    assert (done.returncode, done.stderr.count(f"the site has {NEWER}")) == (0, 1)

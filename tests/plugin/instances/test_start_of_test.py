"""A test has one start, which decides for all its instances which files are protected from virtual time."""

import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs the GNU commands")]

SUPPORT = """
import tempfile
import time
from pathlib import Path

import pytest

CLOCK = {"broker": "embedded", "clock": "manual"}

@pytest.fixture(scope="module")
def top():
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)

def aged(flux, top):
    job = flux.submit("sleep 2d; find -type f -mtime +0 -printf '%f '", cwd=top)
    flux.wait_all()
    return set(job.output(text=True).stdout.split())
"""


def test_the_call_or_the_first_instance_starts_a_test(run):
    source = """
@pytest.fixture
def before(top):
    (top / "before").touch()

@pytest.fixture
def after(before, flux_instance, top):
    (top / "after").touch()

def test_call(before, flux_instance_factory, top):
    (top / "own").touch()
    flux = flux_instance_factory(**CLOCK)
    assert aged(flux, top) == {"own"}
    flux.stop()
    flux.start()
    assert aged(flux, top) == {"own"}

def test_first_instance(after, flux_instance_factory, top):
    assert aged(flux_instance_factory(**CLOCK), top) == {"after"}
"""
    run(SUPPORT + source).assert_outcomes(passed=2)


def test_an_unexpected_instance_counts_from_the_call(run):
    source = """
@pytest.fixture
def before(top):
    (top / "before").touch()
    # The start of this test is an estimate.
    time.sleep(0.2)

def test_it(before, top):
    (top / "own").touch()
    from pytest_flux import start
    with start(**CLOCK) as flux:
        assert aged(flux, top) == {"own"}
"""
    run(SUPPORT + source).assert_outcomes(passed=1)


def test_an_imported_start_function_gets_an_exact_start(run):
    source = """
from pytest_flux import start
from pytest_flux.plugin.session.state import state_of

def test_it(pytestconfig):
    assert state_of(pytestconfig).start_of_test is not None
"""
    run(source).assert_outcomes(passed=1)


def test_an_instance_that_keeps_its_state_keeps_its_start(run):
    source = """
import pytest_flux

wide = pytest_flux.flux_instance(scope="module", restore=False, **CLOCK)

@pytest.fixture(scope="module")
def download(wide, top):
    (top / "download").touch()

@pytest.fixture
def prepared(wide, top):
    (top / "prepared").touch()

def test_first(download, prepared, flux_instance_factory, top):
    assert aged(flux_instance_factory(**CLOCK), top) == {"prepared"}

def test_second(wide, top):
    wide.stop()
    wide.start()
    assert aged(wide, top) == {"download", "prepared"}
"""
    run(SUPPORT + source).assert_outcomes(passed=2)

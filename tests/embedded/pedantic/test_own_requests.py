"""The requests that we send for reports, filters and bookkeeping cause no findings."""

from __future__ import annotations

import os

import pytest

import pytest_flux
from pytest_flux.protocol.fluid import kvs_key
from tests.plugin.examples import ROOT, write_snippets, write_starter

pytestmark = pytest.mark.slow

PRESET = "--flux-broker=embedded", "--flux-preset=recommended"

CORRECT = """
import pytest

pytestmark = pytest.mark.flux(cores=3)

def start(flux):
    for job in [flux.submit("while :; do echo step; sleep 0.001; done") for _ in range(3)]:
        job.wait("RUN")
    return job

def test_printing(flux_instance):
    start(flux_instance)

def test_starting(flux_instance):
    flux_instance.submit(["sleep", "60"]).wait_event("start")

def test_ending(flux_instance):
    flux_instance.submit(["true"]).wait_event("finish")

def test_wait_all(flux_instance):
    flux_instance.submit(["true"]).wait_event("finish")
    flux_instance.wait_all()

def test_timeout(flux_instance):
    with pytest.raises(TimeoutError):
        start(flux_instance).wait(timeout=0)

def test_stop(flux_instance_factory):
    with flux_instance_factory(cores=3) as flux:
        start(flux)
"""

RACY = """
import pytest

def test_after_a_read_of_ours(flux_instance):
    flux_instance.submit(["true"]).check()
    with pytest.raises(OSError):
        flux_instance.client.jobs.lookup(flux_instance.submit(["sleep", "60"]).id, "R")
"""

FAIL_EACH_TEST = """
import pytest

@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call():
    yield
    raise AssertionError("unrelated")

def pytest_runtest_logreport(report):
    # A report does not label every remedy.
    for finding in getattr(report, "flux_findings", ()):
        if finding["remedy"]:
            print("remedy:", finding["remedy"])
"""


@pytest.mark.parametrize("scope", ["function", "session"])
def test_filter_fails_only_the_racy_test(pytester, run_pytest, scope):
    pytester.makepyfile(test_correct=CORRECT, test_racy=RACY)
    options = f"--flux-scope={scope}", "--flux-findings=error:race-lost", "--flux-report=report.html"
    result = run_pytest(*PRESET, *options)
    result.assert_outcomes(passed=6, failed=1)
    result.stdout.fnmatch_lines(["*wait for the event `alloc`*", "FAILED test_racy.py*"])


def test_unrelated_failure_beside_active_jobs(pytester, run_pytest):
    pytester.makepyfile(test_correct=CORRECT, conftest=FAIL_EACH_TEST)
    result = run_pytest(*PRESET)
    result.assert_outcomes(failed=6)
    assert "race-lost" not in result.stdout.str()


@pytest.mark.parametrize("page", ["tutorial", "starter"])
def test_unrelated_failure_in_the_manual(pytester, page):
    if page == "starter":
        write_starter(pytester.path)
    else:
        write_snippets(ROOT / "docs" / "tutorial.rst", pytester.path)
    pytester.makepyfile(fail_each_test=FAIL_EACH_TEST)
    result = pytester.runpytest_subprocess(*PRESET, "-p", "fail_each_test")
    count = result.outlines.count("E       AssertionError: unrelated")
    assert count >= 3
    assert result.parseoutcomes()["failed"] == count
    assert "race-lost" not in result.stdout.str()
    assert "remedy" not in result.stdout.str()
    for text in ("[command-failed]", "[request-failed]", "flux: hint"):
        assert text not in result.stdout.str()


def test_only_the_fixture_lists_other_users_in_a_recovery(engine, tmp_path):
    with pytest_flux.start(broker="embedded", statedir=tmp_path) as first:
        job = first.submit(["true"])
        job.wait()
        key = kvs_key(job.id, "eventlog")
        first.kvs.put(key, first.kvs.get_text(key).replace(f'"userid":{os.getuid()}', f'"userid":{os.getuid() + 1}'))
    with pytest_flux.start(broker=engine, recovery=tmp_path) as second:
        assert [each.id for each in second.jobs] == [job.id]
        assert second.run("flux jobs -an", check=True).stdout == ""

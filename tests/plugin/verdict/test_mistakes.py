"""By default, a test fails for a certain mistake, and passes with a notice if a correct one looks the same."""

import re
from pathlib import Path

import pytest

from tests.plugin.examples import write_snippets

pytestmark = pytest.mark.slow

HEADER = """
import pytest, shutil
from pytest_flux.faults import kill

@pytest.fixture(scope="session")
def wide(flux_instance_factory): return flux_instance_factory()

def batch(flux, path, text):
    path.write_text("#!/bin/bash\\n" + text)
    flux.job(flux.run(["flux", "batch", "-n1", path], cwd=path.parent, check=True).stdout.strip()).check()
"""

WRONG = """
def test_ran_in_tmp(flux_instance, tmp_path): flux_instance.submit(["true"], cwd=tmp_path / "absent").check()

def test_endless_here_document(flux_instance, tmp_path):
    batch(flux_instance, tmp_path / "job.sh", "cat <<END\\n END\\nfalse\\n")

def test_site_count(flux_instance_factory, tmp_path):
    (tmp_path / "site.toml").write_text('[[resource.config]]\\nhosts = "node[1-2]"\\ncores = "96"')
    flux_instance_factory(cluster=tmp_path / "site.toml")

@pytest.mark.flux(size=2)
def test_marker_ignored(wide): pass

@pytest.mark.flux(size=2)
def test_marker_without_instance(): pass

def test_unused_instance(flux_instance):
    flux_instance(size=2)
    flux_instance.submit(["true"]).check()

def test_stand_in_bypassed(flux_instance):
    real = shutil.which("uname")
    flux_instance.program("uname")
    # The guess about this job must not hide the next one.
    flux_instance.submit(["sh", "-c", f"if false; then {real}; fi"]).check()
    flux_instance.submit([real]).check()

def test_not_examined(flux_instance):
    flux_instance.faults.always(lambda _: True)
    flux_instance.brokers[0].stop()
    flux_instance.kill()

@pytest.mark.flux_faults(kill(job=1))
def test_missed_fault(flux_instance): pass
"""
CODES = [name.replace("_", "-") for name in re.findall(r"def test_(\w+)", WRONG)]

GUESSES = """
def test_path_in_a_branch(flux_instance):
    real = shutil.which("uname")
    flux_instance.program("uname")
    flux_instance.submit(["sh", "-c", f"if false; then {real}; fi"]).check()

def test_real_program_before_its_stand_in(flux_instance):
    flux_instance.submit([shutil.which("uname")]).check()
    flux_instance.run(["sleep", "0.01"])
    assert not flux_instance.program("uname").calls

@pytest.mark.flux(size=2)
class TestMarkerOfClass:
    def test_other_instance(self, wide): pass

@pytest.mark.flux_faults(kill(job=1))
class TestFaultOfClass:
    def test_no_instance(self): pass

def test_keeps_the_result(flux_instance):
    other = flux_instance(size=2)
    flux_instance.getattr("size")
"""


@pytest.mark.parametrize("options", [[], ["--flux-findings=ignore"]], ids=["default", "ignore"])
def test_a_mistake_fails_its_test(run, options):
    result = run(HEADER + WRONG, *options)
    # A fault may still happen during the teardown.
    result.assert_outcomes(failed=len(CODES) - 1, passed=1, errors=1)
    for code in CODES:
        assert f"[{code}] is an error" in result.outlines
        assert f'add @pytest.mark.flux(findings="ignore:{code}")' in result.stdout.str()


def test_ignoring_its_code_undoes_that(run):
    result = run(HEADER + WRONG, *(f"--flux-findings=ignore:{code}" for code in CODES))
    result.assert_outcomes(passed=len(CODES))


def test_a_guess_is_a_notice(run):
    result = run(HEADER + GUESSES)
    result.assert_outcomes(passed=5)
    for code in ("stand-in-bypassed", "marker-ignored", "missed-fault", "unused-instance"):
        assert f"[{code}, uncertain]" in result.outlines


def test_filters_without_a_code_apply_to_guesses(run):
    run(HEADER + GUESSES, "--flux-findings=error").assert_outcomes(failed=5)
    assert ", uncertain]" not in run(HEADER + GUESSES, "--flux-findings=ignore").stdout.str()


def test_a_test_that_ends_early_keeps_its_outcome(run):
    source = """
pytestmark = pytest.mark.flux_faults(kill(job=2))

def test_fails(flux_instance): assert False

@pytest.mark.xfail(strict=True)
def test_known_bug(flux_instance, tmp_path):
    flux_instance.submit(["true"], cwd=tmp_path / "absent").check()
    assert False

def test_skips(flux_instance): pytest.skip()
"""
    run(HEADER + source).assert_outcomes(failed=1, xfailed=1, skipped=1)


@pytest.mark.parametrize(
    ("option", "outcome"),
    [
        ("--flux-preset=none", "passed"),
        ("--flux-preset=recommended", "passed"),
        ("--flux-findings=error:stand-in-bypassed", "failed"),
    ],
)
def test_missing_evidence_counts_only_for_a_check_that_the_user_has_named(run, option, outcome):
    source = """
        def test_crash(flux_instance):
            flux_instance.program("solver")
            flux_instance.kill()
        """
    run(source, option).assert_outcomes(**{outcome: 1})


def test_the_site_of_the_starter_reports_the_need_for_owner_rights(run, pytester):
    write_snippets(Path(__file__).parents[3] / "docs" / "starter.rst", pytester.path)
    source = 'def test_drain(flux_instance): flux_instance.run("flux resource drain node1", check=True)'
    result = run(source, "test_it.py", "--flux-cluster=site.toml")
    result.assert_outcomes(passed=1)
    assert "[needs-owner]" in result.outlines

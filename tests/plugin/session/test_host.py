"""The connection between the library and pytest, and the isolation of features from each other."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux import _host

NESTED = """
from pytest_flux import _host, findings

pytest_plugins = ["pytester"]

def test_outer(flux_instance, pytester, tmp_path):
    host = _host.current()
    pytester.makepyfile(test_inner='''
        from pytest_flux import findings

        def test_inner(flux_instance, request):
            request.config.pluginmanager.get_plugin("outer").instance.program("solver")
            findings.report(findings.Finding("site-setting", "of the inner run"))
    ''')
    outer = type("Outer", (), {"__name__": "outer", "instance": flux_instance})()
    pytester.runpytest_inprocess("--flux-broker=embedded", "-pno:asyncio", plugins=[outer]).assert_outcomes(passed=1)
    assert _host.current() is host
    # A stand-in belongs to the session of its instance.
    assert flux_instance.run(["solver"]).returncode == 0
    flux_instance.submit(["true", str(tmp_path / "x")]).wait()
    assert "<tmp>/x" in flux_instance.jobs.summary()
"""

CRASHING = """
import pytest
from pytest_flux.plugin.verdict.evidence import Position

class Crashing:
    def crash(self, phase, hook):
        if hook in phase.item.name and (phase.when != "setup" or "setup" in phase.item.name):
            raise KeyError(f"no {hook}")

    def pytest_flux_phase_ended(self, phase):
        self.crash(phase, "ended")

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_add_facts(self, phase):
        self.crash(phase, "facts")

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_add_evidence(self, phase):
        self.crash(phase, "evidence")

def pytest_configure(config):
    config.pluginmanager.register(Crashing())

def pytest_flux_add_evidence(phase, evidence):
    evidence.add_section(Position.FILES, "other feature", f"evidence about {phase.item.name}")
"""

WITH_CRASHES = """
import pytest

def test_facts(): pass
def test_facts_of_setup(): pass
def test_ended(): pass
@pytest.mark.xfail
def test_facts_of_xfail(): assert False
def test_facts_of_failure(): assert 1 == 2
def test_evidence(): pass
def test_evidence_of_failure(): assert 1 == 3
def test_unaffected(): pass
"""


@pytest.mark.slow
def test_a_session_inside_a_test_leaves_the_outer_one_unchanged(pytester):
    pytester.makepyfile(test_outer=NESTED)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "-pno:asyncio")
    result.assert_outcomes(passed=1)
    result.stdout.no_fnmatch_line("*of the inner run*")


def test_the_host_of_a_session_is_removed_in_any_order():
    before, first, second = _host.current(), _host.Host(), _host.Host()
    remove_first, remove_second = _host.install(first), _host.install(second)
    remove_first()
    innermost = _host.current()
    remove_second()
    assert (innermost, _host.current()) == (second, before)


def test_only_the_instance_of_a_fixture_has_the_services_of_the_session():
    instance = pytest_flux.FluxInstance()
    try:
        with pytest.raises(TypeError, match=r"use pytest_flux\.start"):
            instance(size=2)
    finally:
        instance.kill()


def test_the_crash_of_a_feature_affects_one_report(pytester, run_pytest):
    pytester.makeconftest(CRASHING)
    pytester.makepyfile(test_it=WITH_CRASHES)
    result = run_pytest("-v", "--flux-broker=embedded")
    result.assert_outcomes(passed=2, failed=2, errors=4)
    result.stdout.fnmatch_lines(
        [
            "_* call *test_facts _*",
            "flux: internal error in conftest.pytest_flux_add_facts: KeyError: 'no facts'",
            "*_ test_facts_of_failure _*",
            "E * assert 1 == 2",
            "KeyError: 'no facts'",
            "*_ test_evidence_of_failure _*",
            "E * assert 1 == 3",
            "KeyError: 'no evidence'",
            "evidence about test_evidence_of_failure",
            "*= flux: internal error =*",
            "test_it.py::test_evidence: * KeyError: 'no evidence'",
        ]
    )

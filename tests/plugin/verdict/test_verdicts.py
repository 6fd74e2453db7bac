"""Whatever has failed a test, it gets the same evidence."""

import json
import re
import tarfile
import tempfile
from pathlib import Path
from xml.etree import ElementTree

import pytest

import pytest_flux.plugin
from tests.plugin.verdict.disputed_jobs import CONFTEST

SOURCE = """
import threading, pytest, pytest_flux
from pytest_flux.faults import kill

wide = pytest_flux.flux_instance(scope="module")

def sign(instance, request):
    instance.run(["flux", "logger", "--severity=err", f"<{request.node.name}>"], check=True)
    return instance

@pytest.fixture
def flux(flux_instance, request):
    return sign(flux_instance, request)

@pytest.fixture
def rejected_before(flux):
    flux.run("flux submit -q nope true")

@pytest.fixture
def broken():
    yield
    raise OSError("cannot clean up")

def test_passes(flux): pass
def test_assertion(flux): assert 1 == 2
def test_teardown(broken, flux): pass
def test_finding_of_fixture(rejected_before): pass
def test_finding_in_call(flux): flux.run("flux submit -q nope true")
def test_verification(flux): flux.submit(["echo", "disputed"]).wait()

@pytest.mark.flux(findings="ignore:rejected-submission")
def test_exempt(rejected_before): pass

@pytest.mark.flux(findings="error:missed-fault")
def test_finding_in_teardown(flux): flux.faults.add(kill(job=1))

@pytest.mark.xfail
def test_finding_despite_xfail(flux): flux.run("flux submit -q nope true")

@pytest.mark.flux(stall_timeout=3)
def test_stall(flux): threading.Event().wait()

@pytest.mark.flux(attrs={"broker.rc3_path": "exit 7"})
def test_shutdown(flux): pass

def test_leak(wide, request): sign(wide, request).kvs.put("forgotten", "1")
"""

REASONS = {
    "test_assertion": "assert 1 == 2",
    "test_teardown": "cannot clean up",
    "test_finding_of_fixture": "rejected-submission",
    "test_finding_in_call": "rejected-submission",
    "test_finding_in_teardown": "missed-fault",
    "test_finding_despite_xfail": "rejected-submission",
    "test_verification": "disagrees about 1 request",
    "test_stall": "seems stuck",
    "test_shutdown": "exit 7",
    "test_leak": "leaked state",
}


def read_junit_failures(path):
    cases = ElementTree.parse(path).iter("testcase")
    failed = [case for case in cases if {"failure", "error"} & {child.tag for child in case}]
    return {case.get("name"): "\n".join(case.itertext()) for case in failed}


def read_html_failures(path):
    page = Path(path).read_text(encoding="utf-8")
    data, _ = json.JSONDecoder().raw_decode(page, page.index('{"title":'))
    return {
        test["id"].rpartition("::")[2]: test["text"]
        + str([data["instances"][each]["log"] for each in test["instances"]])
        for test in data["tests"]
        if test["outcome"] != "passed"
    }


@pytest.mark.slow
@pytest.mark.parametrize("workers", [[], ["-n2"]], ids=["alone", "xdist"])
def test_each_failure_has_each_kind_of_evidence(run, pytester, workers):
    pytester.makeconftest(CONFTEST)
    ways = ("--flux-findings=error:rejected-submission", "--flux-verify", "--flux-strict")
    files = ("--flux-dump=failed", "--flux-dump-dir=dumps", "--junitxml=junit.xml", "--flux-report=page.html")
    # The paths of sockets must be short.
    with tempfile.TemporaryDirectory() as rundirs:
        result = run(SOURCE, *ways, *files, "--flux-keep=failed", f"--flux-rundir={rundirs}", *workers)
        kept = {str(path): (path / "log").read_text() for path in Path(rundirs).iterdir()}
    junit, html = read_junit_failures("junit.xml"), read_html_failures("page.html")

    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert junit.keys() == html.keys() == REASONS.keys()
    assert len(kept) == len(list(Path("dumps").iterdir())) == len(REASONS)
    for name, reason in REASONS.items():
        [directory] = [path for path, log in kept.items() if f"<{name}>" in log]
        [dump] = Path("dumps").glob(f"*-{name}-*")
        assert tarfile.is_tarfile(dump)
        for expected in (reason, f"<{name}>", directory, str(dump)):
            assert expected in junit[name]
            assert expected in result.stdout.str()
        assert reason in html[name]
        assert f"<{name}>" in html[name]


@pytest.mark.parametrize(("action", "failures"), [("error", 1), ("default", 0)])
def test_an_instance_that_its_last_test_breaks_is_kept_if_that_is_an_error(run, action, failures):
    source = "def test_it(flux_instance): flux_instance.run('flux module remove job-list', check=True)"
    options = ("--flux-scope=module", "--flux-keep=failed", f"--flux-findings={action}:leaked-state")
    with tempfile.TemporaryDirectory() as rundirs:
        run(source, *options, f"--flux-rundir={rundirs}").assert_outcomes(passed=1, errors=failures)
        assert len(list(Path(rundirs).glob("*/log"))) == failures


@pytest.mark.slow
def test_a_test_may_stop_an_instance_whose_files_are_wanted(run):
    run("def test_it(flux_instance): flux_instance.stop()", "--flux-dump=failed").assert_outcomes(passed=1)


def test_only_one_module_changes_an_outcome():
    # test_pytest_private.py keeps `wasxfail` itself in pytest_private.py.
    change = re.compile(r"\.(outcome|longrepr|excinfo)\b[\w., ]* = |\.forget_xfail|TestReport\(")
    root = Path(pytest_flux.plugin.__file__).parent
    found = [path for path in root.rglob("*.py") if change.search(path.read_text(encoding="utf-8"))]
    assert found == [root / "verdict" / "outcome.py"]

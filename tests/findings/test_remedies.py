"""A finding goes away if the test follows its remedy. Remedies that other tests follow are not repeated here."""

import ast
import json
import os
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from pytest_flux.system import process_table
from tests.findings.support import avoids, code_of, produces
from tests.system.small_disk import run_on_small_disk

pytestmark = pytest.mark.slow

REMEDIES = Path(__file__).with_name("remedies.py").read_text()
CONFTEST = """
import json

results = {}

def pytest_runtest_logreport(report):
    outcomes, findings = results.setdefault(report.head_line, ([], []))
    outcomes.append(report.outcome)
    findings += [(each["code"], f"{each['fact']}; {each['remedy']}") for each in getattr(report, "flux_findings", ())]

def pytest_unconfigure(config):
    (config.rootpath / "results.json").write_text(json.dumps(results))
"""


def group_of(test):
    """Tests with a special first fixture run separately."""
    fixture = test.args.args[0].arg
    return fixture if fixture in ("outside", "sandbox") else "plain"


@pytest.mark.parametrize(
    "group", ["plain", "outside", pytest.param("sandbox", marks=pytest.mark.needs("bubblewrap"))]
)
def test_remedies(pytester, run_pytest, group):
    pytest.importorskip("time_machine")
    if not process_table.has_proc() or not process_table.read_file("self", "wchan"):
        pytest.skip("needs /proc/PID/wchan")
    tests = [each for each in ast.parse(REMEDIES).body if getattr(each, "name", "").startswith("test_")]
    quotes = {each.name: ast.get_docstring(each).strip() for each in tests if group_of(each) == group}
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_it=REMEDIES)
    options = ["--flux-environ=no"] if group == "outside" else []
    run_pytest("--flux-broker=embedded", "--tb=short", *options, *(f"test_it.py::{name}" for name in quotes))
    results = json.loads(Path("results.json").read_text())
    problems = []
    for name, quote in quotes.items():
        (first, before), (second, after) = results[f"{name}[False]"], results[f"{name}[True]"]
        if "skipped" in first:
            continue
        if not any(code == code_of(name) and quote in text for code, text in before):
            problems.append(f"{name} lacks its remedy: {before}")
        if second != ["passed"] * 3 or after:
            problems.append(f"the remedy has not helped {name}: {second}, {after}")
    assert not problems, "\n".join(problems)


@pytest.fixture
def run(pytester, run_pytest):
    def run_module(source, *options):
        pytester.makepyfile(test_it=f"import subprocess, pytest, pytest_flux\n{source}")
        return run_pytest("--flux-broker=embedded", *options)

    return run_module


@pytest.fixture
def other():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def assert_helps(code, quote, before, after):
    """Compare two runs, of which the second follows the remedy that the first has printed."""
    assert code in before.stdout.str()
    assert quote in before.stdout.str()
    assert code not in after.stdout.str()
    assert after.ret == 0


def test_fresh_ignored(run, other):
    source = "@pytest.mark.flux(fresh=True)\ndef test_it(flux_instance): pass"
    assert_helps("fresh-ignored", "leave out --flux-uri", run(source, f"--flux-uri={other.uri}"), run(source))


def test_isolated(run, other):
    source = "def test_it(): subprocess.run(['flux', 'getattr', 'rank'], check=True)"
    with other.environ():
        before, after = run(source, "-oflux_isolate=true"), run(source, "-oflux_isolate=false")
    assert_helps("your-flux-is-hidden", "set-flux_isolate=false", before, after)


@pytest.mark.usefixtures("flux_python")
def test_stale_handle(run):
    source = """
handles = []

@pytest.mark.parametrize("_", range(2))
def test_it(flux_instance, _):
    handles.append(flux_instance.handle())
    handles[0].rpc("broker.ping", {}).get()
"""
    before, after = run(source, "--flux-bindings"), run(source, "--flux-bindings", "--flux-scope=session")
    assert_helps("stale-handle", "--flux-scope=session", before, after)


def test_fixture_job_failed(run):
    source = """
@pytest.fixture(scope="module")
def job(flux_instance):
    job = flux_instance.submit(["false"])
    job.wait()
    return job

def test_it(job): {}
"""
    options = ("--flux-scope=module", "--flux-findings=error:job-failed")
    before, after = (run(source.format(body), *options) for body in ("pass", "job.check()"))
    before.assert_outcomes(passed=1)
    before.stdout.fnmatch_lines(["*call check() on those of the fixture", "*fixture-job-failed*"])
    # The notice is about a test that passes wrongly, so the remedy turns it into a failure.
    after.assert_outcomes(failed=1)
    after.stdout.fnmatch_lines(["E *JobFailed*"])
    after.stdout.no_fnmatch_line("*fixture-job-failed*")


@pytest.fixture
def _real_flux(system_flux, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)


@pytest.mark.system_flux
@pytest.mark.since(changes.FAKE_NODES)
@pytest.mark.usefixtures("_real_flux")
def test_job_never_ran(run):
    source = """
@pytest.mark.flux(conf={"fake-resources": {"nnodes": 8}})
def test_it(flux_instance): flux_instance.submit(["true"], nodes=2).wait()
"""
    before, after = (run(source, f"--flux-broker={each}") for each in ("system", "embedded"))
    assert_helps("job-never-ran", 'set broker="embedded"', before, after)


@produces("stand-in-missed")
@avoids("stand-in-missed")
@pytest.mark.system_flux
@pytest.mark.usefixtures("_real_flux")
def test_stand_in_missed_on_real_brokers(run):
    source = """
def test_it(flux_instance):
    flux_instance.program("true")
    flux_instance.run("flux run {} true", check=True)
"""
    options = ("--env=-* --env=PATH=/bin", "")
    before, after = (run(source.format(each), "--flux-broker=system") for each in options)
    assert_helps("stand-in-missed", "with the environment of the instance", before, after)


@pytest.mark.system_flux
@pytest.mark.usefixtures("_real_flux")
def test_stderr_ambiguous_on_real_brokers(run):
    source = """
def test_it(flux_instance, tmp_path):
    for script in ("absent; true", "true absent"):
        flux_instance.run(["flux", "run", "-ooutput.mode=append", "--output=%s", "sh", "-c", script], cwd=tmp_path)
    flux_instance.jobs[1].check()
"""
    before, after = (run(source % name, "--flux-broker=system") for name in ("out", "out-{{id}}"))
    assert_helps("stderr-ambiguous", "put {{id}} in its name", before, after)


@pytest.mark.needs("user namespaces")
def test_records_lost(tmp_path):
    source = """if True:
        import os, tempfile, pytest_flux
        from unittest import mock
        from pytest_flux import _host

        for directory in ("disk", "."):
            found, tempfile.tempdir = [], None
            os.environ["TMPDIR"] = os.path.abspath(directory)
            with mock.patch.multiple(_host.current(), report=found.append, takes_findings=True):
                with pytest_flux.start(broker="embedded") as flux:
                    os.system("cat /dev/zero >disk/filler; cd disk; touch $(seq 100) 2>/dev/null")
                    flux.run("flux submit -q absent true")
            remedies = [each.remedy for each in found if each.code == "records-lost"]
            assert {"set TMPDIR" in each for each in remedies} == ({True} if directory == "disk" else set()), found
        """
    run_on_small_disk(tmp_path, source)

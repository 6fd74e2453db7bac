"""Where findings are shown, and how they are filtered."""

import json
import re

import pytest

from pytest_flux.findings import Finding, text

SOURCE = """
    def test_notice(flux_instance):
        flux_instance.program("true")
        flux_instance.submit(["sh", "-c", "/bin/true"]).check()

    def test_cause(flux_instance):
        flux_instance.run("flux submit -q absent false")
"""


@pytest.mark.parametrize(
    ("arguments", "failed", "is_listed"),
    [
        (["-W", "error", "--flux-strict"], [], True),
        (["--flux-findings=error"], ["notice"], True),
        (["-o", "flux_findings=error", "--flux-findings=default:stand-in-bypassed"], [], True),
        (["-o", "flux_findings=error:rejected-submission\nignore:stand-in-bypassed"], ["cause"], False),
    ],
)
def test_filters(run, arguments, failed, is_listed):
    result = run(SOURCE, *arguments)
    result.assert_outcomes(passed=2 - len(failed), failed=len(failed))
    assert re.findall(r"FAILED \S+::test_(\w+)", result.stdout.str()) == failed
    assert ("may have been bypassed" in result.stdout.str()) == is_listed
    assert ("was rejected" in result.stdout.str()) == ("cause" in failed)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("error:job-hold", "did you mean 'job-held'?"),
        ("job-held", "valid actions"),
        ("error:", "unknown code ''"),
        ("ignore:not-isolated", "unknown code 'not-isolated'"),
    ],
)
def test_an_invalid_filter(run, value, message):
    result = run("def test(): pass", "-o", f"flux_findings={value}")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert message in result.stderr.str()


def test_the_order():
    ordered = [
        Finding("system-limit", "a", when=9),
        Finding("thread-died", "b", when=1),
        Finding("job-failed", "c", when=2),
        Finding("job-held", "d"),
        Finding("resources-busy", "e"),
        Finding("awaiting-input", "f", is_guess=True),
        Finding("stand-in-bypassed", "g", when=1, is_guess=True),
    ]
    assert text.arrange([*reversed(ordered), *ordered]) == ordered


def test_many_findings_of_a_code_do_not_hide_the_others():
    found = [*(Finding("job-failed", str(number)) for number in range(7)), Finding("job-held", "held")]
    short = text.lines(found, is_verbose=False)
    assert short[:3] == [f"[job-failed] {number}" for number in (0, 1, 6)]
    assert short[3:] == ["[job-failed] and 4 more (-v lists them)", "[job-held] held"]


@pytest.mark.parametrize(("code", "short", "long"), [("job-failed", 1, 50), ("program-ended", 13, 51)])
def test_the_summary_groups_by_code(code, short, long):
    found = [Finding(code, f"fact {number}", test=f"test_{number}") for number in range(50)]
    for is_verbose, count in ((False, short), (True, long)):
        [(_, lines)] = text.summary_sections(found, is_verbose=is_verbose, has_reports=False)
        assert len("\n".join(lines).splitlines()) == count
        assert "fact 0" in lines[0]


STUCK = """
import dataclasses, pathlib, time

def wait_for(flux, words, meanwhile=lambda: None):
    flux.settings = dataclasses.replace(flux.settings, timeout=3)
    # pytester sends the stderr of this run to that file.
    while words not in pathlib.Path("stderr").read_text():
        meanwhile()
        time.sleep(0.1)
    flux.settings = dataclasses.replace(flux.settings, timeout=60)

def test_stuck(flux_instance):
    flux_instance.program("true")
    flux_instance.run("flux run /bin/true; flux submit -q absent false")
    wait_for(flux_instance, "test_stuck seems stuck")
    raise TimeoutError

def test_retries(flux_instance):
    wait_for(flux_instance, "jobs have failed", lambda: flux_instance.submit(["false"]).wait(timeout=20))
    wait_for(flux_instance, "test_retries seems stuck: no job")

def test_broken_watch(flux_instance, monkeypatch):
    monkeypatch.setattr("pytest_flux.plugin.features.stuck.progress.measure", None)
    wait_for(flux_instance, "could not examine the test: TypeError")
"""


@pytest.mark.slow
def test_all_reports_show_the_same_findings(pytester):
    pytester.makepyfile(test_it=STUCK)
    result = pytester.runpytest_subprocess(
        "--flux-broker=embedded", "--flux-report=page.html", "-v", "-n1", timeout=90
    )
    result.assert_outcomes(failed=1, passed=2)
    report, _, summary = result.stdout.str().partition("= flux: ")
    data = re.search(r'id="data">(.*?)</script>', (pytester.path / "page.html").read_text("utf-8"), re.DOTALL)[1]
    [page] = [test["findings"] for test in json.loads(data)["tests"] if test["outcome"] == "failed"]
    for place in (result.stderr.str(), report, summary, "\n".join(page)):
        for words in (
            "[rejected-submission]",
            "`false` was rejected",
            "[stand-in-bypassed]",
            "true was never called",
        ):
            assert words in place
        assert ", uncertain]" not in place
    assert "test_broken_watch: pytest-flux could not examine" in summary

"""The report of a common mistake names the remedy."""

from __future__ import annotations

from collections import Counter

import pytest

import pytest_flux
from pytest_flux.client.timeouts import suggest_duration
from pytest_flux.instance.job import Job
from pytest_flux.plugin.features.causes.search import find_failed_jobs

SOURCE = """
import subprocess, pytest

@pytest.mark.flux(cores=2, clock={clock!r})
def test(flux_instance, monkeypatch):
    flux = flux_instance
    {body}
"""
NO_PATH = "monkeypatch.setenv('PATH', '/nowhere'); "
NOT_FOUND = "subprocess.check_call('echo {} >&2; exit 127', shell=True)"
KEEP_PATH = "pass env=flux_instance.env to the process, or keep PATH"
MISTAKES = {
    "no flux": (None, NO_PATH + "subprocess.run(['flux', 'jobs'])", KEEP_PATH),
    "no flux for a shell": (None, NO_PATH + "subprocess.check_call('flux jobs', shell=True)", KEEP_PATH),
    "no flux for zsh": (None, NOT_FOUND.format("zsh:1: command not found: flux"), KEEP_PATH),
    "no flux in German": (None, NOT_FOUND.format("sh: Zeile 1: flux: Kommando nicht gefunden."), KEEP_PATH),
    "no clock": (None, "flux.submit_mock('2h').wait('RUN'); flux.wait_all(0.1)", "clock='manual'"),
    "too few nodes": (None, "flux.submit(['true'], nodes=4).check()", "size= or cluster="),
    "held job": ("manual", "flux.submit(['true'], urgency=0); flux.wait_all()", "flux job urgency"),
    "drained node": ("manual", "flux.drain(0); flux.submit(['true']); flux.wait_all()", "undrain(RANKS)"),
    "time limit": ("manual", "flux.submit_mock('2h', time_limit='1h'); flux.wait_all(); assert 0", "time limit: 1h"),
    "one item for a job": (None, "assert flux.submit(['echo hello']).wait()", "['echo', 'hello']"),
    "one item for a program": (None, "flux.run(['flux jobs -a'])", "['flux', 'jobs', '-a']"),
    "Slurm's time limit": (None, "flux.submit(['true'], time_limit='03:00:00')", "did you mean '3h'?"),
    "Slurm's run time": (None, "flux.program('solver', takes='03:00:00')", "did you mean '3h'?"),
    "Slurm's option": (None, "flux.run('flux submit -t 03:00:00 true', check=True)", "such as 3h"),
}


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES)
def test_the_report_names_the_remedy(run, mistake):
    clock, body, remedy = MISTAKES[mistake]
    result = run(SOURCE.format(clock=clock, body=body))
    result.assert_outcomes(failed=1)
    assert remedy in result.stdout.str()


WITHOUT_ADVICE = {
    "planned failure": ("job = flux.submit(['true'], nodes=4); job.wait(); assert job.nodes == 3", "[unsatisfiable]"),
    "another job": (
        "flux.submit(['true'], urgency=0).wait('SCHED'); flux.submit(['sleep', 'inf']).wait(timeout=0.01)",
        "[job-held]",
    ),
    "beside a guess": ("flux.program('a'); assert flux.submit(['a'], output='logs/out').wait()", "[job-failed]"),
    "captured stderr": (
        "flux.stop(); subprocess.run('seq 991 999 >&2; false', shell=True, check=True, capture_output=True)",
        "code 1:\n    991\n    [... 4 lines; -v shows them]\n    996\n",
    ),
    "CRLF": (r"flux.run('echo \\#!/bin/sh\r >a; chmod +x a'); flux.submit(['./a']).check()", r"'#!/bin/sh\r'"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", WITHOUT_ADVICE)
def test_a_fact_that_proves_no_remedy(run, case):
    body, fact = WITHOUT_ADVICE[case]
    report = run(SOURCE.format(clock=None, body=body)).stdout.str()
    assert fact in report
    assert [advice for advice in ("likely remedy", "to replace it", "request less") if advice in report] == []


def test_the_report_lists_what_was_submitted(run):
    body = (
        "first = flux.submit_mock('2h'); "
        "flux.run(f'TOKEN=$((6*7))x flux run -t5m --dependency=afterstart:{first} echo hi'); assert 0"
    )
    result = run(SOURCE.format(clock="manual", body=body))
    result.stdout.fnmatch_lines(
        [
            "[[]job-running] *",
            "[[]clock-stopped] *",
            "*- flux: submitted (flux_instance) -*",
            "job * RUN: *",
            "job *: `echo hi`; 1 task, 1 core, time limit 5m; dependency afterstart:*; env: TOKEN; *",
        ]
    )
    result.stdout.no_fnmatch_line("*without the waitable flag*")


@pytest.mark.slow
@pytest.mark.parametrize(("block", "is_advised"), [("flux.clock.follow()", False), ("flux.environ()", True)])
def test_only_a_test_that_does_not_move_the_clock_is_told_to(run, block, is_advised):
    pytest.importorskip("time_machine")
    result = run(SOURCE.format(clock="manual", body=f"with {block}: flux.submit_mock('2h').wait('RUN'); assert 0"))
    result.stdout.fnmatch_lines(["*flux: active job *"])
    assert ("until the test moves it" in result.stdout.str()) == is_advised
    result.stdout.no_fnmatch_line("*likely remedy*")


@pytest.mark.parametrize(
    ("text", "forms"),
    [("1:30:00", "'90m'"), ("2-12:00:00", "'60h'"), ("0:00:45", "'45s'"), ("30:00", "'30h' or '30m'")],
)
def test_durations_of_other_schedulers(text, forms):
    assert suggest_duration(text) == f"; did you mean {forms}?"


@pytest.mark.slow
def test_the_report_names_an_instance_as_the_test_has_started_it(run, pytester):
    result = run("def test(flux_instance): flux_instance(cores=1).submit('exit 3').check()", "--junitxml=out.xml")
    assert 'name="flux: flux_instance()"' in (pytester.path / "out.xml").read_text()
    result.stdout.fnmatch_lines(["*- flux: submitted (flux_instance()) -*"])
    result.stdout.no_fnmatch_line("*flux_instance_factory*")


@pytest.mark.slow
def test_the_search_for_retries_reads_each_pending_job_once(monkeypatch):
    with pytest_flux.start(broker="embedded") as flux:
        flux.run("flux submit --cc=1-12 false; flux queue drain; flux submit --cc=1-12 --urgency=0 true", check=True)
        flux.run("flux submit --urgency=0 --setattr=files=null true", check=True)
        lookups, lookup = Counter(), Job._lookup
        monkeypatch.setattr(Job, "_lookup", lambda job, *keys: lookups.update([job.id]) or lookup(job, *keys))
        codes = [each.code for each in find_failed_jobs(flux)]
        assert (codes.count("job-failed"), codes.count("internal-error")) == (12, 0)
        assert lookups[flux.jobs[-2].id] < 12

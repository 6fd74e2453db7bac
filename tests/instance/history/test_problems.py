"""Job.check() and the record of rejected submissions."""

import ast
import os
import pickle

import pytest

import pytest_flux
from pytest_flux.embedded.stderr_copy import MAX_SIZE
from pytest_flux.instance.history.problems import find_problems
from tests.findings.support import avoids, produces, recorded


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 2000}}, clock="manual") as flux:
        yield flux


def run_script(flux, text, options="-N1", shell="sh"):
    flux.run(f"flux batch {options}", input=f"#!/usr/bin/env {shell}\n{text}\necho done\n", check=True)
    job = flux.wait_all()[-1]
    assert job.status == "COMPLETED"
    return job


def problems_of(job):
    with pytest.raises(pytest_flux.JobFailed) as caught:
        job.check()
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    return pytest.LineMatcher(str(caught.value).partition("\n\n")[0].splitlines())


@pytest.mark.slow
def test_check(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker=engine) as flux:
        text = "flux run --wrong true; flux submit -q absent true; flux run ./app"
        job = run_script(flux, f"{text}; flux run sh -c 'echo oh$? >&2; exit 3'; flux submit sleep 1000", "-n1")
        job.wait().check()
        problems_of(job).fnmatch_lines(
            [
                "*unrecognized arguments: --wrong*",
                "*'absent'*",
                "step * (app) failed: *flux_instance.program('./app')",
                "step * (sh) failed with exit code 3",
                "*step * (sleep) *a script must wait for the steps*",
            ]
        )
        with pytest.raises(pytest_flux.JobFailed, match="stderr:\noh0"):
            job.check()
        run_script(flux, "flux run true; echo 'warning: cache: not found' >&2", "-n1").check()
        problems_of(flux.submit(["false"])).fnmatch_lines(["job * (false) failed with exit code 1"])
        if engine == "system":
            with pytest.raises(RuntimeError, match="broker='embedded'"):
                _ = flux.rejections


@pytest.mark.slow
def test_a_canceled_step_is_told_a_pattern_that_works(site):
    job = run_script(site, "flux cancel $(flux submit --urgency=0 --job-name=c++ true); flux queue drain")
    [line] = problems_of(job).lines
    job.check(ignore=ast.literal_eval(line.partition("ignore=")[2].partition(" to check()")[0]))


@pytest.mark.slow
@pytest.mark.usefixtures("english")
@produces("exec-not-started")
@avoids("exec-not-started")
def test_programs_that_flux_exec_cannot_start(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "plain").touch()
    commands = ("./absent", "./plain", "./quiet 2>/dev/null", "./expected", "ls absent")
    with pytest_flux.start(broker=engine, size=2) as flux:
        job = run_script(flux, "\n".join(f"flux exec -r all {each} || true" for each in commands), "-N2")
        with recorded() as found:
            job.check(ignore="expected")
    assert [each.fact.partition("could not start ")[2] for each in found if each.code == "exec-not-started"] == [
        "./absent: No such file or directory",
        "./plain: Permission denied",
    ]


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.usefixtures("english")
def test_lines_that_never_reach_flux(site, shell):
    site.program("./app")
    text = "modul load app; ./app; cd /absent; flux run ./app < input; flux run ./app > /absent/out; flux rnu ./app"
    problems_of(run_script(site, text, "-N1 --label-io --error=errors", shell)).fnmatch_lines(
        [
            "*flux_instance.program('modul')",
            "*program('./app') replaces only the command of a task*",
            "*cd: */absent*",
            "*input: No such file*",
            "*/absent/out: *",
            "*`rnu' is not a flux command*",
        ]
    )


@pytest.mark.usefixtures("english")
def test_no_stand_in_is_advised_for_a_sourced_file_or_one_beside_the_script(site):
    lines = ['"$(dirname "$0")/helper"', "source ./env.sh || true", ". /usr/bin/absent.sh", "source /absent/a/env.sh"]
    problems = find_problems(run_script(site, "\n".join([*lines, "/absent/a/app"]), shell="bash"))
    assert [each.remedy.rpartition("flux_instance.")[2] for each in problems] == [
        "",
        "",
        "",
        "path()",
        "path() or program()",
    ]


def test_a_wrapper_and_a_large_step_get_a_remedy(site):
    site.program("./app")
    job = run_script(site, "flux run nice ./app; flux run -N2000 ./ap", "-N2000")
    problems_of(job).fnmatch_lines(["*nice cannot start the stand-in*program('nice')", "*program('./ap') (there is*"])
    with pytest.raises(pytest_flux.InstanceError, match="a limit of pytest-flux"):
        site.stop()


@pytest.mark.slow
def test_hidden_rejections_belong_to_their_submitter(site):
    text = "flux --parent batch -N1 -q a --wrap next; flux alloc -N1 sh -c 'flux run --env=-* -q b deep; true'"
    job = run_script(site, text, "-N1 --output=/dev/null")
    submitters = [(each.command, each.jobid) for each in site.rejections]
    assert submitters == [("flux batch (job name: next)", job.id), ("deep", job.jobs[0].id)]
    assert problems_of(job).lines == list(map(str, site.rejections))


@pytest.mark.slow
def test_each_rejection_is_recorded_once(site):
    site.run("flux run --help; flux run --dry-run --wrong; flux jobs --wrong; flux run false")
    assert site.rejections == []
    site.run("flux run -q a true; flux submit -t soon true; flux batch", input="#!/bin/sh\n#flux: --nodez=1\n")
    with pytest.raises(pytest_flux.FluxError):
        site.submit({"version": 1})
    reasons = [each.reason for each in site.rejections]
    assert len(reasons) == 4
    pytest.LineMatcher(reasons).fnmatch_lines(["*'a'*", "invalid*duration", "*--nodez=1*line 2"])


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_rejections_with_submission_plugins(site, tmp_path, monkeypatch):
    (tmp_path / "plugin.py").touch()
    monkeypatch.setenv("FLUX_CLI_PLUGINPATH", str(tmp_path))
    site.run("flux run --wrong true; flux run -t soon true; flux run -q a true")
    reasons = [each.reason for each in site.rejections]
    assert len(reasons) == 3
    pytest.LineMatcher(reasons).fnmatch_lines(["*--wrong*", "invalid*duration", "*'a'*"])


def codes_of(job):
    return [finding.code for finding in find_problems(job)]


@pytest.mark.slow
@produces("shell-error", "missing-program", "step-failed", "job-failed")
@avoids("shell-error", "missing-program", "step-failed", "job-failed")
def test_problems_are_findings(site):
    site.program("app")
    job = run_script(site, "flux run -n $(($TYPO * 2)) app\nflux run ap\nflux run false", shell="bash")
    assert codes_of(job) == ["shell-error", "missing-program", "step-failed"]
    assert [finding.job for finding in find_problems(job)] == [each.id for each in (job, *job.jobs)]
    assert codes_of(run_script(site, "flux run -n $((1 * 2)) app & wait; kill $!", shell="bash")) == []
    failed, running = site.submit(["false"]), site.submit(["sh", "-c", "absent; sleep 1h"])
    site.clock.advance("1m")
    assert (codes_of(failed), running.status, codes_of(running)) == (["job-failed"], "RUN", ["shell-error"])


@pytest.mark.slow
@avoids("stderr-unchecked")
def test_the_evidence_outlives_the_output_file(site):
    for number, action in enumerate(["rm $0", "mv $0 moved$0", ": >$0"]):
        for command in ("kill", "absent"):
            # The action must follow the message into the file.
            script, path = f"{command} %3; sleep 1; {action}", f"{command}{number}"
            site.run(["flux", "submit", f"--output={path}", "bash", "-c", script, path], check=True)
    jobs = site.wait_all()
    with recorded() as found:
        for job in jobs[::2]:
            job.check()
    assert found == []
    assert list(map(codes_of, jobs[1::2])) == [["shell-error"]] * 3
    nested = run_script(site, "flux run --output=step sh -c 'absent; rm step'", "-N1 --output=/dev/null")
    problems_of(nested).fnmatch_lines([f"job {nested.jobs[0]} printed*absent*"])
    long = run_script(site, "flux submit --wait sh -c 'absent; sleep 1; head -c 300000 /dev/zero'")
    assert codes_of(long) == ["shell-error"]


@pytest.mark.slow
@produces("stderr-unchecked")
def test_missing_evidence_is_reported(engine, tmp_path):
    # The job shell of flux-core 0.63 blocks forever if this much output is a single line.
    script = f"yes $(printf %04000d 0) | head -c {MAX_SIZE + 2**20}; rm out"
    with pytest_flux.start(broker=engine) as flux, recorded() as found:
        flux.run(["flux", "run", "--output=out", "sh", "-c", script], cwd=tmp_path, check=True)
        flux.jobs[0].check()
    assert [(each.code, f"{tmp_path}/out" in each.fact) for each in found] == [("stderr-unchecked", True)]


@pytest.mark.slow
def test_identical_failures_are_listed_once(site):
    job = run_script(site, "flux submit --cc=1-3 --wait sh -c 'exit 3'; flux run sh -c 'exit 4'")
    assert problems_of(job).lines == [
        f"step {job.jobs[0]} (sh) failed with exit code 3 (likewise 2 more steps)",
        f"step {job.jobs[3]} (sh) failed with exit code 4",
    ]


PROBES = """
declare -p UNSET >/dev/null || typeset -p UNSET || UNSET=1
type absent || hash absent || command -v absent
source absent 2>/dev/null
export -f module
true
"""


@pytest.mark.slow
@pytest.mark.usefixtures("english")
def test_a_script_may_probe_for_variables_and_programs():
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("module")
        flux.submit(["bash", "-c", PROBES]).check()


APPLICATION_MESSAGES = """\
restart.chk: No such file or directory.
cache: File exists.
search: No match.
Division by 0.
model.py:12: division by zero
finder: no matches found: x
mesh.in: line 3: read: 40 values
deck.in: line 3: syntax error near X, ignored
step 1/3: 2: test: passed
pool: fork: 4 workers
INFO:test:12: starting
"""


@pytest.mark.slow
def test_the_messages_of_an_application_are_not_errors_of_a_shell(tmp_path):
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["echo", APPLICATION_MESSAGES], output=tmp_path / "out").check()


@pytest.mark.slow
def test_a_job_that_touches_its_log_is_not_blamed_for_old_errors(tmp_path):
    (tmp_path / "log").write_text("old.sh: line 1: solver: command not found\n")
    os.utime(tmp_path / "log", (0, 0))
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit("touch log", cwd=tmp_path, output="log", shell_options={"output.mode": "append"}).check()


@pytest.mark.slow
def test_a_rejected_batch_job_is_not_quoted_as_a_command(site):
    site.run("flux batch -N1 -q absent --job-name=md --wrap true")
    [rejection] = site.rejections
    assert str(rejection) == f"`flux batch` (job name: md) was rejected: {rejection.reason}"

"""The verdicts of Job.check() about scripts, on both engines."""

import asyncio
import os
import re
import shutil
import subprocess

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")]


@pytest.fixture
def site(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker=engine) as flux:
        yield flux


def run_script(site, text, options="", shell="bash"):
    site.run(f"flux batch -n1 {options}", input=f"#!/usr/bin/env {shell}\n{text}\n", check=True)
    return site.wait_all()[-1]


def problems_of(job, **keywords):
    with pytest.raises(pytest_flux.JobFailed) as caught:
        job.check(**keywords)
    return [finding.fact for finding in caught.value._findings]


def test_strict_and_ignore(site, tmp_path):
    (tmp_path / "task").write_text("popd || true\nfalse\ntrue\n")
    job = run_script(site, 'cp absent b\n[ "$n" -ge 1 ] || n=1\nflux run bash task')
    job.check(strict=False)
    assert problems_of(job) == [f"job {job} got exit code 1 from line 2 of script (`cp absent b`)"]
    job.check(ignore="cp absent")
    assert problems_of(job, strict=True) == [
        f"job {job} got exit code 1 from line 2 of script (`cp absent b`)",
        f"job {job.jobs[0]} got exit code 1 from line 2 of task (`false`)",
    ]
    assert len(problems_of(job, strict=True, ignore="cp absent")) == 1
    job.check(strict=True, ignore=["cp absent", re.compile("of task")])
    for keywords in ({"ignore": "("}, {"ignore": "a || b"}, {"ignore": [1]}, {"ignore": b"a"}, {"strict": "no"}):
        with pytest.raises((TypeError, ValueError), match=f"{next(iter(keywords))}="):
            job.check(**keywords)

    site.submit(["true"]).check(strict=True)
    unwatched = site.submit(["sh", "-c", "false; true"])
    with pytest.raises(RuntimeError, match="sh -c was not watched"):
        unwatched.check(strict=True)
    unwatched.check(strict=True, ignore="not watched")


def test_a_failed_step_counts_once(site, tmp_path):
    (tmp_path / "helper").write_text("flux run false\n")
    lines = ["flux run false", "timeout 60 flux run false", "flux job attach $(flux submit false)", "bash helper"]
    job = run_script(site, "\n".join([*lines, "cp absent b", "true"]))
    assert [each.split()[0] for each in problems_of(job)] == ["job"] + ["step"] * len(lines)
    job.check(ignore=[r"\(false\) failed", "cp absent"])


def test_a_step_of_a_wrapper_counts_once(site, tmp_path):
    (tmp_path / "launch").write_text('exec flux run "$@"\n')
    job = run_script(site, 'bash launch false\nbash -c "flux run false"\n(cd . && flux run false)\ntrue')
    assert [each.split()[0] for each in problems_of(job)] == ["step"] * 3


def test_a_wrapper_that_fails_before_its_step_is_reported(site):
    job = run_script(site, 'bash -c "cp absent b && flux run true"\ntrue')
    assert ["cp absent b" in each for each in problems_of(job)] == [True]


def test_a_program_that_is_missing_or_ends_the_script_counts_once(site):
    for text, problem in (("absent\ntrue", "command not found"), ("cp absent b", "failed with exit code 1")):
        job = run_script(site, text)
        assert len(problems_of(job)) == 1
        job.check(ignore=problem)


def test_async_check_reports_a_failed_program(site):
    job = run_script(site, "cp absent b\ntrue")

    async def check(**keywords):
        wrapper = pytest_flux.AsyncFluxInstance(site)
        try:
            await wrapper.job(job).check(**keywords)
        finally:
            wrapper.close()

    asyncio.run(check(strict=False))
    with pytest.raises(pytest_flux.JobFailed, match="cp absent b"):
        asyncio.run(check())


def test_watching_can_be_turned_off(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # A watched script exits with 1.
    (tmp_path / "task").write_text("list=trap; [[ ! $($list) ]]\n")
    with pytest_flux.start(broker=engine, watch_scripts=False) as site:
        site.submit(["bash", "task"]).check()
        job = run_script(site, "set -e; bash task; flux run bash task")
        job.check()
        for each in (job, *job.jobs):
            with pytest.raises(RuntimeError, match="watch_scripts=False"):
                each.check(strict=True)
        assert "absent: command not found" in problems_of(run_script(site, "absent; true"))[0]
        with site.environ(), pytest_flux.start(broker="embedded") as other:
            assert other.submit(["bash", "task"]).wait() == 1


def test_a_failed_job_names_its_line_or_file(site):
    job = run_script(site, "set -e\nx=$(command -v absent)\ntrue")
    [problem] = problems_of(job, ignore="command -v")
    assert problem.endswith("failed with exit code 1 at line 3 of script (`x=$(command -v absent)`)")
    job.check(ignore="exit code 1 at line 3")
    [problem] = problems_of(run_script(site, "true", "--output=absent/out"))
    assert "absent/out" in problem


def test_a_shared_output_file(site, engine):
    options = "--output=log -o output.mode=append"
    bad, good = (run_script(site, "set -u\necho $N", f"{options} {more}") for more in ("", "--env=N=1"))
    good.check(strict=True)
    assert "unbound variable" in problems_of(bad)[0]
    for text in ("true", "absent; true", "cd /nowhere; true"):
        site.run(f"flux run {options} sh -c '{text}'", check=True)
    innocent, guilty, _ = site.jobs[2:]
    assert ["absent" in each for each in problems_of(guilty)] == [True]
    with recorded() as found:
        innocent.check()
    # Real brokers keep no copy that would tell whose `cd` has failed.
    assert ["/nowhere" in each.fact for each in found] == [True] * (engine == "system")


def test_a_job_writes_directly_to_the_file_that_it_appends_to(site, engine, tmp_path):
    (tmp_path / "log").write_text("sh: 1: earlier: not found\n")
    for name in ("first", "second"):
        site.run(f"flux run --output=log -o output.mode=append sh -c '{name} 2>>log; true'", check=True)
        found = re.findall(r"(\w+): (?:command )?not found", " ".join(problems_of(site.jobs[-1])))
        # Real brokers do not record where the job's part of the file starts.
        assert found == ["earlier"] * (engine == "system" and name == "first") + [name]


def test_a_job_empties_or_replaces_the_file_that_it_appends_to(site, tmp_path):
    for log, first in {"emptied": "true", "replaced": "rm replaced", "same": "true"}.items():
        text = f"{first}; exec >{log} 2>&1; absent; seq 1000"
        (tmp_path / log).write_text("earlier\n" * 20)
        if log == "same":
            subprocess.run(["sh", "-c", text], check=True)
        site.run(f"flux run --output={log} -o output.mode=append sh -c '{text}'", check=True)
        [problem] = problems_of(site.jobs[-1])
        assert re.search("absent: (command )?not found", problem)


@produces("endless-here-document")
@avoids("endless-here-document")
def test_a_here_document_that_never_ends(site, tmp_path):
    (tmp_path / "task").write_text("cat <<END\nEND \n")
    texts = {"cat <<END\n  END\nflux run true": 1, "cat <<END\nEND\nflux run true": 0, "flux run bash task": 1}
    for text, count in texts.items():
        with recorded() as found:
            run_script(site, text).check()
        assert [each.code for each in found] == ["endless-here-document"] * count
    with recorded() as found:
        site.submit(["bash", "task"], env={"LC_ALL": "C.UTF-8", "LANGUAGE": "de"}).check(strict=True)
        site.submit(["bash", "task"]).check(ignore="here-document")
    assert [each.code for each in found] == ["endless-here-document"]


@produces("shell-unwatched")
@avoids("shell-unwatched")
def test_an_inline_shell_gets_a_notice(site):
    job = run_script(site, "bash -c 'false; true'\nflux run bash -c true")
    with recorded() as found:
        job.check()
        job.check(strict=True, ignore="false; true")
        assert not found
        job.check(strict=True)
    fact = f"in job {job}, `bash -c 'false; true'` was not watched"
    assert [(each.code, each.fact) for each in found] == [("shell-unwatched", fact)]


def test_a_stand_in_replaces_a_function_of_the_login(site, tmp_path, monkeypatch):
    (tmp_path / "init").write_text("module() { : module; echo real; }; export -f module; ml() { echo real; }\n")
    monkeypatch.setenv("BASH_ENV", str(tmp_path / "init"))
    monkeypatch.setenv("BASH_FUNC_module%%", "() { : module; echo real; }")
    text = "module; ml; bash -c module; app() { echo own; }; export -f app; bash -c app"
    assert site.submit(["bash", "-c", text]).output(text=True).stdout == "real\nreal\nreal\nown\n"
    for name in ("module", "ml", "app"):
        site.program(name, stdout="ours\n")
    assert run_script(site, text).output(text=True, files=True).stdout == "ours\nours\nours\nown\n"
    assert site.run(["bash", "--posix", "-c", "module"]).stdout == "ours\n"
    assert subprocess.check_output(["bash", "-c", "module"], stdin=subprocess.DEVNULL) == b"ours\n"
    assert "BASH_FUNC_module%%" in os.environ


def test_a_login_shell_keeps_a_function_that_the_script_exports(site, tmp_path):
    for name in ("own", "redefined", "of_profile"):
        site.program(name, stdout="ours\n")
    profile = f"BASH_ENV={site.env['BASH_ENV']}; of_profile() {{ echo real; }}; redefined() {{ echo real; }}\n"
    (tmp_path / ".bash_profile").write_text(profile)
    text = "own() { echo mine; }; redefined() { :; }; export -f own redefined; bash -lc 'own; redefined; of_profile'"
    job = site.submit(["bash", "-c", text], env={"HOME": str(tmp_path)})
    assert job.output(text=True).stdout.split()[-3:] == ["mine", "ours", "ours"]


def test_a_wrapper_function_calls_the_stand_in(site, monkeypatch):
    for name, command in {"solver": "command solver", "module": "command module", "conda": '"$WRAPPED"'}.items():
        monkeypatch.setenv(f"BASH_FUNC_{name}%%", f'() {{ {command} --site "$@"; }}')
        stand_in = site.program(name)
        if name not in command:
            monkeypatch.setenv("WRAPPED", stand_in.path)
        for option in ("-c", "-lc"):
            site.run(["bash", option, f"{name} a"], check=True)
        assert [call.argv[1:] for call in stand_in.calls] == [["--site", "a"]] * 2


@produces("stderr-ambiguous")
@avoids("stderr-ambiguous")
def test_messages_that_cannot_be_translated(site):
    site.program("zsh", stderr="progress\n")
    for locale, codes in (("de_DE.UTF-8", ["stderr-ambiguous"]), ("C", [])):
        with recorded() as found:
            site.submit(["zsh", "-c", "solver"], env={"LC_ALL": locale}).check()
        assert [each.code for each in found] == codes

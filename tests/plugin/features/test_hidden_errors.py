"""The report of a failed test lists the `flux` commands and requests that have failed, and each only once."""

import json
import re
import shlex
import sys
import textwrap

import pytest

from tests.embedded.postmortem.small_disk import disk, on_small_disk  # noqa: F401 - a fixture
from tests.findings.support import avoids, produces
from tests.plugin.examples import ROOT, write_snippets
from tests.plugin.features.hidden_errors_prelude import PRELUDE

CONFTEST = """
import json

reports = {}

def pytest_runtest_logreport(report):
    if report.failed:
        reports[report.head_line] = "\\n".join([report.longreprtext, *(text for _, text in report.sections)])

def pytest_unconfigure(config):
    if not hasattr(config, "workerinput"):
        (config.rootpath / "reports.json").write_text(json.dumps(reports))
"""


@pytest.fixture
def reports(pytester, request, run):
    """Run tests, and return the reports of those that fail, by name. They contain no source code."""

    def run_tests(source, *options, **outcomes):
        if "import flux" in source:
            request.getfixturevalue("flux_python")
        pytester.makeconftest(CONFTEST)
        run(PRELUDE + textwrap.dedent(source), "--tb=line", *options).assert_outcomes(**outcomes or {"failed": 1})
        return json.loads((pytester.path / "reports.json").read_text())

    return run_tests


def listed(report):
    return re.findall(r"^\[(?:command|request)-failed\] (.*)", report, re.MULTILINE)


@pytest.mark.parametrize(("file", "options"), [("hidden_error.py", []), ("test_fallback.py", ["-rP"])])
def test_the_manual_shows_a_real_report(pytester, run_pytest, file, options):
    page = ROOT / "docs" / "failures.rst"
    write_snippets(page, pytester.path)
    text = page.read_text(encoding="utf-8").partition(f"# {file}")[2]
    shown = re.search(r"code-block:: text\n\n((?:    .*\n)+)", text)[1]
    lines = re.sub(r"ƒ\w+|-{3,}", "*", textwrap.dedent(shown).replace("[", "[[]")).splitlines()
    run_pytest("--flux-broker=embedded", *options, file).stdout.fnmatch_lines(lines)


@pytest.mark.slow
@produces("command-failed")
def test_commands(reports):
    messages = {
        "jobs --filter=completing": "1: flux-jobs: ERROR: Invalid filter specified: completing",
        "jobs --absent": "2: flux-jobs: error: unrecognized arguments: --absent",
        "jobs f1234": "1: JobID f1234 unknown",
        "tree true": "1: flux: `tree' is not a flux command",
        "--absent": "1: flux: unrecognized option '--absent'",
        "job absent": "1: Usage: flux-job",
        "job wait f1234": "2: flux-job: invalid job id",
        "job status f1234": "1: flux-job: f1234: No such job",
        "kvs ls absent": "1: absent: No such file or directory",
        "resource list -s absent": "1: flux-resource: ERROR: Invalid resource state absent",
        "submit --dry-run -t1:00 true": "1: flux-submit: ERROR: ",
    }
    source = f"""
        def test_tool(site):
            for command in {list(messages)}:
                quiet(*command.split())
            assert False
    """
    found = listed(reports(source, "-v")["test_tool"])
    expected = [f"`flux {command}` failed with exit code {message}" for command, message in messages.items()]
    assert [line[: len(start)] for line, start in zip(found, expected, strict=True)] == expected


@pytest.mark.slow
def test_short_report_has_the_first_and_latest_errors(reports):
    source = """
        def test_tool(site):
            for name in "abcdefgb":
                quiet("jobs", f"--filter=no{name}")
            quiet("jobs", "--filter=\\x1b[2J\\x9b\\udcff")
            assert False
    """
    *lines, escaped, more = listed(reports(source)["test_tool"])
    assert [line[-1] for line in lines] == list("afgb")
    assert "failed 2 times" in lines[-1]
    assert escaped.endswith(r"specified: \x1b[2J\x9b\udcff")
    assert more == "and 3 more (-v lists them)"


@pytest.mark.slow
def test_errors_that_differ_in_a_job_id_are_repeats(reports):
    source = """
        def test_tool(site):
            for digit in "234":
                quiet("jobs", f"f11111{digit}")
            quiet("tree")
            site.run("flux jobs f111115")
            assert False
    """
    unknown, other = listed(reports(source)["test_tool"])
    assert unknown == "`flux jobs f111112` failed 4 times with exit code 1: JobID f111112 unknown (the job id varies)"
    assert other.startswith("`flux tree` failed")


def test_exceptions_that_cannot_be_compared(reports):
    source = """
        class Diverged(Exception):
            __hash__ = Exception.__hash__

            def __eq__(self, other):
                raise ValueError("ambiguous")

        def test_tool(flux_instance):
            raise Diverged from Diverged()
    """
    assert "ambiguous" not in reports(source)["test_tool"]


@pytest.mark.slow
@produces("request-failed")
def test_requests(reports):
    source = """
        def test_tool(flux_instance):
            handle = flux_instance.handle()
            import flux.job, flux.kvs
            future = handle.rpc("absent.get", {"token": "secret"})
            for call in (future.get, future.get, *[lambda: flux.job.cancel(handle, 1234)] * 3):
                with contextlib.suppress(OSError):
                    call()
            with contextlib.suppress(OSError):
                flux.kvs.get(handle, "absent")
            with contextlib.suppress(OSError):
                flux.job.job_list_id(handle, 1234).get_job()
            with contextlib.suppress(OSError):
                flux.job.wait(handle, 1234)
            open("absent.txt")
    """
    report = reports(source)["test_tool"]
    assert [re.sub(r" at .*test_it\.py:\d+", "", line).partition("] ")[0] for line in listed(report)] == [
        "absent.get failed: [Errno 38",
        "job-manager.raise failed 3 times: [Errno 2",
        "kvs.lookup failed: [Errno 2",
        "job-list.list-id failed: [Errno 2",
        "job-manager.wait failed: [Errno 10",
    ]
    assert "secret" not in report


@pytest.mark.slow
def test_dropped_errors_are_counted(reports):
    source = """
        def test_tool(site):
            import flux
            handle = flux.Flux()
            for number in range(100):
                with contextlib.suppress(OSError):
                    handle.rpc(f"absent.{number}").get()
            assert False
    """
    *lines, dropped, _ = listed(reports(source)["test_tool"])
    assert [line.split()[0] for line in lines] == ["absent.0", "absent.97", "absent.98", "absent.99"]
    assert dropped == "89 more requests failed, and were not kept"


@pytest.mark.slow
@avoids("command-failed", "request-failed")
def test_normal_errors_are_left_out(reports):
    source = """
        def test_commands(site):
            assert not quiet("submit", "--flags=waitable", "false")
            job = str(site.jobs[0])
            assert quiet("run", "false") == quiet("exec", "false") == quiet("job", "status", "-v", job) == 1
            assert [quiet("job", "wait"), quiet("job", "wait"), quiet("pgrep", "absent")] == [1, 2, 1]
            assert not quiet("jobs", job, "f1234")
            pytest.fail("unrelated")

        def test_bindings(site):
            import flux, flux.job, flux.kvs
            handle = flux.Flux()
            jobid = flux.job.submit(handle, flux.job.JobspecV1.from_command(["true"]))
            list(flux.job.event_watch(handle, jobid))
            with pytest.raises(ChildProcessError):
                flux.job.wait(handle)
            assert not flux.kvs.exists(handle, "absent") and flux.kvs.get(handle, "job").get("absent") is None
            assert flux.job.get_job(handle, 1234) is None and not flux.job.JobList(handle, ids=[1234]).jobs()
            assert flux.job.timeleft(handle)
            handle.rpc("never.read").wait_for()
            pytest.fail("unrelated")
    """
    for report in reports(source, failed=2).values():
        assert "unrelated" in report
        assert listed(report) == []


@pytest.mark.slow
def test_nothing_is_shown_twice(reports):
    source = """
        def test_rejections(site):
            import flux, flux.job
            quiet("run", "--queue=absent", "true")
            quiet("submit", "--absent", "true")
            with pytest.raises(OSError):
                flux.job.submit(flux.Flux(), flux.job.JobspecV1.from_command(["true"], queue="absent"))
            assert False

        def test_finding(site):
            site.run("flux jobs --filter=completing")
            assert False

        def test_converted(site):
            import flux, flux.kvs
            flux.kvs.get_dir(flux.Flux())["absent"]

        @pytest.mark.parametrize("is_hidden", [False, True])
        def test_raised(site, is_hidden):
            import flux, flux.job
            try:
                flux.job.cancel(flux.Flux(), 1234)
            except OSError as error:
                raise RuntimeError from None if is_hidden else error
    """
    found = reports(source, failed=5)
    assert [name for name, report in found.items() if listed(report)] == ["test_raised[True]"]


@pytest.mark.slow
def test_jobs_are_named(reports):
    source = """
        def test_tool(site):
            site.run(["flux", "batch", "-n1", "--wrap", "flux tree 2>&-; flux run sh -c 'flux bush 2>&-'; true"])
            [job] = site.wait_all()
            pytest.fail(f"ids {job} {job.jobs[0]}")
    """
    report = reports(source)["test_tool"]
    job, step = re.search(r"ids (\w+) (\w+)", report).groups()
    assert [line.partition(" failed")[0] for line in listed(report)] == [
        f"`flux tree` in job {job}",
        f"`flux bush` in job {step}",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--flux-scope=module", "--flux-role=guest"])
def test_tests_are_separate(reports, options):
    source = """
        def test_first(site):
            quiet("first"), quiet("both")

        def test_second(site):
            quiet("both")
            assert False
    """
    [line] = listed(reports(source, *options.split(), passed=1, failed=1)["test_second"])
    assert line.startswith("`flux both` failed with")


@pytest.mark.slow
def test_stopped_instance_and_stall(reports):
    source = """
        def test_stopped():
            with pytest_flux.start(broker="embedded") as flux:
                quiet("tree", env=flux.env)
            assert False

        @pytest.fixture
        def failed(site):
            quiet("bush")

        @pytest.mark.flux(stall_timeout=5)
        def test_stalled(failed):
            time.sleep(600)
    """
    found = reports(source, failed=2)
    assert found["test_stopped"].count("is not a flux command") == 1
    assert re.findall(r"`flux (\w+)` failed", found["test_stalled"]) == ["bush"]


@pytest.mark.slow
def test_workers_that_share_an_instance(reports):
    pytest.importorskip("xdist")
    source = """
        import pathlib

        shared = pytest_flux.flux_instance(scope="session", shared=True)

        def test_it(shared, worker_id):
            quiet(worker_id, env=shared.env)
            pathlib.Path(f"{worker_id}.done").touch()
            while len(list(pathlib.Path().glob("*.done"))) < 2:
                time.sleep(0.05)
            pytest.fail(f"in {worker_id}")
    """
    [report] = reports(source, "-n2", "--dist=each", failed=2).values()
    [line] = listed(report)
    assert line.startswith(f"`flux {re.search('in (gw.)', report)[1]}` failed with")


@pytest.mark.slow
def test_full_disk(pytester, disk):  # noqa: F811
    source = f"""
        def test_tool(flux_instance):
            environ = flux_instance.env
            assert os.path.realpath(flux_instance.rundir).startswith(os.path.realpath("{disk}"))
            with pytest.raises(OSError, match="No space"), open("{disk}/filler", "wb") as file:
                file.write(bytes(3_000_000))
            assert quiet("tree", env=environ) == 1
            assert False
    """
    pytester.makepyfile(test_it=PRELUDE + textwrap.dedent(source))
    command = shlex.join([sys.executable, "-m", "pytest", "-s", "--flux-broker=embedded", str(pytester.path)])
    assert "[command-failed] `flux tree` failed" in on_small_disk(disk, f"TMPDIR={disk} {command}").stdout


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_sandbox(reports):
    source = """
        @pytest.mark.flux(sandbox=True)
        def test_tool(flux_instance):
            flux_instance.run("flux tree; flux run sh -c 'flux bush 2>&-; true'", check=True)
            assert False
    """
    assert len(listed(reports(source)["test_tool"])) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("environ", "first"), [("test", "test_own_call"), ("no", "test_tool[1]")])
def test_hint_on_real_brokers(reports, engine, environ, first):
    """Any test that runs inside its instance may have started a tool."""
    source = """
        def test_own_call(flux_instance, tmp_path):
            flux_instance.dump(tmp_path / "dump.tgz")
            assert False

        def test_explained(site):
            site.submit(["false"]).check()

        @pytest.mark.flux(broker=ENGINE)
        def test_marker(site):
            assert False

        @pytest.mark.parametrize("number", [1, 2])
        def test_tool(flux_instance, number):
            quiet("jobs", "--filter=completing", env=flux_instance.env)
            assert False
    """
    options = f"--flux-broker={engine}", f"-oflux_environ={environ}"
    found = reports(source.replace("ENGINE", repr(engine)), *options, failed=5)
    hinted = [name for name, report in found.items() if "--flux-broker=embedded" in report]
    assert hinted == ([] if engine == "embedded" else [first])


def test_a_program_keeps_its_mocks_and_its_alarm(reports):
    source = """
        PROGRAM = '''
        import flux, signal
        from unittest import mock
        from pytest_flux.findings import failed_calls

        class Late(Exception): pass
        def give_up(*_): raise Late

        first, second = futures = [flux.Flux().rpc("absent.method").wait_for(60) for _ in range(2)]
        with mock.patch("os.open") as opening, mock.patch("json.loads") as loading:
            try: first.get()
            except OSError: print(opening.called, loading.called)
        signal.signal(signal.SIGALRM, give_up)
        failed_calls._merge = lambda *_: signal.raise_signal(signal.SIGALRM)
        try: second.get()
        except Late: print("late")
        '''

        def test_it(site):
            assert site.run([sys.executable, "-c", PROGRAM]).stdout == "False False\\nlate\\n"
        """
    reports(source, passed=1)

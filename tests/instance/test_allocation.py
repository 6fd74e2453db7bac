"""``allocation()``: the test's code runs where the shell of `flux alloc` would."""

from __future__ import annotations

import dataclasses
import os
import socket
import subprocess
import sys
from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux import FluxError, InstanceError, JobFailed, JobLookupError, JobTimeout
from pytest_flux.faults import kill, lose, preempt
from tests.capabilities import require

pytestmark = pytest.mark.slow

NODES = {"fake-resources": {"nnodes": 8, "cores-per-node": 4}}


def flux(*words):
    return subprocess.check_output(["flux", *words], text=True).strip()


def fails(*words):
    return subprocess.run(["flux", *words], capture_output=True, check=False).returncode != 0


def start_site(delays=None, **settings):
    conf = NODES | ({"pytest-flux": delays} if delays else {})
    return pytest_flux.start(**{"broker": "embedded", "clock": "manual", "conf": conf, **settings})


def test_programs_are_inside_and_other_members_outside(engine, monkeypatch):
    monkeypatch.setenv("FLUX_SSH", "false")
    level = "flux getattr instance-level"
    with pytest_flux.start(3, broker=engine) as site:
        before = dict(os.environ)
        with site.allocation(nodes=2, time_limit="1h", name="tool") as job:
            assert flux("getattr", "jobid") == os.environ["FLUX_ENCLOSING_ID"] == str(job)
            assert (flux("getattr", "size"), flux("--parent", "getattr", "size")) == ("2", "3")
            assert 3000 < int(flux("job", "timeleft")) <= 3600
            for env in (None, {}, before, site.env, site.owner.env):
                assert site.run(level, env=env, check=True).stdout == "1\n"
            with site.environ():
                assert flux("getattr", "size") == "2"
            assert site.owner.run(level).stdout == "0\n"
            assert "FLUX_ENCLOSING_ID" not in site.owner.env
            outer = site.submit(level)
            assert (outer.output(text=True).stdout, site.jobs) == ("0\n", [job, outer])
            assert "FLUX_ENCLOSING_ID" not in outer.env
            flux("run", "-N2", "true")
        assert dict(os.environ) == before
        assert site.run(level).stdout == "0\n"
        assert (job.status, job.name, [step.nodes for step in job.jobs]) == ("COMPLETED", "tool", [2])
        job.check()


def test_variables_are_those_of_the_shell(engine):
    with pytest_flux.start(broker=engine) as site:
        lines = site.run(["flux", "alloc", "-n1", "env", "-0"], check=True).stdout.split("\0")
        with site.allocation():
            inside = dict(os.environ)
    # These come from the `flux` command that submits the job, from its environment and from its terminal.
    ignored = {"", "FLUX_PYTHONPATH_ORIG", "FLUX_START_URI", "FLUX_TERMINUS_SESSION", "LD_LIBRARY_PATH"}
    shell = dict(line.partition("=")[::2] for line in lines)
    assert {name for name in shell.keys() ^ inside.keys() if not name.startswith("PYTEST_")} <= ignored
    assert inside["CUDA_VISIBLE_DEVICES"] == shell["CUDA_VISIBLE_DEVICES"]


def test_bindings_are_inside_and_the_handle_outside(engine):
    with pytest_flux.start(broker=engine) as site, site.allocation():
        assert site.handle().attr_get("instance-level") == "0"
        import flux as bindings

        assert bindings.Flux().attr_get("instance-level") == "1"


def test_keywords_for_the_shell(tmp_path):
    show = "echo $GIVEN $CUDA_VISIBLE_DEVICES"
    with start_site() as site, site.allocation(num_tasks=2, env={"GIVEN": "1"}, cwd=tmp_path) as job:
        assert (os.getcwd(), os.environ["GIVEN"], job.cores) == (os.path.realpath(tmp_path), "1", 2)
        assert site.run(show, env={"CUDA_VISIBLE_DEVICES": "7"}).stdout == "7\n"
    assert "GIVEN" not in os.environ
    assert os.getcwd() != os.path.realpath(tmp_path)


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_tool_is_on_the_first_node(role):
    with start_site(role=role) as site:
        site.submit_mock("1h", nodes=2, exclusive=True)
        with site.allocation(nodes=4) as job:
            assert job.cores == 16
            names = [subprocess.getoutput("hostname"), site.run("hostname", env={}).stdout.strip()]
            assert [*names, socket.gethostname()] == [job.hosts[0]] * 3
            assert not fails("resource", "drain", "3")
            assert site.owner.run("hostname").stdout.strip() != job.hosts[0]


@pytest.mark.parametrize("clock", ["manual", "auto"])
def test_clock_moves_as_far_as_necessary(clock):
    with start_site({"queue-wait": "10m", "prolog": "1m", "epilog": "5m"}, clock=clock) as site:
        begin = site.clock.now()
        with site.allocation(nodes=2, time_limit="1h") as job:
            assert timedelta(minutes=11) <= site.clock.now() - begin < timedelta(minutes=12)
            flux("run", "true")
        assert job.status == "COMPLETED"
        assert job.runtime < timedelta(minutes=2)


def test_followed_clock_stops_at_the_start_and_the_end():
    """Beside another program, each step of the clock lasts until the next deadline, which is a time limit."""
    with start_site() as site, site.clock.follow(), subprocess.Popen(["sleep", "inf"]) as other:
        try:
            neighbor = site.submit_mock("8h")
            with site.allocation(nodes=1, time_limit="1h") as job:
                assert int(flux("job", "timeleft")) > 3000
            assert (job.status, neighbor.state) == ("COMPLETED", "RUN")
        finally:
            other.kill()


def test_automatic_clock_does_not_use_up_the_time_limit():
    with start_site(clock="auto") as site, site.allocation(nodes=1, time_limit="1h"):
        site.program("solver", takes="20m")
        flux("run", "solver")
        site.run([sys.executable, "-c", "import time; time.sleep(3)"], check=True)
        assert 2300 < int(flux("job", "timeleft")) <= 2400


def test_end_cancels_the_steps_also_after_an_exception(engine):
    with pytest_flux.start(broker=engine) as site:
        with pytest.raises(KeyError), site.allocation() as job:  # noqa: PT012 - the block is the subject
            flux("submit", "--wait-event=start", "sleep", "600")
            raise KeyError
        assert (job.status, job.jobs[0].status) == ("COMPLETED", "CANCELED")
        with pytest.raises(JobFailed, match="sleep"):
            job.check()


def test_end_does_not_wait_for_a_stand_in():
    with start_site() as site:
        site.program("solver", takes="8h", on_signal={"TERM": {"takes": "1h"}})
        with site.allocation(nodes=1) as job:
            flux("submit", "solver")
            site.clock.advance("1m")
        assert (job.status, job.jobs[0].status) == ("COMPLETED", "CANCELED")
        assert job.runtime < timedelta(minutes=5)


@pytest.mark.parametrize("role", ["owner", "guest"])
@pytest.mark.parametrize(
    ("fault", "status"), [(None, "TIMEOUT"), (preempt(job=1, at="30m"), "FAILED"), (lose(job=1, node=0), "FAILED")]
)
def test_commands_fail_once_the_allocation_has_ended(role, fault, status):
    with start_site(role=role) as site, site.allocation(nodes=2, time_limit="1h") as job:
        if fault is not None:
            site.faults.add(fault)
        site.clock.advance("2h")
        assert job.wait().status == status
        assert fails("getattr", "size")
        assert site.run("flux submit true", env={}).returncode != 0
        assert site.jobs == [job]


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_outer_instance_may_end_first(end):
    with start_site() as site, site.allocation(nodes=1):
        getattr(site, end)()
        assert not os.path.exists(os.environ["FLUX_URI"].removeprefix("local://"))


def test_tool_may_end_its_allocation():
    with pytest_flux.start(broker="embedded") as site:
        with site.allocation() as job:
            flux("--parent", "cancel", str(job))
        assert job.status == "CANCELED"


def test_fault_hits_a_step_of_the_allocation():
    with start_site() as site:
        solver = site.program("solver", takes="1h")
        site.faults.add(kill(step="solver", at="10m"))
        with site.allocation(nodes=2) as job, site.clock.follow():
            assert fails("run", "-N2", "solver")
            flux("run", "-N2", "solver")
        assert [call.job for call in solver.calls] == job.jobs
        assert [step.status for step in job.jobs] == ["FAILED", "COMPLETED"]


def test_python_processes_follow_the_clock():
    script = "import subprocess, time; time.sleep(600); subprocess.run(['flux', 'job', 'timeleft'])"
    with start_site() as site:
        with site.allocation(time_limit="1h") as job, site.clock.follow(processes=True):
            assert int(site.run([sys.executable, "-c", script], check=True).stdout) == pytest.approx(3000, abs=30)
        job.check()
        with site.clock.follow(processes=True), site.allocation(time_limit="1h") as job:
            assert int(site.run([sys.executable, "-c", script], check=True).stdout) == pytest.approx(3000, abs=30)
        job.check()


def test_allocation_goes_on_after_processes_have_followed_the_clock():
    python = [sys.executable, "-c", "pass"]
    with start_site({"epilog": "5m"}) as site:
        with site.allocation(nodes=1, time_limit="1h") as job:
            with site.clock.follow(processes=True):
                flux("run", *python)
            site.clock.advance("10m")
            site.run(python, check=True)
            site.run(["flux", "run", *python], check=True)
            flux("run", "flux", "run", *python)
        job.check()


def test_step_must_not_outlive_the_block_in_which_it_follows_the_clock():
    site = start_site()
    with pytest.raises(InstanceError, match="has outlived"), site, site.allocation() as job:  # noqa: PT012 - stop() raises
        with site.clock.follow(processes=True):
            step = flux("submit", "--urgency=hold", sys.executable, "-c", "import time; time.sleep(600)")
        site.clock.advance("10m")
        flux("job", "urgency", step, "default")
        job.wait_event("exception")


def test_allocations_nest_and_follow_each_other():
    with start_site() as site, site.allocation(nodes=1) as first:
        with site.allocation(nodes=2) as second:
            assert site.run("flux getattr jobid").stdout.strip() == str(second)
        assert flux("getattr", "jobid") == site.run("flux getattr jobid").stdout.strip() == str(first)
        assert site.jobs == [first, second]


def test_wait_all_would_wait_for_the_allocation():
    with start_site() as site:
        with site.allocation() as job, pytest.raises(RuntimeError, match=r"job\.jobs"):
            site.wait_all()
        assert site.wait_all() == [job]


def test_wait_for_a_step_in_the_wrong_place():
    with start_site() as site:
        with site.allocation(), pytest.raises(JobTimeout, match=r"job\.wait_job\('solver'\)"):
            site.wait_job("solver", timeout=0)
        with pytest.raises(JobTimeout) as outside:
            site.wait_job("solver", timeout=0)
        assert "job.wait_job" not in str(outside.value)


def test_job_that_cannot_start():
    with start_site() as site:
        before = dict(os.environ)
        with pytest.raises((FluxError, JobLookupError), match="unsatisfiable"), site.allocation(nodes=9):
            pass
        site.stop_queue(reason="maintenance")
        with pytest.raises(JobTimeout, match=r"(?s)allocation\(\).*maintenance"), site.allocation(nodes=1):
            pass
        assert site.jobs[-1].status == "CANCELED"
        assert dict(os.environ) == before


def test_job_that_fails_at_its_start_need_not_finish_its_epilog():
    with start_site({"epilog": "5m"}) as site:
        with pytest.raises(JobLookupError, match="flux: No such file"), site.allocation(environment={}):
            pass
        assert site.jobs[0].state == "CLEANUP"


def test_job_that_does_not_start_in_real_time(engine):
    with pytest_flux.start(broker=engine) as site:
        usual, site.settings = site.settings, dataclasses.replace(site.settings, timeout=3)
        with pytest.raises(JobTimeout, match="held"), site.allocation(urgency=0):
            pass
        site.settings = usual
        assert site.jobs[0].wait(timeout=60).status == "CANCELED"


@pytest.mark.parametrize("keywords", [{"output": "out"}, {"nodes": "2"}, {"walltime": 1}], ids=repr)
def test_invalid_keywords(keywords):
    with start_site() as site, pytest.raises(TypeError, match=r"^allocation\(\): "), site.allocation(**keywords):
        pass


def test_conf_configures_only_the_allocation(engine):
    conf = {"policy": {"limits": {"duration": "1m"}}}
    with pytest_flux.start(broker=engine) as site:
        with site.allocation(conf=conf):
            assert "exceeds policy limit" in site.run("flux submit -t2m true").stderr
            flux("run", "-t1m", "true")
        site.submit(["true"], time_limit="2m").check()


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_steps_wait_and_linger(role):
    with start_site(role=role) as site:
        site.program("solver", takes="1m")
        with site.allocation(nodes=2, conf={"pytest-flux": {"state-wait": "1m"}}) as job:
            step = flux("submit", "solver")
            site.clock.advance("30s")
            for state in "DEPEND", "PRIORITY", "SCHED", "RUN", "CLEANUP":
                assert flux("jobs", "-no", "{state}", step) == state
                assert ("state-wait of 1m" in job.jobs[0].story()) == (state != "RUN")
                site.clock.advance("1m")
        job.check()


def test_end_of_the_block_does_not_wait_for_the_delays_of_steps():
    with start_site() as site:
        site.program("solver", takes="10h")
        with site.allocation(nodes=2, conf={"pytest-flux": {"state-wait": "1h"}}) as job:
            flux("submit", "true")
            flux("submit", "solver")
            site.clock.advance("190m")
            flux("submit", "true")
            assert [step.state for step in job.jobs] == ["CLEANUP", "RUN", "DEPEND"]
        assert job.status == "COMPLETED"
        assert job.runtime < timedelta(minutes=200)
        assert [step.status for step in job.jobs[:2]] == ["COMPLETED", "CANCELED"]


@pytest.mark.system_flux
@pytest.mark.parametrize("key", ["state-wait", "epilog"])
def test_real_brokers_reject_delays(system_flux, monkeypatch, key):
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    message = rf'^allocation\(\): conf: pytest-flux\.{key} needs .* broker="embedded"'
    with pytest_flux.start(broker="system") as site:
        with pytest.raises(ValueError, match=message), site.allocation(conf={"pytest-flux": {key: "1m"}}):
            pass
        assert site.jobs == []


def test_invalid_conf_is_rejected_before_the_submission():
    mistakes = {
        "expected a mapping": "pytest-flux.state-wait=1m",
        "cannot contain '.'": {"pytest-flux.state-wait": "1m"},
        "did you mean 'policy'": {"polcy": {}},
        "unknown key pytest-flux.statewait": {"pytest-flux": {"statewait": "1m"}},
        "expected a finite duration": {"pytest-flux": {"state-wait": "soon"}},
        "not JSON serializable": {"pytest-flux": {"state-wait": timedelta(minutes=1)}},
    }
    with start_site() as site:
        for message, conf in mistakes.items():
            with pytest.raises(ValueError, match=rf"^allocation\(\): .*{message}"), site.allocation(conf=conf):
                pass
        assert site.jobs == []


def test_conf_that_the_broker_rejects(engine):
    conf = {"policy": {"limits": {"duration": "soon"}}}
    fails_with_reason = pytest.raises(JobLookupError, match="'duration' is not a valid FSD")
    with pytest_flux.start(broker=engine) as site, fails_with_reason, site.allocation(conf=conf):
        pass


def test_missing_directory(engine, tmp_path):
    message = r"^allocation\(\): cwd='.*/missing': the block cannot run in "
    # A real nested broker leaves its directories behind if it is killed, as it would be after a cancellation.
    with pytest_flux.start(broker=engine, conf={"exec": {"kill-timeout": "0.01s"}}) as site:
        before = os.getcwd(), dict(os.environ)
        with pytest.raises(FileNotFoundError, match=message), site.allocation(cwd=tmp_path / "missing"):
            pass
        assert site.jobs[0].wait().status == "COMPLETED"
        assert (os.getcwd(), dict(os.environ)) == before


def test_earlier_job_may_create_the_directory(tmp_path):
    with start_site({"queue-wait": "1m"}) as site:
        earlier = site.submit(["mkdir", tmp_path / "later"])
        with site.allocation(cwd=tmp_path / "later", dependency=f"afterok:{earlier}"):
            assert os.path.samefile(".", tmp_path / "later")


def test_sandbox_confines_the_programs_of_run():
    require("bubblewrap")
    with start_site(sandbox="/p/scratch", role="guest") as site:
        with site.allocation(nodes=2) as job:
            site.run("cd /p/scratch && flux getattr size >size && flux run -N1 cp size copy", check=True)
        assert site.path("/p/scratch/copy").read_text() == "2\n"
        job.check()


def test_script_outside_pytest(tmp_path):
    script = """if True:
        import os, subprocess, pytest_flux
        before = dict(os.environ)
        site = pytest_flux.start(broker="embedded")
        with site.allocation():
            print(subprocess.getoutput("flux getattr instance-level"))
        print(subprocess.getoutput("flux getattr instance-level"))
        site.stop()
        assert dict(os.environ) == before
    """
    assert subprocess.check_output([sys.executable, "-c", script], text=True, cwd=tmp_path).split() == ["1", "0"]


def test_report_shows_the_steps(pytester, run_pytest):
    pytester.makepyfile("""
        import subprocess

        def test_tool(flux_instance):
            with flux_instance.allocation():
                subprocess.run("flux run --job-name=mesh true", shell=True)
                subprocess.run("flux run --job-name=solve sh -c 'exit 3'", shell=True)
                give_up()

        def test_next(flux_instance):
            assert subprocess.getoutput("flux getattr instance-level") == "0"
    """)
    result = run_pytest("--flux-broker=embedded")
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*flux: submitted*", "  step * COMPLETED: `true`*", "  step * FAILED: *exit 3*"])

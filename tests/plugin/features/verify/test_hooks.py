"""``--flux-verify``. Where no Flux is installed, a second embedded broker plays the real one."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from pytest_flux.protocol.changes import SIMPLE_GPUS
from pytest_flux.protocol.release import parse_release
from tests.conftest import system_version

pytestmark = pytest.mark.since(changes.VERIFY)
NEEDS_GPUS = pytest.mark.since(changes.SIMPLE_GPUS)

SITE = """
policy.jobspec.defaults.system = {queue = "cpu", duration = "30m"}
resource.exclude = "login1"
resource.config = [
    {hosts = "login1,cpu[1-8]", cores = "0-7", properties = ["cpu"]},
    {hosts = "gpu[1-2]", cores = "0-15", gpus = "0-3", properties = ["gpu"]},
]
queues.cpu = {requires = ["cpu"], policy.limits.duration = "2h"}
queues.gpu = {requires = ["gpu"]}
"""
WITHOUT_REAL_FLUX = """
from pytest_flux.plugin.features.verify import hooks as verify

verify.find_real_flux = lambda environ: ("embedded", "flux-core 0")
"""
# Notes each start of a judge and each request that it gets, in any process.
COUNTING = """
from pytest_flux.plugin.features.verify.judge import Judge

def count(name):
    original = getattr(Judge, name)
    def counting(*arguments):
        with open("calls", "a") as file:
            print(name, file=file)
        return original(*arguments)
    setattr(Judge, name, counting)

count("_start")
count("_answer")
"""


def module(*commands: str, settings: str = "") -> str:
    """A test module that runs each command in a test of its own, and passes whatever happens."""
    return f"""
import pytest

@pytest.mark.flux(cluster="site.toml", {settings})
@pytest.mark.parametrize("number", range({len(commands)}))
def test_it(flux_instance, tmp_path, number):
    flux_instance.run({commands!r}[number], cwd=tmp_path)
"""


@pytest.fixture
def project(engine, pytester):
    pytester.makefile(".toml", site=SITE)
    pytester.makeconftest(COUNTING + (WITHOUT_REAL_FLUX if engine == "embedded" else ""))
    return pytester.path


@pytest.fixture
def verify(project, run):
    return lambda source, *arguments: run(source, "--flux-broker=auto", "--flux-verify", *arguments)


@pytest.mark.slow
def test_each_kind_of_request_is_checked_and_none_runs_again(verify, project):
    commands = (
        f"flux run sh -c 'echo ran >>{project}/ran'",
        "flux submit -t 3h true; flux submit --urgency=20 true; flux submit -N9 true",
        "flux alloc -N2 sh -c 'flux run -N2 true; flux run -N3 true; flux run -q cpu true'",
        "flux submit --dependency=afterok:$(flux submit true) true; flux submit --dependency=nosuch:1 true",
    )
    result = verify(module(*commands, settings="role='guest', clock='auto'"), "--flux-require=system")
    assert result.ret == 0
    result.stdout.fnmatch_lines(["11 requests of 4 tests agree with flux-core 0*; 0 not checked"])
    assert (project / "ran").read_text() == "ran\n"
    assert (project / "calls").read_text().count("_start") == 2


@pytest.mark.slow
@pytest.mark.since(changes.VIRTUAL_QUEUES)
def test_a_site_with_virtual_queues_and_hosts(verify, project):
    (project / "site.toml").write_text(f'{SITE}queues.few.hosts = "login1,cpu[7-8]"\nqueues.quick.parent = "few"')
    result = verify(module("flux run -q quick -N2 true; flux run -q quick -N3 true"))
    result.stdout.fnmatch_lines(["2 requests of 1 test agree with *; 0 not checked"])


@pytest.mark.slow
def test_the_embedded_judge_has_the_declared_release(engine, verify, project):
    """A judge of the newest release would reject this idset, so the request would not be checked."""
    if engine != "embedded":
        pytest.skip("the installed Flux may be of another release")
    (project / "site.toml").write_text('fake-resources.nnodes = 3\npytest-flux.flux-version = "0.88.0"')
    result = verify(module("flux run --requires=rank:1,2, true"))
    result.stdout.fnmatch_lines(["1 request of 1 test agrees with *; 0 not checked"])


@pytest.mark.slow
@pytest.mark.parametrize("option", ["-n2", "--flux-scope=session", "--flux-pedantic"])
def test_identical_requests_are_judged_once(verify, project, option):
    result = verify(module(*["flux run -n2 true"] * 3), option)
    result.stdout.fnmatch_lines(["3 requests of 3 tests agree with *; 0 not checked"])
    assert (project / "calls").read_text().split() == ["_start", "_start", "_answer", "_answer"]


@pytest.mark.slow
def test_mocks_do_not_reach_the_verification_of_a_worker(verify):
    source = """
def test_it(flux_instance, monkeypatch):
    flux_instance.submit(["true"]).wait()
    for name in ("json.loads", "json.dumps", "subprocess.Popen"):
        monkeypatch.setattr(name, None)
"""
    result = verify(source, "-n1")
    assert result.ret == 0
    result.stdout.fnmatch_lines(["1 request of 1 test agrees with *; 0 not checked"])


@pytest.mark.slow
@pytest.mark.since(changes.VALIDATED_HOSTS)
def test_hosts_are_those_of_the_allocation(verify):
    inside = "flux run --requires=host:cpu2 true; flux run --requires=host:cpu3 true"
    result = verify(module(f"flux alloc -N1 --requires=host:cpu2 sh -c '{inside}'"))
    result.stdout.fnmatch_lines(["3 requests of 1 test agree with *; 0 not checked"])


def test_fixtures_and_standalone_instances_count_but_other_users_do_not(verify):
    result = verify("""
        import pytest, pytest_flux

        @pytest.fixture
        def busy(flux_instance):
            flux_instance.submit_mock("1h")
            flux_instance.other_users.submit("1h")
            yield
            flux_instance.submit_mock("2h")

        def test_it(busy, monkeypatch):
            with pytest_flux.start(2) as flux:
                flux.submit_mock("1h", nodes=2)
            monkeypatch.setenv("PATH", "/nowhere")
    """)
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["3 requests of 1 test agree with *; 0 not checked"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "settings", "reason"),
    [
        ("flux submit --bank=no true", "conf={'banks': {'lab': {}}}", "cannot find user/bank"),
        ("flux submit true", "conf={'banks': {'lab': {}}}", "the bank"),
        ("flux submit --dependency=afterok:1 true", "", "job not found"),
        ("flux queue disable -a -m closed; flux submit true", "", "is disabled: closed"),
        ("flux jobtap remove .limit-duration; flux submit -t 3h true", "", "changed modules or plugins"),
        ("flux module remove sched-simple; flux submit true", "", "replaced the scheduler"),
        ("flux submit --requires=rank:1 true", "", "a constraint on ranks"),
        ("echo '{' | flux job submit", "", "no readable jobspec"),
        ("flux submit --urgency=0 --cc=1 --resources-shape=slot/core true", "", "bulksubmit accepts more"),
    ],
)
def test_unchecked_requests_do_not_count_as_agreeing(verify, command, settings, reason):
    result = verify(module(command, settings=settings))
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["0 requests of 0 tests agree *; 1 not checked", f"  1 not checked: *{reason}*"])


@pytest.mark.slow
@pytest.mark.parametrize("source", [module("flux uptime"), "def test_it(): pass"], ids=["no job", "no instance"])
def test_a_run_that_checked_nothing_fails_if_a_real_flux_is_required(verify, source):
    assert verify(source).ret == 0
    assert verify(source, "--flux-require=system").ret == 1


@pytest.mark.slow
def test_an_old_flux_checks_nothing(verify):
    source = module("flux submit true")
    source += "from pytest_flux.plugin.features.verify import judge; judge.VERIFY = type(judge.VERIFY)('9.0.0', '')"
    result = verify(source, "--flux-require=system")
    assert result.ret == 1
    result.stdout.fnmatch_lines(["  1 not checked: *needs flux-core 9.0.0 or newer*"])


@pytest.mark.slow
def test_time_stands_still_while_a_fixture_follows_the_clock(verify):
    result = verify("""
        import pytest
        from pytest_flux.system.unpatched import time
        from pytest_flux.plugin.features.verify.judge import Judge

        def answer_slowly(*arguments, answer=Judge.answer, **keywords):
            end = time.thread_time() + 2
            while time.thread_time() < end:
                pass
            return answer(*arguments, **keywords)

        Judge.answer = answer_slowly

        @pytest.fixture
        def job(flux_instance):
            with flux_instance.clock.follow():
                job = flux_instance.submit_mock("0.5s")
                job.wait("RUN")
                yield job
                assert job.state != "INACTIVE"

        @pytest.mark.flux(clock="manual")
        def test_it(job):
            pass
    """)
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_real_flux_that_does_not_start_fails_the_test(run, pytester):
    pytester.makefile(".toml", site=SITE)
    pytester.makeconftest(WITHOUT_REAL_FLUX.replace("embedded", shutil.which("false")))
    result = run(module("flux submit true"), "--flux-verify")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["flux: cannot verify the requests with *", "0 requests *; 1 not checked"])


@pytest.mark.slow
def test_a_path_may_follow_the_option(verify, pytester):
    option = "def pytest_addoption(parser): parser.addoption('--mine', action='store_true')"
    pytester.makepyfile(**{"chosen/test_chosen": module("flux submit true"), "chosen/conftest": option})
    verify("def test_other(): assert False", "chosen", "--mine").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--flux-verify"], "needs an installed flux-core"),
        (["--flux-verify="], "expected no value, or a URI"),
        (["--flux-verify=cluster"], "expected no value, or a URI"),
        (["--flux-verify", "--flux-attach"], "cannot be combined"),
    ],
)
@pytest.mark.usefixtures("no_flux_on_path")
def test_usage_errors(run, options, message):
    result = run("def test_it(): pass", *options)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines([f"*--flux-verify*{message}*"])


@pytest.mark.slow
def test_an_unreachable_site_is_a_usage_error(verify, project):
    result = verify("def test_it(): pass", f"local://{project}/none")
    result.stderr.fnmatch_lines(["*cannot read the site*"])


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_a_guest_finds_what_has_changed_at_the_site(verify, pytester, workers):
    changed = pytester.makefile(".toml", changed=SITE.replace("2h", "1h").replace("1-8", "1-6"))
    source = module(*(f"flux submit {option} true" for option in ("-n1", "-t90m", "-N8", "-N9", "--flags=waitable")))
    with pytest_flux.start(broker="embedded", role="guest", cluster=changed) as site:
        result = verify(source, f"--flux-verify={site.uri}", workers)
        assert site.rpc("job-ingest.stats-get")["pipeline"]["validator"]["requests"] == 0
    result.assert_outcomes(passed=2, failed=3)
    assert result.ret == 1
    result.stdout.fnmatch_lines_random(
        [
            '  request: *"duration": 5400*',
            "  embedded broker: allocated: cpu1/core0; defaults *",
            "  flux-core *: rejected: requested duration *exceeds policy limit of 1h*",
            "  flux-core *: accepted, but denied by the scheduler: *",
            "  flux-core *: rejected: only the instance owner can submit with FLUX_JOB_WAITABLE",
            "2 requests of 2 tests agree with *; 3 disagree; 0 not checked",
            '  queues.cpu.policy.limits.duration: "2h" here, "1h" at the site',
            "  cpu[7-8]: core[0-7] cpu here, absent at the site",
        ]
    )


@pytest.mark.slow
@NEEDS_GPUS
def test_nested_jobs_must_fit_into_their_allocation_at_the_site(verify, pytester):
    changed = pytester.makefile(".toml", changed=SITE.replace("0-3", "0-1").replace("2h", "1h"))
    inner = "flux alloc -q gpu -N1 flux alloc -N1 flux run"
    source = module(f"{inner} -g2 true", f"{inner} -g4 true", "flux alloc -N1 -t90m flux run true")
    with pytest_flux.start(broker="embedded", role="guest", cluster=changed) as site:
        result = verify(source, f"--flux-verify={site.uri}")
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(["job * inside job *", "5 requests *; 2 disagree; 1 not checked", "*no allocation*"])


@pytest.mark.slow
def test_steps_must_fit_into_the_time_that_is_left_at_the_site(verify, pytester):
    changed = pytester.makefile(".toml", changed=SITE.replace("30m", "20m"))
    source = module(
        "flux alloc -N1 sh -c 'flux run -t15m sleep 600; flux run -t15m sleep 600'",
        "flux alloc -N1 flux alloc -N1 flux run -t25m true",
        "flux alloc -N1 -t30m sh -c 'flux run -t25m true; flux run -t1h true'",
        settings="clock='auto'",
    )
    with pytest_flux.start(broker="embedded", role="guest", cluster=changed) as site:
        result = verify(source, f"--flux-verify={site.uri}")
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(
        [
            "  flux-core *: rejected: job duration (15m) exceeds remaining instance lifetime (10m)",
            "  flux-core *: rejected: job duration (25m) exceeds remaining instance lifetime (20m)",
            "7 requests *; 2 disagree; 0 not checked",
        ]
    )


@pytest.mark.system_flux
@pytest.mark.parametrize(
    "validators", ["", 'ingest.validator.plugins = ["jobspec", "feasibility"]'], ids=["", "ingest"]
)
def test_a_job_with_gpus_is_no_false_alarm_but_may_be_too_large(system_flux, run, pytester, monkeypatch, validators):
    monkeypatch.setenv("PATH", str(Path(system_flux).parent), prepend=":")
    pytester.makefile(".toml", site=SITE + validators)
    changed = pytester.makefile(".toml", changed=SITE.replace("gpu[1-2]", "gpu1") + validators)
    source = module("flux submit -q gpu -N1 -n1 -g1 true", "flux submit -q gpu -N2 -n2 -g1 true")
    with pytest_flux.start(broker="embedded", role="guest", cluster=changed) as site:
        result = run(source, "--flux-broker=auto", f"--flux-verify={site.uri}")
    result.assert_outcomes(passed=1, failed=1)
    unchecked = 0 if SIMPLE_GPUS.is_in(parse_release(system_version())) else 1
    result.stdout.fnmatch_lines(["  flux-core *satisfiable*", f"*; 1 disagrees; {unchecked} not checked"])


@pytest.mark.slow
def test_a_leniency_concerns_only_its_own_request(verify):
    options = ("--cc=1 --resources-shape=slot/core", "-t1m", "--env=FLUX_SHELL_RC_PATH=/x", "--error=x")
    result = verify(module("; ".join(f"flux submit --urgency=0 {option} true" for option in options)))
    result.stdout.fnmatch_lines(
        ["2 requests of 1 test agree *; 2 not checked", '  1 not checked: *"ignored settings"*']
    )


@pytest.mark.slow
@pytest.mark.parametrize("is_in_site_file", [True, False])
def test_the_summary_names_the_plugins_that_were_not_consulted(verify, pytester, is_in_site_file):
    plugins = (
        'ingest.validator.plugins = ["jobspec", "/no/rules.py"]\njob-manager.plugins = [{load = "/no/quota.so"}]'
    )
    path = pytester.makefile(".toml", **{"site" if is_in_site_file else "changed": SITE + plugins})
    with pytest_flux.start(broker="embedded", role="guest", cluster=path) as site:
        result = verify(module("flux submit true"), *([] if is_in_site_file else [site.uri]))
    result.stdout.fnmatch_lines(["0 requests *; 1 not checked", "*were not consulted: quota.so, rules.py;*"])


@pytest.mark.slow
def test_only_the_setup_keeps_the_rights_of_the_owner(verify, project):
    source = """
        import pytest

        @pytest.mark.flux(role=["guest", "owner"])
        def test_setup(flux_instance):
            flux_instance.owner.run("flux submit --urgency=expedite true", check=True)
            flux_instance.owner.submit(["true"], urgency=20)

        def test_user(flux_instance):
            flux_instance.submit(["true"], urgency=20)
    """
    with pytest_flux.start(broker="embedded", role="guest", cluster=project / "site.toml") as site:
        result = verify(source, site.uri)
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["4 requests of 2 tests agree *; 1 disagrees; 0 not checked"])


@pytest.mark.slow
def test_a_sweep_is_judged_once_and_shows_its_progress(verify, project):
    source = module("flux submit --cc=1-20 --urgency=0 --job-name=n{cc} --output=o{cc} echo {cc}")
    result = verify(source + "from pytest_flux.plugin.features.verify import service as s; s._PROGRESS_INTERVAL = 0")
    result.stdout.fnmatch_lines(["flux: verifying *::test_it*: 19 of 20 requests", "20 requests of 1 test agree *"])
    assert (project / "calls").read_text().count("_answer") == 2


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_a_validator_of_the_site_sees_every_job_of_a_sweep(verify, pytester):
    rules = pytester.makepyfile(
        rules="""
        from flux.job.validator import ValidatorPlugin

        class Validator(ValidatorPlugin):
            def validate(self, job):
                if job.jobspec["tasks"][0]["command"][1] == "2":
                    raise ValueError("not this one")
        """
    )
    changed = pytester.makefile(".toml", changed=f'{SITE}ingest.validator.plugins = ["{rules}"]')
    with pytest_flux.start(broker="embedded", role="guest", cluster=changed) as site:
        result = verify(module("flux submit --cc=1-3 echo {cc}"), site.uri)
    result.stdout.fnmatch_lines(["*rejected: not this one", "2 requests *; 1 disagrees; 0 not checked"])


@pytest.mark.slow
def test_the_timer_of_pytest_timeout_stands_still(verify):
    source = """
        import signal
        import pytest
        from pytest_flux.plugin.features.verify.judge import Judge

        timers = []

        def answer(*arguments, original=Judge.answer, **keywords):
            timers.append(signal.getitimer(signal.ITIMER_REAL)[0])
            return original(*arguments, **keywords)

        Judge.answer = answer

        @pytest.fixture
        def check():
            yield
            before, *during = timers
            assert during == [0, 0]
            assert 0 < signal.getitimer(signal.ITIMER_REAL)[0] < before + 0.1

        def test_it(flux_instance, check):
            flux_instance.submit_mock("1h")
            timers.append(signal.getitimer(signal.ITIMER_REAL)[0])
    """
    verify(source, "-p", "pytest_timeout", "--timeout=100").assert_outcomes(passed=1)


@pytest.mark.system_flux
def test_a_job_manager_that_has_missed_the_removal_of_job_exec(system_flux, run, monkeypatch):
    """``--flux-verify`` checks all jobs even if the job manager has not noticed that job-exec was removed.

    Before flux-core 0.88, only the first job hits this race. The test forces it for every job and release.
    """
    monkeypatch.setenv("PATH", str(Path(system_flux).parent), prepend=":")
    source = """
        from pytest_flux.plugin.features.verify.judge import Judge

        def release(judge, *arguments, original=Judge._release):
            if judge._broker != "embedded":
                judge._flux.rpc("job-manager.exec-hello", {"service": "job-exec"}).get()
            return original(judge, *arguments)

        Judge._release = release

        def test_it(flux_instance):
            flux_instance.run("flux submit --cc=1-300 --urgency=0 --time-limit={cc}m true", check=True)
    """
    result = run(source, "--flux-verify")
    result.stdout.fnmatch_lines(["300 requests of 1 test agree with *; 0 not checked"])


@pytest.mark.slow
@pytest.mark.system_flux
def test_a_cancellation_that_overtakes_the_failed_start_request(system_flux, run, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(system_flux).parent), prepend=":")
    source = """
        import errno
        from pytest_flux.plugin.features.verify.judge import Judge

        def release(judge, *arguments, original=Judge._release):
            if judge._broker != "embedded":
                judge._flux.service_add("late")
                judge.is_late = True
                judge._flux.rpc("job-manager.exec-hello", {"service": "late"}).get()
            return original(judge, *arguments)

        def wait(judge, jobid, *names, original=Judge._wait, **keywords):
            if names == ("clean",) and vars(judge).pop("is_late", False):
                # The start request fails only now, after the cancellation.
                judge._flux.respond_error(judge._flux.request_recv(), errno.ENOSYS)
            return original(judge, jobid, *names, **keywords)

        Judge._release, Judge._wait = release, wait

        def test_it(flux_instance):
            flux_instance.run("flux submit --urgency=0 true", check=True)
    """
    result = run(source, "--flux-verify")
    result.stdout.fnmatch_lines(["1 request of 1 test agree* with *; 0 not checked"])


@pytest.mark.slow
def test_the_teardown_of_a_wide_fixture_is_checked(verify, tmp_path_factory):
    rundir = tmp_path_factory.mktemp("r")
    result = verify(f"""
        import pytest

        @pytest.fixture(scope="module")
        def flux(flux_instance_factory):
            yield (flux := flux_instance_factory(rundir="{rundir}"))
            flux.run("flux alloc -n1 flux run true", check=True)

        def test_it(flux):
            flux.run("flux run true", check=True)
    """)
    result.stdout.fnmatch_lines(["3 requests of 1 test agree with *; 0 not checked"])
    assert not (rundir / "submissions").exists()


_PIPELINE = "embedded/broker/jobs/pipeline.py"
BREAKAGES = {
    "queue limit": (_PIPELINE, "duration > limit or", "duration > 2 * limit or", "-t 3h"),
    "default": (_PIPELINE, 'system["duration"] = parse', 'system["duration"] = 2 * parse', "-n1"),
    "GPU count": ("protocol/jobspec.py", 'found["gpu"],', 'min(found["gpu"], 1),', "-q gpu -g2"),
    "exclusivity": ("embedded/broker/jobs/request.py", "exclusive)", "False)", "-N1 --exclusive"),
    "constraint": ("embedded/broker/jobs/request.py", "if constraint else None", "and None", "--requires=host:cpu5"),
}


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.parametrize("name", [pytest.param(name, marks=[NEEDS_GPUS] * ("GPU" in name)) for name in BREAKAGES])
def test_a_broken_embedded_broker_is_caught(system_flux, pytester, monkeypatch, name):
    file, right, wrong, options = BREAKAGES[name]
    path = shutil.copytree(Path(pytest_flux.__file__).parent, pytester.path / "copy" / "pytest_flux") / file
    pytester.makefile(".toml", site=SITE)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "--flux-verify",
        pytester.makepyfile(module(f"flux submit {options} true")),
    ]
    monkeypatch.setenv("PATH", str(Path(system_flux).parent), prepend=":")
    monkeypatch.setenv("PYTHONPATH", str(pytester.path / "copy"))
    assert subprocess.run(command).returncode == 0
    assert path.read_text().count(right) == 1
    path.write_text(path.read_text().replace(right, wrong))
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1
    assert "disagrees about 1 request" in done.stdout

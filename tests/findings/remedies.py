"""A test for each remedy that names a call or a setting, which ``test_remedies.py`` runs.

The name of a test is its code, followed by ``__`` and a variant. Its docstring quotes the remedy, which the test
applies if it should ``follow`` it. TimeoutError stands for a wait that does not end.
"""

# ruff: noqa: D400 - the docstrings are quotations

import multiprocessing
import os
import shutil
import subprocess
import sys
import time
from contextlib import nullcontext
from pathlib import Path

import psutil
import pytest

import pytest_flux.bindings
from pytest_flux.environment import login_node

pytestmark = pytest.mark.parametrize("follow", [False, True])
manual = pytest.mark.flux(clock="manual")


@pytest.fixture
def flux(flux_instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return flux_instance


@pytest.fixture
def outside(flux):
    """The tests that request this fixture run with ``--flux-environ=no``."""
    return flux


def finish(job, follow, state="SCHED"):
    """Check a job that the remedy has helped. Otherwise give up once it has reached the state that it stays in."""
    if not follow:
        job.wait(state)
        raise TimeoutError
    job.check()


def wait_until_asleep(name):
    deadline = time.monotonic() + 30
    while True:
        pid = Path("pid").read_text().strip() if Path("pid").exists() else ""
        is_asleep = pid and f"({name}) S" in Path(f"/proc/{pid}/stat").read_text()
        if is_asleep and Path(f"/proc/{pid}/wchan").read_text() != "0":
            return
        assert time.monotonic() < deadline
        time.sleep(0.01)


def batch(flux, text, *options, shell="bash"):
    flux.run(["flux", "batch", "-n1", *options], input=f"#!/bin/{shell}\n{text}\n", check=True)
    return flux.wait_all()[-1]


# -- the environment


def test_outside_environ(outside, monkeypatch, follow):
    """with flux_instance.environ():"""
    monkeypatch.setenv("PATH", "/nowhere")
    with outside.environ() if follow else nullcontext():
        subprocess.run(["flux", "uptime"], check=True)


def test_outside_environ__inside_the_block(flux, follow):
    """pass env=flux_instance.env"""
    with flux.environ():
        subprocess.run(["flux", "uptime"], env=flux.env if follow else {"PATH": "/nowhere"}, check=True)


def test_no_flux_uri(flux_instance_factory, follow):
    """role='owner'"""
    with flux_instance_factory(role="owner" if follow else "guest").environ():
        os.environ["FLUX_URI"]


def skip_without_bindings():
    try:
        pytest_flux.bindings.check()
    except ImportError as error:
        pytest.skip(str(error))


def test_no_bindings(flux, follow):
    """run the program inside `with flux_instance.environ():`"""
    skip_without_bindings()
    with flux.environ() if follow else nullcontext():
        done = subprocess.run([sys.executable, "-c", "import flux; flux.Flux"], capture_output=True)
        if not follow and b"libflux-core.so" not in done.stderr:
            pytest.skip("this Python can import flux by itself")
        done.check_returncode()


@pytest.mark.flux(role="guest")
def test_blocked_bindings(flux, follow):
    """keep the first entries of the PYTHONPATH"""
    skip_without_bindings()
    # A model of installed bindings, which connects to nothing.
    Path("installed/_flux").mkdir(parents=True)
    Path("installed/_flux/__init__.py").write_text(
        f"import os\nassert os.environ[{login_node.RETRIES!r}] == {login_node.BLOCKED!r}\n"
        "raise OSError(22, 'Unable to connect to Flux: Invalid argument')"
    )
    ours = flux.env["PYTHONPATH"]
    env = {**flux.env, "PYTHONPATH": f"{ours}:installed" if follow else f"installed:{ours}"}
    flux.run([sys.executable, "-c", "import flux; flux.Flux()"], env=env, check=True)


def test_no_jobs(outside, follow):
    """with flux_instance.environ():"""
    with outside.environ() if follow else nullcontext():
        if os.environ.get("FLUX_URI") != outside.uri:
            raise TimeoutError
        subprocess.run(["flux", "run", "true"], check=True)


def test_worker_without_instance(outside, follow):
    """create the pool inside `with flux_instance.environ():`"""
    with outside.environ() if follow else nullcontext():
        pool = multiprocessing.get_context("spawn").Pool(1)
    with pool, outside.environ():
        assert pool.apply(os.getenv, ["FLUX_URI"]) == outside.uri


def test_stale_worker(flux, follow):
    """after program(), create the pool inside `with flux_instance.environ():`"""
    if follow:
        flux.program("solver")
    with flux.environ():
        pool = multiprocessing.get_context("spawn").Pool(1)
    if not follow:
        flux.program("solver")
    with pool, flux.environ():
        pool.apply(int)


def test_unsplit_command(flux, follow):
    """['flux', 'uptime']"""
    flux.run(["flux", "uptime"] if follow else ["flux uptime"], check=True)


def test_unread_pipe(flux, request, follow):
    """communicate()"""
    Path("output").write_bytes(bytes(2**21))
    tool = subprocess.Popen("echo $$ >pid; exec cat output", shell=True, stdout=subprocess.PIPE)
    request.addfinalizer(tool.wait)
    request.addfinalizer(tool.stdout.close)
    if not follow:
        wait_until_asleep("cat")
        raise TimeoutError
    tool.communicate()


def test_unused_instance(flux_instance, follow):
    """use the result of the call"""
    other = flux_instance(cores=1)
    (other if follow else flux_instance).submit(["true"]).check()


# -- jobs that fail or do not finish


def test_unsatisfiable(flux_instance_factory, follow):
    """cores="""
    flux_instance_factory(cores=2 if follow else 1).submit(["true"], cores_per_task=2).check()


def test_job_held(flux, follow):
    """`flux job urgency"""
    job = flux.submit(["true"], urgency=0)
    if follow:
        flux.run(f"flux job urgency {job} default", check=True)
    finish(job, follow)


def test_queue_stopped(flux, follow):
    """flux_instance.start_queue()"""
    flux.stop_queue()
    job = flux.submit(["true"])
    if follow:
        flux.start_queue()
    finish(job, follow)


def test_nodes_unavailable(flux, follow):
    """undrain(RANKS)"""
    flux.drain(0)
    job = flux.submit(["true"])
    if follow:
        flux.undrain(0)
    finish(job, follow)


def test_nodes_unavailable__in_a_recovery(flux, flux_instance_factory, follow):
    """attrs={'content.restore': DUMP}"""
    flux.dump(dump := os.path.abspath("dump.tar"))
    flux.stop()
    again = flux_instance_factory(**({"attrs": {"content.restore": dump}} if follow else {"recovery": dump}))
    finish(again.submit(["true"]), follow)


@pytest.mark.flux(cores=1)
def test_resources_busy(flux, follow):
    """use `flux batch`"""
    script = "flux submit true && touch submitted && flux queue drain"
    flux.run(["flux", *(["batch", "-n1", "--wrap"] if follow else ["submit", "sh", "-c"]), script], check=True)
    while not Path("submitted").exists():
        time.sleep(0.01)
    finish(flux.jobs[-1], follow)


def test_awaiting_input(flux, follow):
    """input="""
    job = flux.submit("echo $$ >pid; exec cat", input="/dev/null" if follow else None)
    if not follow:
        wait_until_asleep("cat")
    finish(job, follow, "RUN")


def test_background_process(flux, follow):
    """redirect its output and pass -o pmi=off"""
    script = "(while kill -0 $$; do sleep 0.01; done; exec sleep 1h) >/dev/null 2>&1 & echo $! >pid"
    flux.run(["flux", "submit", *["-o", "pmi=off"] * follow, "sh", "-c", script], check=True)
    if not follow:
        wait_until_asleep("sleep")
    finish(flux.jobs[0], follow, "RUN")


def test_no_job_services(flux_instance_factory, follow):
    """personality='full' or 'job'"""
    flux = flux_instance_factory(personality="job" if follow else "kvs", pedantic=True)
    if flux.run("flux run true").returncode:
        raise TimeoutError


@pytest.mark.flux(conf={"fake-resources": {"nnodes": 32, "cores-per-node": 96}})
def test_job_limit(flux, follow):
    """make a stand-in (flux_instance.program) the job's command"""
    if follow:
        flux.program("true")
    assert flux.submit(["true"], num_tasks=2000).wait() == (0 if follow else 1)


def test_mpi_mismatch(flux_instance_factory, tmp_path, monkeypatch, follow):
    """the job has an OMPI_* variable"""
    if not shutil.which("cc"):
        pytest.skip("needs a C compiler")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    flux = flux_instance_factory()
    # A model of Open MPI 4, which loads the library that this variable names.
    script = 'test -f "$FLUX_PMI_LIBRARY_PATH" || { echo "PMI_Init [pmix_flux.c:389]" >&2; exit 1; }'
    options = ["--env=-*", "--env=PATH=/nowhere", *["--env=OMPI_MCA_pmix=flux"] * follow]
    flux.run(["flux", "submit", *options, "/bin/sh", "-c", script], check=True)
    flux.jobs[0].check()


@pytest.mark.flux(conf={"fake-resources": {"nnodes": 8}})
def test_system_limit(flux, follow):
    """raise the limit"""
    flux.submit(["true"]).check()
    broker = psutil.Process(flux.brokers[0].pid)
    limits = broker.rlimit(psutil.RLIMIT_NOFILE)
    broker.rlimit(psutil.RLIMIT_NOFILE, (broker.num_fds() + (200 if follow else 20), limits[1]))
    flux.submit(["true"], nodes=8).check()


# -- what flux-core handles differently


def test_flux_pitfall__host_as_property(flux_instance_factory, follow):
    """write host:n1"""
    flux = flux_instance_factory(hosts="n1")
    flux.run(f"flux run --requires={'host:' * follow}n1 true", check=True)


def test_flux_pitfall__changed_config(flux_instance_factory, monkeypatch, follow):
    """needs `flux module reload resource`"""
    # After a few seconds, the watch for stuck tests would use the resource module.
    monkeypatch.setattr("pytest_flux.plugin.features.stuck.progress.measure", lambda _: None)
    flux = flux_instance_factory(size=2)
    flux.rpc("config.load", {"resource": {"exclude": "1"}})
    if follow:
        flux.run("flux module remove sched-simple && flux module reload resource", check=True)
        flux.run("flux module load sched-simple", check=True)
    assert flux.rpc("resource.status")["exclude"] == "1"


# -- virtual time


def test_real_time_wait(flux_instance_factory, follow):
    """clock='manual'), and wait with wait_all()"""
    flux = flux_instance_factory(clock="manual" if follow else None)
    job = flux.submit_mock("2h")
    if follow:
        flux.wait_all()
    finish(job, follow, "RUN")


@manual
def test_clock_stopped(flux, follow):
    """with flux_instance.clock.follow():"""
    with flux.clock.follow() if follow else nullcontext():
        finish(flux.submit_mock("2h"), follow, "RUN")


@pytest.mark.flux(clock="auto")
def test_timeout_expired(flux, follow):
    """use /usr/bin/timeout"""
    if not os.path.exists("/usr/bin/timeout"):
        pytest.skip("needs /usr/bin/timeout")
    flux.run(["/usr/bin/timeout" if follow else "timeout", "10m", "flux", "run", "sleep", "1h"], check=True)


@manual
def test_clock_jumped(flux, follow):
    """use the `timeout` on PATH"""
    if not os.path.exists("/usr/bin/timeout"):
        pytest.skip("needs /usr/bin/timeout")
    flux.submit(["timeout" if follow else "/usr/bin/timeout", "2h", "sleep", "1h"])
    flux.wait_all()[0].check()


@manual
def test_python_off_clock(flux, follow):
    """follow(processes=True)"""
    with flux.clock.follow(processes=follow):
        flux.submit([sys.executable, "-c", "pass"]).check()
    assert follow


@manual
def test_clock_held(flux, follow):
    """use the `sleep` on PATH"""
    job = flux.submit("echo $$ >pid; exec " + ("sleep 1h" if follow else "tail -f /dev/null"))
    if follow:
        flux.wait_all()
    else:
        wait_until_asleep("tail")
    finish(job, follow, "RUN")


@pytest.fixture
def _following(flux, follow):
    """A block that is still open when the test is examined, as it is during a stall."""
    with flux.clock.follow(stretch="5s" if follow else False):
        yield


@pytest.mark.flux(clock="manual", findings="ignore:waits-stretched")
@pytest.mark.usefixtures("_following")
def test_clock_crawls(flux, follow):
    """pass stretch="5s" to follow()"""
    job = flux.submit_mock("10m")
    job.wait("RUN")
    for _ in range(300):
        time.sleep(1)
    if job.status != "COMPLETED":
        raise TimeoutError


@manual
def test_waits_stretched(flux, follow):
    """test such limits without stretch"""
    with flux.clock.follow(stretch=False if follow else "5s"):
        for _ in range(150):
            time.sleep(1)


# -- scripts and stand-ins


def test_missing_program(flux, follow):
    """flux_instance.program('solver')"""
    if follow:
        flux.program("solver")
    flux.submit(["solver"]).check()


def test_shell_error(flux, follow):
    """flux_instance.program('solver')"""
    if follow:
        flux.program("solver")
    batch(flux, "solver; true").check()


def test_step_failed(flux, follow):
    """`flux queue drain`"""
    batch(flux, "flux submit sleep 0.1; flux queue drain" if follow else "flux submit sleep 1h").check()


def test_step_failed__on_purpose(flux, follow):
    r"""ignore='\\(sleep\\) was canceled'"""
    batch(flux, "flux cancel $(flux submit sleep 1h)").check(ignore=[r"\(sleep\) was canceled"] * follow)


def test_shell_unwatched(flux, follow):
    """put them in a script file"""
    Path("lines.sh").write_text("true; true")
    batch(flux, "bash lines.sh" if follow else "bash -c 'true; true'").check(strict=True)


def test_shell_unwatched__with_a_trap(flux, follow):
    """add `set -e` to the script, and then pass ignore='not fully watched'"""
    job = batch(flux, "set -e\n" * follow + 'on() { trap "$@"; }\non : ERR\ntrue')
    job.check(strict=True, ignore=["not fully watched"] * follow)


def test_stderr_unchecked(flux, follow):
    """--error=PATH"""
    # This is more than the broker's copy holds.
    script = "head -c 9437184 /dev/zero; rm out"
    flux.run(["flux", "run", "--output=out", *["--error=err"] * follow, "sh", "-c", script], check=True)
    flux.jobs[0].check()


def test_stderr_ambiguous(flux, follow):
    """LC_ALL=C.UTF-8"""
    flux.program("zsh", stderr="progress\n")
    flux.submit(["zsh", "-c", "solver"], env={"LC_ALL": "C.UTF-8" if follow else "de_DE.UTF-8"}).check()


def test_stand_in_missed(flux, follow):
    """call program() before the job is submitted"""
    if follow:
        flux.program("true")
    job = flux.submit(["true"], urgency=0)
    if not follow:
        flux.program("true")
    flux.run(f"flux job urgency {job} default", check=True)
    job.check()


def test_stand_in_bypassed__in_a_script(flux, follow):
    """use its .path"""
    Path("solver").symlink_to("/bin/true")
    solver = flux.program("solver")
    flux.submit(f"true; {solver.path if follow else './solver'}").check()


def test_stand_in_bypassed(flux, follow):
    """call flux_instance.program('./solver')"""
    Path("solver").symlink_to("/bin/true")
    flux.program("./solver" if follow else "solver")
    flux.submit(["./solver"]).check()


def test_site_setting(flux_instance_factory, tmp_path, follow):
    """name it in cluster="""
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/nodes.toml").write_text('resource.config = [{hosts = "n1", cores = "0"}]')
    (more := tmp_path / "more.toml").write_text('policy.limits.duration = "1h"')
    flux_instance_factory(cluster=(tmp_path, more) if follow else tmp_path).getattr("rank")


def test_site_count(flux_instance_factory, tmp_path, follow):
    """write cores = "0-95"""
    (tmp_path / "site.toml").write_text(f'resource.config = [{{hosts = "n1", cores = "{"0-95" if follow else 96}"}}]')
    flux_instance_factory(cluster=tmp_path / "site.toml").submit_mock(
        0.001, cores_per_task=96 if follow else 1
    ).check()


# -- fixtures with a wide scope

following = pytest_flux.flux_instance(scope="module")


@pytest.fixture(scope="module")
def unreachable(flux_instance_factory):
    return flux_instance_factory()


@pytest.fixture(scope="module")
def submitted(following):
    following.submit(["false"])
    return following.wait_all()


def test_fixture_jobs_omitted(following, submitted, follow):
    """let the fixture return the instance's `jobs` or `wait_all()`"""
    assert len(submitted if follow else following.wait_all()) == follow


@pytest.mark.flux(cores=3)
def test_marker_ignored(request, follow):
    """pytest_flux.flux_instance(scope=...)"""
    request.getfixturevalue("following" if follow else "unreachable")


# -- the sandbox


@pytest.fixture
def sandbox(flux_instance_factory):
    """The first argument of the tests that need bubblewrap."""
    return flux_instance_factory


def test_ran_in_tmp(sandbox, follow):
    """name it in sandbox="""
    sandbox(sandbox="/p/scratch" if follow else True).submit(["true"], cwd="/p/scratch").check()


def test_write_refused(sandbox, follow):
    """name it in sandbox="""
    site = sandbox(sandbox="/p" if follow else "/p/scratch")
    site.submit("LC_ALL=C mkdir /p/other; true", cwd="/p").check()


def test_stand_in_unused(sandbox, follow):
    """unless sandbox= names a directory that contains it"""
    site = sandbox(sandbox="/p/bin" if follow else True)
    solver = site.program("/p/bin/solver")
    site.submit("/p/$(echo bin/solver) 2>/dev/null; true", cwd="/tmp").wait()
    assert solver.calls


def test_output_protected(sandbox, pytestconfig, follow):
    """name that directory in sandbox_copy="""
    (logs := pytestconfig.rootpath / "logs").mkdir(exist_ok=True)
    site = sandbox(**({"sandbox_copy": logs} if follow else {"sandbox": True}))
    site.submit(["true"], cwd=logs, output="out").check()


def test_shell_error__of_a_path(sandbox, follow):
    """flux_instance.program('/usr/bin/site-tool') creates this file if sandbox= names '/usr/bin'"""
    site = sandbox(sandbox="/usr/bin" if follow else True)
    if follow:
        site.program("/usr/bin/site-tool")
    batch(site, "/usr/bin/site-tool; true", "--cwd=/tmp").check()


def test_shell_error__of_the_path_of_flux(sandbox, follow):
    """(flux_instance.path('/usr/bin') / 'flux').symlink_to(shutil.which('flux', path=flux_instance.env['PATH']))"""
    if os.path.lexists("/usr/bin/flux"):
        pytest.skip("this machine has the file")
    site = sandbox(sandbox="/usr/bin" if follow else True)
    if follow:
        (site.path("/usr/bin") / "flux").symlink_to(shutil.which("flux", path=site.env["PATH"]))
    job = batch(site, "/usr/bin/flux run true; true", "--cwd=/tmp")
    job.check()
    assert len(job.jobs) == 1


def test_missing_program__flux(sandbox, follow):
    """name '/p/bin' in sandbox= and add a link"""
    site = sandbox(sandbox="/p/bin" if follow else True)
    if follow:
        (site.path("/p/bin") / "flux").symlink_to(shutil.which("flux", path=site.env["PATH"]))
    site.submit(["/p/bin/flux", "uptime"], cwd="/tmp").check()

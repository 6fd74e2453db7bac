"""A test for each remedy that names a call or a setting, which ``test_remedies.py`` runs.

The name of a test is its code, followed by ``__`` and a variant. Its docstring quotes the remedy, which the test
applies if it should ``follow`` it. TimeoutError stands for a wait that does not end.
"""

# ruff: noqa: D400 - the docstrings are quotations

import os
import shutil
import subprocess
import sys
import time
from contextlib import nullcontext
from pathlib import Path

import pytest

import pytest_flux

pytestmark = pytest.mark.parametrize("follow", [False, True])
manual = pytest.mark.flux(clock="manual")


@pytest.fixture
def flux(flux_instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return flux_instance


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


def test_outside_environ(flux, monkeypatch, follow):
    """with flux_instance.environ():"""
    monkeypatch.setenv("PATH", "/nowhere")
    with flux.environ() if follow else nullcontext():
        subprocess.run(["flux", "uptime"], check=True)


def test_outside_environ__inside_the_block(flux, follow):
    """pass env=flux_instance.env"""
    with flux.environ():
        subprocess.run(["flux", "uptime"], env=flux.env if follow else {"PATH": "/nowhere"}, check=True)


def test_no_flux_uri(flux_instance_factory, follow):
    """role='owner'"""
    with flux_instance_factory(role="owner" if follow else "guest").environ():
        os.environ["FLUX_URI"]


def test_no_bindings(flux, follow):
    """run the program inside `with flux_instance.environ():`"""
    pytest.importorskip("ply")
    with flux.environ() if follow else nullcontext():
        done = subprocess.run([sys.executable, "-c", "import flux; flux.Flux"], capture_output=True)
        if not follow and b"libflux-core.so" not in done.stderr:
            pytest.skip("this Python can import flux by itself")
        done.check_returncode()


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


def test_stand_in_bypassed(flux, follow):
    """call flux_instance.program('./solver')"""
    Path("solver").symlink_to("/bin/true")
    flux.program("./solver" if follow else "solver")
    flux.submit(["./solver"]).check()


def test_saved_jobs_omitted(flux, flux_instance_factory, follow):
    """`client.jobs.list()`, and pass an id to `job()`"""
    flux.submit(["true"]).wait()
    flux.dump("dump.tar")
    saved = flux_instance_factory(recovery=os.path.abspath("dump.tar"))
    jobs = [saved.job(each["id"]) for each in saved.client.jobs.list()] if follow else saved.jobs
    assert len(jobs) == follow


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

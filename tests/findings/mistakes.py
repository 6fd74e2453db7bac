"""A test for each code, which ``test_mistakes.py`` runs. It makes the mistake if ``wrong``, and else nearly does.

The name of a test is its code, followed by ``__`` and a variant. TimeoutError stands for a wait that does not end.
"""

import concurrent.futures
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import faults

pytestmark = pytest.mark.parametrize("wrong", [True, False])
manual = pytest.mark.flux(clock="manual")


@pytest.fixture
def flux(flux_instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return flux_instance


@pytest.fixture
def spawn():
    processes = []

    def start(command, **options):
        processes.append(subprocess.Popen(f"echo $$ >pid; exec {command}", shell=True, **options))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def give_up_when(state):
    """Wait until the process in the file ``pid`` has this name and state."""
    until(lambda: Path("pid").exists() and Path("pid").read_text())
    until(lambda: state in Path(f"/proc/{int(Path('pid').read_text())}/stat").read_text())
    if state.endswith("S"):
        # On a busy machine, Linux keeps a sleeping process on the run queue for a while, and hides its wait.
        until(lambda: Path(f"/proc/{int(Path('pid').read_text())}/wchan").read_text() != "0")
    raise TimeoutError


def give_up(job, state=None):
    job.wait(state)
    raise TimeoutError


# -- jobs that have failed


def test_job_failed(flux, wrong):
    flux.submit(["false" if wrong else "true"]).wait()
    flux.run("flux submit -q absent true")
    raise TimeoutError


def test_job_failed__unless_it_was_retried(flux, wrong):
    flux.submit(["false"]).wait()
    give_up(flux.submit(["true" if wrong else "false"], urgency=0), "SCHED")


def test_job_failed__before_its_dependent(flux, wrong):
    first = flux.submit(["false" if wrong else "true"], urgency=0)
    flux.run(f"flux submit --dependency=afterok:{first} true && flux job urgency {first} 16", check=True)
    give_up(flux.jobs[1])


@manual
def test_rejected_submission(flux, wrong):
    flux.run(f"flux submit -t {'03:00:00' if wrong else '3h'} true")
    give_up(flux.submit(["false"]))


def test_unsatisfiable(flux, wrong):
    flux.submit(["true"], nodes=1 + wrong).wait()
    print("unsatisfiable request")
    pytest.fail("unsatisfiable request")


@manual
def test_time_limit(flux, wrong):
    flux.submit_mock("2h", time_limit="1h" if wrong else "3h")
    give_up(flux.wait_all()[0])


def test_dependency_failed(flux, wrong):
    first = flux.submit(["true"], urgency=0)
    scheme = "afternotok" if wrong else "afterok"
    flux.run(f"flux submit --dependency={scheme}:{first} true && flux job urgency {first} 16", check=True)
    give_up(flux.jobs[1])


def test_job_canceled(flux, wrong):
    job = flux.submit(["false"], urgency=0 if wrong else 16)
    if wrong:
        job.cancel()
    give_up(job)


def test_mpi_mismatch(flux, wrong):
    give_up(flux.submit(f"echo No PMIx server was reachable >&{1 + wrong}; exit 1"))


# -- jobs that do not finish


def test_job_held(flux, wrong):
    flux.stop_queue()
    give_up(flux.submit(["true"], urgency=int(not wrong), name="held because its urgency is 0"), "SCHED")


def test_queue_stopped(flux, wrong):
    flux.stop_queue() if wrong else flux.drain(0, "queue default is stopped")
    give_up(flux.submit(["true"]), "SCHED")


@pytest.mark.flux(size=2)
def test_nodes_unavailable(flux, wrong):
    flux.drain(1)
    flux.submit(["sleep", "inf"], nodes=1, exclusive=True).wait("RUN")
    give_up(flux.submit(["true"], nodes=1 + wrong), "SCHED")


def test_resources_busy(flux, wrong):
    flux.submit(["sleep", "inf"], nodes=1, exclusive=True).wait("RUN")
    give_up(flux.submit(["true"], urgency=16 * wrong), "SCHED")


@pytest.mark.flux(
    conf={"job-manager": {"plugins": [{"load": "perilog.so"}], "prolog": {"command": ["sleep", "inf"]}}}
)
def test_job_pending(flux, wrong):
    flux.submit(["true"], urgency=16 * wrong).wait_event("prolog-start" if wrong else "priority")
    raise TimeoutError


def test_job_running(flux, wrong):
    flux.submit(f"echo $$ >pid; exec sleep {'inf' if wrong else '1h'}")
    give_up_when("(sleep) S")


def test_real_time_wait(flux, wrong):
    flux.submit(f"echo $$ >pid; exec sleep {3600 if wrong else 15}")
    give_up_when("(sleep) S")


def test_real_time_wait__of_a_stand_in(flux, wrong):
    solver = flux.program("solver", takes=3600 * wrong)
    flux.submit("solver; touch done; sleep inf")
    until(lambda: solver.calls if wrong else os.path.exists("done"))
    raise TimeoutError


def test_awaiting_input(flux, wrong):
    flux.submit(f"{'' if wrong else 'sleep inf | '}sh -c 'echo $$ >pid; exec cat'")
    give_up_when("(cat) S")


def test_awaiting_input__in_a_step(flux, wrong):
    step = f"flux submit sh -c 'echo $$ >pid; exec tail {'' if wrong else '-f /dev/null'}'"
    flux.run(["flux", "batch", "-n1", "--wrap", f"{step}; flux queue drain"], check=True)
    give_up_when("(tail) S")


def test_awaiting_input__in_a_script(flux, wrong):
    flux.run(["flux", "batch", "-n1", "--wrap", f"echo $$ >pid; exec tail {'' if wrong else '-f pid'}"], check=True)
    give_up_when("(tail) S")


def test_background_process(flux, wrong):
    orphan = "while kill -0 $$; do sleep 0.01; done; " * wrong
    flux.submit(f"({orphan}exec sleep 1h) & echo $! >pid; {'' if wrong else 'wait'}")
    give_up_when("(sleep) S")


# -- bugs of tools


def test_unread_pipe(flux, spawn, wrong):
    Path("output").write_bytes(bytes(2**21 if wrong else 10))
    spawn("tail -f output", stdout=subprocess.PIPE)
    give_up_when("(tail) S")


def test_process_blocked(flux, spawn, wrong):
    os.mkfifo("fifo")
    if not wrong:
        os.open("fifo", os.O_RDWR)
    spawn("cat fifo")
    give_up_when("(cat) S")


def test_program_failed(flux, spawn, wrong):
    tool = {"process": spawn(f"sh -c 'exit {int(wrong)}'")}  # noqa: F841 - the waiting code refers to it
    give_up_when("(sh) Z")


def test_program_failed__without_a_reference(flux, wrong):
    subprocess.Popen(f"echo $$ >pid; until [ -f go ]; do sleep 0.01; done; exit {int(wrong)}", shell=True)
    Path("go").touch()
    give_up_when("(sh) Z")


def test_program_failed__unchecked(flux, wrong):
    flux.run("false" if wrong else "true")
    raise AssertionError


def test_thread_died(flux, wrong):
    monitor = threading.Thread(target=int if wrong else sys.exit, args=["RUN"])
    monitor.start()
    monitor.join()
    give_up(flux.submit(["true"]))


def test_thread_died__in_a_tool(flux, wrong):
    def interrupt(*_):
        raise TimeoutError

    # Once the pipe has taken the padding, the test has read what came before it.
    tool = f"""if True:
        import os, signal, sys, threading
        monitor = threading.Thread(target={"int" if wrong else "str"}, args=["RUN"])
        monitor.start()
        monitor.join()
        print(" " * 2**21, file=sys.stderr)
        os.kill({os.getpid()}, signal.SIGUSR1)
        signal.pause()
        """
    signal.signal(signal.SIGUSR1, interrupt)
    flux.run([sys.executable, "-c", tool])


def test_thread_finished(flux, request, wrong):
    request.addfinalizer((done := threading.Event()).set)
    monitor = threading.Thread(target=int if wrong else done.wait)
    monitor.start()
    monitor.join(None if wrong else 0)
    give_up(flux.submit(["true"]))


def test_future_failed(flux, wrong):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        futures = [pool.submit(int, "RUN" if wrong else "1")]  # noqa: F841 - the waiting code refers to them
    give_up(flux.submit(["true"]))


def test_exception_logged(flux, wrong):
    logging.getLogger("tool").warning("in a callback: %s", KeyError("RUN") if wrong else "retrying")
    raise TimeoutError


@manual
def test_program_crashed(flux, wrong):
    with flux.clock.follow(processes=True):
        flux.run([sys.executable, "-c", "raise " + ("KeyError" if wrong else "SystemExit(1)")])
    raise TimeoutError


@pytest.mark.flux(stall_timeout=1)
def test_deadlock(flux, wrong):
    with (lock := threading.Lock()):
        lock.acquire(timeout=-1 if wrong else 60)


def test_retried(flux, wrong):
    flux.run(f"flux submit -q absent true || flux run {'true' if wrong else 'echo'}", check=True)
    raise AssertionError


@manual
def test_step_starved(flux, wrong):
    flux.program("solver", takes="2h")
    # A pending `flux run` would outlive its broker, and sometimes add the finding command-failed.
    script = f"flux submit {'sleep inf' if wrong else 'solver'}; flux submit true; flux queue drain"
    flux.run(["flux", "batch", "-n1", "-t1h", "--wrap", script], check=True)
    give_up(flux.wait_all()[0])


def test_awaiting_input__of_a_stand_in(flux, wrong):
    solver = flux.program("solver", reads_stdin=wrong, takes="1h")
    flux.submit(["solver"])
    until(lambda: any(each.is_awaited == wrong for each in solver._inputs))
    raise TimeoutError


def test_all_jobs_completed(flux, wrong):
    flux.submit(["true"]).wait()
    give_up(flux.submit(["true"])) if wrong else give_up(flux.submit(["sleep", "inf"]), "RUN")


def test_no_jobs(flux, wrong):
    if not wrong:
        flux(size=1).submit(["true"]).wait()
    raise TimeoutError


def test_no_job_services(flux, wrong):
    flux.run(f"flux module remove {'job-list' if wrong else 'cron'}", check=True)
    raise TimeoutError


def test_no_response(flux, request, wrong):
    flux.brokers[0].stop()
    request.addfinalizer(flux.brokers[0].cont) if wrong else flux.brokers[0].cont()
    raise TimeoutError


# -- errors


def test_outside_environ(flux, wrong):
    subprocess.run(["flux"], env={"PATH": "/nowhere"}) if wrong else Path("flux").read_text()


def test_outside_environ__unchecked(flux, wrong):
    done = subprocess.run("flux jobs" if wrong else "echo flux: not found >&2", shell=True, env={"PATH": "/nowhere"})
    assert done.stdout


def test_no_bindings(flux, wrong):
    flux.run([sys.executable, "-IS", "-c", "import flux" if wrong else "import fluxion"], check=True)


@pytest.mark.flux(role="guest")
def test_blocked_bindings(flux, wrong):
    raise (OSError if wrong else AssertionError)(22, "Unable to connect to Flux: Invalid argument")


def test_unsplit_command(flux, wrong):
    flux.run(["flux jobs -a" if wrong else "absent"])


# -- virtual time


@manual
def test_clock_stopped(flux, wrong):
    with flux.environ() if wrong else flux.clock.follow():
        give_up(flux.submit_mock("2h"), "RUN")


@manual
def test_virtual_timeout(flux, wrong):
    with flux.clock.follow() if wrong else flux.environ():
        give_up(flux.submit_mock("2h"), "RUN")


@manual
def test_clock_held(flux, wrong):
    flux.submit(f"echo $$ >pid; exec tail -f {'/dev/null' if wrong else 'pid'}")
    give_up_when("(tail) S")


@pytest.mark.flux(clock="auto")
def test_timeout_expired(flux, wrong):
    give_up(flux.submit(f"timeout {'1m' if wrong else '2h'} sleep 1h"))


@manual
def test_python_off_clock(flux, wrong):
    assert not flux.submit([sys.executable, "-V"] if wrong else ["echo", "python"]).wait()


# -- stand-ins, and notices


def test_stand_in_unused(flux, wrong):
    flux.program("solver")
    assert not flux.submit(["true" if wrong else "solver"]).wait()


@pytest.fixture
def real_solver(flux):
    flux.program("solver")
    Path("solver").symlink_to("/bin/true")


def test_stand_in_bypassed(flux, real_solver, wrong):
    flux.submit("APPS=$PWD\n$APPS/solver" if wrong else "if false; then solver; fi # ./solver").check()


def test_stand_in_bypassed__beside_a_call(flux, real_solver, wrong):
    flux.submit(["solver"]).check()
    flux.submit("PATH=$PWD:$PATH; " + ("X=1 solver" if wrong else "echo 'done; solver'")).check()


def test_stand_in_bypassed__by_a_setup_file(flux, real_solver, wrong):
    Path("setup").write_text("PATH=$PWD:$PATH")
    flux.submit(". ./setup; " + ("solver" if wrong else "true || solver")).check()


def test_not_portable(flux_instance_factory, wrong):
    flux = flux_instance_factory(conf={"pytest-flux": {"flux-version": "0.80.0"}})
    flux.run(f"flux run {'' if wrong else '--'} true --task one", check=True)


@pytest.fixture
def site(tmp_path, flux_instance_factory):
    def start(more=""):
        (tmp_path / "site.toml").write_text(f'[[resource.config]]\nhosts = "n[1-2]"\ncores = "0"\n{more}')
        return flux_instance_factory(cluster=tmp_path / "site.toml")

    return start


def test_needs_owner(site, wrong):
    site("[access]\nallow-guest-user = true").run(f"flux submit --urgency={16 + wrong} true", check=True)


def test_site_setting(site, wrong):
    site("[job-manager]\n" + 'plugins = [{load = "mf_priority.so"}]' * wrong).kvs.get("resource.R")


reused = pytest_flux.flux_instance(scope="module")


def test_leaked_state(reused, wrong):
    reused.drain(0)
    if not wrong:
        reused.undrain(0)


@manual
def test_missed_fault(flux, wrong):
    flux.faults.add(faults.stop_queue(at="1h"))
    flux.clock.advance("1m" if wrong else "2h")


def test_output_omitted(flux, wrong):
    output = flux.submit("echo Error >&2", output="out", error=None if wrong else "err").output()
    assert (b"Error" not in output.stderr) == wrong


def test_internal_error(flux, monkeypatch, wrong):
    if wrong:
        monkeypatch.setattr("pytest_flux.plugin.features.causes.jobs.some_jobs", None)
    raise AssertionError

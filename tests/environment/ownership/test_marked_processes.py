"""Bystanders that have the mark of a test, a session or a call of ``run()``, or a similar one."""

import os
import shlex
from contextlib import suppress
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.environment.ownership.process import identify
from pytest_flux.environment.ownership.rule import BESIDE, STARTED_BY, Owner
from pytest_flux.instance.program_tree import ending_descendants
from pytest_flux.plugin.instances.sharing.marks import Marks
from pytest_flux.system.process_table import descendants
from tests.environment.ownership.processes import BELOW_SERVER, CHILD, PROGRAM, end, needs_names, start

__all__ = ["start"]

VALUE = f"{os.getpid()}x"
MARKS = [f"MARK={VALUE}"]


def test_a_process_that_is_older_than_the_mark_is_spared(start):
    older, ours = start(MARK=VALUE), start(MARK=VALUE)
    assert Owner(MARKS).find({older.pid}) == {ours.process: BESIDE}


def test_the_starter_and_its_ancestors_are_spared(start):
    child = start(f'exec env "$@" sh -c {shlex.quote(BELOW_SERVER)}', MARK=VALUE)
    assert Owner(MARKS, starter=child.shell.pid).find() == {child.process: BESIDE}
    assert Owner(MARKS, starter=child.pid).find() == {}


def test_a_child_that_has_dropped_the_mark_is_spared(start):
    child = start(f'exec env "$@" sh -c {shlex.quote(BELOW_SERVER)} sh MARK=', MARK=VALUE)
    owner = Owner(MARKS)
    assert (owner.place_of(child.shell.pid), owner.place_of(child.pid)) == (BESIDE, None)


@pytest.mark.parametrize(
    "arguments",
    [
        "-c 'from multiprocess.spawn import spawn_main'",
        "-c 'from billiard.spawn import spawn_main'",
        "-m loky.backend.popen_loky_posix",
        "-m joblib.externals.loky.backend.popen_loky_posix",
    ],
)
def test_the_workers_of_third_party_pools_are_spared(start, arguments):
    start(f"{CHILD} python {arguments}", MARK=VALUE)
    ours = start(f"{CHILD} python -m tool", MARK=VALUE)
    assert Owner(MARKS).find() == {ours.process: BESIDE}


@needs_names
@pytest.mark.parametrize(("rundir", "place"), [("/own", BESIDE), ("/enclosing", None)])
def test_what_an_enclosing_broker_runs_for_flux_exec_is_spared(start, rundir, place):
    broker = f"printf flux-broker >/proc/self/comm; {PROGRAM} | cat; true"
    program = start(broker, MARK=VALUE, FLUX_URI=f"local://{rundir}/local-0")
    [sibling] = set(descendants(program.shell.pid)) - {program.pid}
    assert Owner(MARKS, ["/own"], starter=sibling).place_of(program.pid) == place


def test_giving_up_spares_jobs_and_the_programs_of_other_calls(start):
    environ = {"FLUX_URI": "local:///own/local-0"}
    with ending_descendants(environ) as marked:
        other = start(**marked)
    with suppress(TimeoutError), ending_descendants(environ) as marked:
        ours, job = start(**marked), start(**marked, FLUX_JOB_TMPDIR="/own/jobtmp-0-f1")
        raise TimeoutError
    assert (ours.is_alive(), job.is_alive(), other.is_alive()) == (False, True, True)


@pytest.mark.parametrize(
    ("value", "survives"),
    [
        pytest.param("{pid}-fixture", False, id="of a fixture"),
        pytest.param("{pid}-session", True, id="of the session"),
        pytest.param("{pid}0-test", True, id="of another pytest"),
    ],
)
def test_a_test_takes_over_only_the_mark_of_its_fixtures(start, pytestconfig, monkeypatch, value, survives):
    marks = Marks(pytestconfig)
    marks.of_session = f"{os.getpid()}-session"
    with monkeypatch.context() as patch:
        patch.setenv(STARTED_BY, value.format(pid=os.getpid()))
        marks.switch_to(None)
        program = start(**{STARTED_BY: os.environ[STARTED_BY]})
    marks.close()
    assert program.is_alive() == survives


@pytest.fixture
def outlives_session(pytester, run_pytest):
    """Run a session that starts a daemon and then forks, and return whether the daemon is left."""
    pytester.makepyfile("""
        import atexit, os, pathlib, subprocess
        from pytest_flux.system.process_table import has_exited

        def test_it():
            subprocess.run("sleep 100 & echo $! >pid", shell=True)
            if not (child := os.fork()):
                atexit._run_exitfuncs()
                os._exit(0)
            os.waitpid(child, 0)
            assert not has_exited(int(pathlib.Path("pid").read_text()))
    """)

    def outlives_session(option):
        result = run_pytest("--flux-environ=session", option)
        daemon = identify(int(Path("pid").read_text()))
        is_left = daemon.is_running()
        end(daemon)
        result.assert_outcomes(passed=1)
        return is_left

    return outlives_session


@pytest.mark.slow
def test_the_programs_of_a_session_end_with_pytest_but_not_with_its_fork(outlives_session):
    assert not outlives_session("--flux-broker=embedded")


@pytest.mark.slow
def test_the_programs_of_an_attached_session_outlive_pytest(outlives_session):
    with pytest_flux.start(broker="embedded") as flux:
        assert outlives_session(f"--flux-uri={flux.uri}")


@pytest.mark.slow
def test_a_timeout_ends_a_program_that_imitates_a_job(tmp_path):
    script, environ = "(sleep 30; echo survived) & wait", {"FLUX_JOB_TMPDIR": str(tmp_path)}
    reader, writer = os.pipe()
    with pytest_flux.start(broker="embedded") as flux, open(reader, "rb", buffering=0) as pipe:
        with open(writer, "wb"), pytest.raises(pytest_flux.ProgramTimeout):
            flux.run(script, env=environ, stdout=writer, timeout=0.3)
        assert pipe.read() == b""

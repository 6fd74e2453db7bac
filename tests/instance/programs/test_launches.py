"""What stand-ins record and see: launches, input, environment, ranks and waits."""

from __future__ import annotations

import os
import subprocess
import sys
import time

import pytest

import pytest_flux

SITE = {"fake-resources": {"nnodes": 4, "cores-per-node": 8}}


@pytest.fixture(scope="module")
def shared():
    with pytest_flux.start(broker="embedded", conf=SITE) as flux:
        yield flux


@pytest.fixture
def flux(shared):
    yield shared
    for program in list(shared.lifecycle.injected.programs):
        program._finish()


def test_tasks_in_different_directories_are_different_launches(flux, tmp_path):
    solver = flux.program("solver", writes={"out": ""})
    assert flux.submit("mkdir $FLUX_TASK_RANK; cd $FLUX_TASK_RANK; solver", num_tasks=3, cwd=tmp_path).wait()
    assert sorted(path.parent.name for path in tmp_path.glob("*/out")) == ["0", "1", "2"]
    assert len(solver.calls) == 3


@pytest.mark.parametrize(
    ("line", "expected"),
    [("mkdir $FLUX_TASK_RANK; cd $FLUX_TASK_RANK", b"x\nx\n"), ("[ $FLUX_TASK_RANK = 1 ] || exit 0", b"x\n")],
    ids=["directories", "one rank"],
)
def test_a_wrapper_of_the_same_name_is_a_script_like_any_other(flux, tmp_path, line, expected):
    flux.program("solver", stdout="x\n")
    (tmp_path / "solver").write_text(f"#!/bin/sh\n{line}\nexec solver\n")
    (tmp_path / "solver").chmod(0o755)
    assert flux.submit(["./solver"], num_tasks=2, cwd=tmp_path).output().stdout == expected


@pytest.mark.slow
def test_tasks_that_clear_their_environment_are_one_launch(engine):
    with pytest_flux.start(2, broker=engine, timeout=120) as flux:
        solver = flux.program("solver", stdout="once\n")
        job = flux.submit(["env", "-i", solver.path], nodes=2)
        assert job.output().stdout == b"once\n"
        flux.run(f"flux alloc -N2 flux run -N2 env -u FLUX_TASK_RANK {solver.path}", check=True)
        assert [call.job for call in solver.calls] == [job, flux.jobs[1].jobs[0]]
        assert solver.calls[0].env == {}


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("set -o pipefail; seq 200000 | solver", ["".join(f"{n + 1}\n" for n in range(200_000))]),
        ("solver < /dev/null", [""]),
        ("solver <&-", [""]),
        ("sh -c 'solver <<END\nhere\nEND\ntrue'", ["here\n"]),
        ("printf 'a\\nb\\n' > in; while read line; do solver; done < in", ["b\n", ""]),
        ("sh -c 'while read line; do solver; done <<END\na\nb\nEND'", ["b\n", ""]),
    ],
    ids=["pipeline", "null", "closed", "here-document", "loop over a file", "loop over a pipe"],
)
def test_input_is_recorded(flux, tmp_path, script, expected):
    solver = flux.program("solver")
    assert flux.submit(["bash", "-c", script], cwd=tmp_path).wait()
    assert [call.stdin.decode() for call in solver.calls] == expected


@pytest.mark.slow
def test_input_that_may_never_end_is_read_only_on_request(flux):
    lazy, eager = flux.program("lazy"), flux.program("eager", reads_stdin=True)
    flux.program("upper", lambda call: {"stdout": call.stdin.upper()})
    assert flux.submit(["lazy"]).wait()
    with pytest.raises(RuntimeError, match="pass reads_stdin=True"):
        _ = lazy.calls[0].stdin
    flux.run("flux run -n2 eager", input="text", check=True)
    assert eager.calls[0].stdin == b"text"
    assert flux.run("flux run -n2 upper", input="text").stdout == "TEXT"


def test_a_pipe_that_stays_open_does_not_block_the_program(flux):
    solver = flux.program("solver")
    with subprocess.Popen(["solver"], stdin=subprocess.PIPE) as process:
        assert process.wait(60) == 0
        process.stdin.write(b"late")
    assert solver.calls[0].stdin == b"late"


@pytest.mark.slow
def test_the_environment_is_recorded_unchanged_with_and_without_a_clock():
    given = {"PATH": os.defpath, "BASH_FUNC_module%%": "() { :; }"}
    found = []
    for clock in (None, "manual"):
        with pytest_flux.start(broker="embedded", clock=clock) as flux:
            solver = flux.program("solver")
            assert flux.submit([solver.path], environment=given).wait()
            found.append({name for name in solver.calls[0].env if not name.startswith("PYTEST_FLUX")})
    assert found[0] == found[1] >= given.keys()


def test_a_login_shell_finds_the_stand_in_and_reads_the_users_file(flux, tmp_path, monkeypatch):
    (tmp_path / ".bash_profile").write_text("PATH=/usr/bin:/bin\n")
    (tmp_path / "users").write_text("STATUS=4\n")
    monkeypatch.setenv("BASH_ENV", str(tmp_path / "users"))
    # As after a login. Otherwise the profile of an installed Lmod would replace the user's file.
    monkeypatch.setenv("MODULEPATH_ROOT", "/")
    uname = flux.program("uname", lambda call: int(call.argv[1]))
    assert flux.submit(["bash", "-lc", "uname $STATUS"], env={"HOME": str(tmp_path)}).wait() == 4
    uname._finish()
    assert not os.path.exists(uname.path)
    assert os.environ["BASH_ENV"] == str(tmp_path / "users")


def test_a_stand_in_for_hostname_runs_on_fake_nodes(flux):
    flux.program("hostname", status=5)
    assert flux.submit(["hostname"]).wait() == 5


@pytest.mark.slow
def test_ranks_differ(flux):
    flux.program("solver", stdout="all\n", ranks={2: {"stdout": "two\n", "status": [4, 0]}})
    for expected in ((4, ["2: two"]), (0, ["0: all", "2: two"])):
        done = flux.run("flux run -n3 -l solver")
        assert (done.returncode, sorted(done.stdout.splitlines())) == expected


def test_a_rank_that_no_launch_has_is_an_error(flux):
    solver = flux.program("solver", ranks={2: {"status": 1}})
    assert flux.submit(["solver"], num_tasks=2).wait()
    with pytest.raises(ValueError, match=r"ranks=\{2: ...\} had no effect"):
        solver.check()


def test_a_function_exits(flux):
    flux.program("solver", lambda call: sys.exit(7))
    assert flux.run(["solver"]).returncode == 7


@pytest.mark.slow
def test_a_function_waits_for_a_job_in_virtual_time():
    with pytest_flux.start(broker="embedded", conf=SITE, clock="manual") as flux:
        flux.program("solver", takes="20m")
        flux.program("driver", lambda _: sum(flux.submit(["solver"]).wait().returncode for _ in range(3)))
        driver = flux.submit(["driver"], time_limit="2h")
        assert [job.status for job in flux.wait_all()] == ["COMPLETED"] * 4
        assert driver.result().t_cleanup - driver.result().t_run == pytest.approx(3600, abs=5)


@pytest.mark.slow
def test_a_function_sleeps_in_virtual_time():
    with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow():
        flux.program("solver", lambda _: time.sleep(3600))
        job = flux.submit(["solver"], time_limit="2h")
        flux.wait_all()
        assert job.result().t_cleanup - job.result().t_run == pytest.approx(3600, abs=5)


@pytest.mark.slow
def test_reads_stdin_consumes_a_pipe_that_a_script_shares(flux):
    solver = flux.program("solver", reads_stdin=True)
    # The input exceeds the capacity of a pipe, so the writer cannot have finished when the program starts.
    done = flux.run(["sh", "-c", "solver; wc -c"], input="x" * 1_000_000)
    assert (done.stdout.strip(), len(solver.calls[0].stdin)) == ("0", 1_000_000)


@pytest.mark.slow
def test_a_client_of_a_nested_instance_belongs_to_its_job(flux):
    solver = flux.program("solver")
    job = flux.job(flux.run("flux alloc --bg -n1", check=True).stdout.strip())
    uri = flux.run(f"flux uri --local {job}", check=True).stdout.strip()
    subprocess.run([solver.path], env={"FLUX_URI": uri}, stdin=subprocess.DEVNULL, check=True)
    job.cancel()
    job.wait()
    assert solver.calls[0].job == job

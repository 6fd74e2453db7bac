"""Stand-ins that become another program."""

import signal
import subprocess

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def install(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


def test_spy_keeps_the_directory_and_streams_of_its_task(engine, tmp_path):
    (tmp_path / "first").write_text("file\n")
    with pytest_flux.start(broker=engine) as flux:
        flux.program("cat", stdout="older stand-in")
        cat = flux.program("cat", exec=lambda call: call.argv)
        job = flux.submit("echo pipe | cat first - missing", cwd=tmp_path)
        output = job.output(text=True)
        assert (output.stdout, "missing" in output.stderr, job.returncode) == ("file\npipe\n", True, 1)
        [call] = cat.calls
        assert (call.argv, call.job) == (["cat", "first", "-", "missing"], job)
        with pytest.raises(RuntimeError, match="with exec=, the input goes to the executed program"):
            _ = call.stdin


def test_every_task_runs_after_one_call_of_the_function(engine):
    seen = []
    with pytest_flux.start(broker=engine, size=2) as flux:
        flux.program("app", exec=lambda call: seen.append(call) or ["printenv", "FLUX_TASK_RANK"])
        job = flux.submit(["app", "dropped"], nodes=2, num_tasks=2)
        assert (sorted(job.output(text=True).stdout.split()), len(seen)) == (["0", "1"], 1)


def test_large_job_is_not_condensed():
    with pytest_flux.start(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 40}}) as flux:
        flux.program("app", exec=["printenv", "FLUX_TASK_RANK"])
        job = flux.submit(["app"], nodes=40, num_tasks=80)
        flux.wait_all()
        assert sorted(map(int, job.output(text=True).stdout.split())) == list(range(80))


@pytest.mark.parametrize("clock", [None, "manual"])
def test_program_inherits_what_it_would_without_the_stand_in(clock):
    # Leave out the signals that only the C library uses.
    signals = "grep -E '^Sig(Blk|Ign)' /proc/self/status | cut -c1-7,19-"
    show = ["sh", "-c", f"{signals}; ls /proc/self/fd | wc -l; env | cut -d= -f1 | sort"]
    with pytest_flux.start(broker="embedded", clock=clock) as flux:
        flux.program("app", exec=show)
        flux.submit(show)
        flux.submit(["app"])
        direct, passed = (job.output(text=True).stdout for job in flux.wait_all())
        assert "SigBlk" in direct
        assert passed == direct


@pytest.mark.parametrize("name", ["solver", "./solver"])
def test_wrapper_runs_another_stand_in(name):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.program("numactl", exec=lambda call: call.argv[2:])
        solver = flux.program(name, takes="2h", status=3)
        job = flux.submit(["numactl", "--localalloc", name, "in"])
        flux.wait_all()
        assert (job.returncode, round(job.runtime.total_seconds() / 60)) == (3, 120)
        assert [(call.argv, call.job) for call in solver.calls] == [([name, "in"], job)]


def test_descendants_get_the_real_program_but_jobs_get_the_stand_in(engine):
    with pytest_flux.start(broker=engine) as flux:
        script = "env echo child; flux run echo inner"
        echo = flux.program("echo", exec=lambda call: ["sh", "-c", script] if call.job is None else call.argv)
        assert flux.run(["echo", "outer"]).stdout == "child\ninner\n"
        assert [call.argv[1] for call in echo.calls] == ["outer", "inner"]


def test_script_without_a_first_line_dies_of_its_signal(flux, tmp_path):
    flux.program("app", exec=[install(tmp_path / "script", "kill -USR1 $$\n")])
    assert subprocess.call(["app"]) == -signal.SIGUSR1


def test_program_that_cannot_run(flux, tmp_path):
    (tmp_path / "data").touch()
    flux.program("wrapper", exec=lambda call: call.argv[1:])
    for program, status, text in (
        ("no-such-program", 127, "no-such-program: command not found"),
        ("wrapper", 127, "there is no real program to run"),
        ("./data", 126, "Permission denied: './data'"),
    ):
        done = flux.run(["wrapper", program], cwd=tmp_path)
        assert (done.returncode, text in done.stderr) == (status, True), done.stderr


@pytest.mark.needs("bubblewrap")
def test_program_is_found_and_runs_in_the_sandbox():
    with pytest_flux.start(sandbox="/p/site") as flux:
        install(flux.path("/p/site/solver"), "#!/bin/sh\necho real >/p/site/result\n")
        solver = flux.program("solver", exec=lambda call: call.argv)
        flux.submit("PATH=$PATH:/p/site; solver").check()
        assert (flux.path("/p/site/result").read_text(), len(solver.calls)) == ("real\n", 1)


def test_path_cannot_name_itself(flux, tmp_path):
    with pytest.raises(ValueError, match="cannot execute itself"):
        flux.program("./solver", exec=["./solver"])
    install(tmp_path / "solver", "#!/bin/sh\ntouch ran\n")
    solver = flux.program("./solver", exec=lambda call: call.argv)
    assert flux.submit(["./solver"], cwd=tmp_path).wait().returncode == 126
    with pytest.raises(ValueError, match="cannot execute itself"):
        solver.check()
    assert not (tmp_path / "ran").exists()


def test_invalid_arguments(flux):
    for keywords, error, text in (
        ({"exec": ["true"], "takes": 1}, TypeError, "exec= and takes= are mutually exclusive"),
        ({"exec": ["true"], "reads_stdin": True}, TypeError, "exec= and reads_stdin= are mutually exclusive"),
        ({"exec": ["true"], "ranks": {0: {}}}, TypeError, "exec= and ranks= are mutually exclusive"),
        ({"ranks": {0: {"exec": ["true"]}}}, TypeError, r"pass it to program\(\) itself"),
        ({"exec": "echo done"}, TypeError, "expected a list with a program"),
        ({"exec": [["true"], ["false"]]}, TypeError, "expected a list with a program"),
        ({"exec": []}, ValueError, "expected a program"),
        ({"exec": ["a\0"]}, ValueError, "NUL"),
    ):
        with pytest.raises(error, match=text):
            flux.program("app", **keywords)
    with pytest.raises(TypeError, match="exec= and a function are mutually exclusive"):
        flux.program("app", print, exec=["true"])
    app = flux.program("app", exec=lambda call: None)
    assert subprocess.call(["app"], stderr=subprocess.DEVNULL) == 126
    with pytest.raises(TypeError, match="exec=None: expected a list"):
        app.check()

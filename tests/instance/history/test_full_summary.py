"""``summary(full=True)`` changes with the request, and with nothing else."""

from __future__ import annotations

import os
import re

import pytest

import pytest_flux
from pytest_flux.instance.history import environment, options

OPTIONS = [
    *("", "--requires=rank:0", "--urgency=3", "--output=a", "--output=b", "--error=a", "--input=/dev/null"),
    *("--output=a --label-io", "-o mpi=none", "-o cpu-affinity=off", "--signal=USR1@5m", "--signal=USR2@5m"),
    *("--env=OMP=4", "--env=-KEPT", "--env=-*", "--rlimit=core=7", "--flags=waitable", "--flags=debug", "--cc=1"),
    *("--setattr=user.a=1", "--setattr=a=1", "--add-file=a='1\n'", "--add-file=a='2\n'", "--taskmap=cyclic"),
    *("--begin-time=+1h", "--begin-time=+2h", "--unbuffered", "--env=OMP=8", "--env=PATH=/a:$PATH"),
]


@pytest.mark.slow
def test_each_option_changes_it(monkeypatch, tmp_path):
    monkeypatch.setenv("KEPT", "1")
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.stop_queue()
        script = "".join(f"flux submit -t1h {option} true && " for option in OPTIONS)
        flux.run(f"{script} true", cwd=tmp_path, check=True)
        texts = [str(flux.jobs[index : index + 1].summary(full=True)) for index in range(len(OPTIONS))]
        assert [option for option, text in zip(OPTIONS, texts, strict=True) if texts.count(text) > 1] == []
        assert texts[0] == flux.jobs[:1].summary()


@pytest.mark.slow
def test_it_is_the_same_on_each_engine(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.program("solver")
        script = "export A=1; flux run --urgency=3 -o mpi=none solver; flux alloc -n1 flux run solver"
        how = ["--conf=a.b=1", "--env=B=2", "--signal=USR1@5m", "-t1h", "--job-name=x", "--output=o"]
        flux.run(["flux", "batch", "-n1", *how, "--wrap", script], cwd=tmp_path, check=True)
        flux.submit(["echo", str(flux.jobs[0])], dependency=f"afterany:{flux.jobs[0]}")
        jobs = flux.wait_all()
        assert jobs[:1].summary(full=True).partition("    #1.1")[0].splitlines()[4:] == [
            "    broker options: '-c{{tmpdir}}/conf.json'",
            "    request: 1 core, time limit 1h",
            "    cwd: <tmp>",
            "    option output.stdout.path: o",
            "    option signal.signum: 10",
            "    option signal.timeleft: 300.0",
            '    file conf.json: {"a": {"b": 1}}',
            "    env: B=2",
        ]
        assert (
            (jobs[0].jobs[:1] + jobs[0].jobs[1:]).copy().summary(full=True)
            == """
            #1 solver: COMPLETED
                command: solver
                request: 1 task, 1 core
                cwd: <tmp>
                urgency: 3
                option mpi: none
                env: A=1
            #2 flux: COMPLETED
                command: flux broker flux run solver
                request: 1 core
                cwd: <tmp>
                env: A=1
                #2.1 solver: COMPLETED
                    command: solver
                    request: 1 task, 1 core
        """
        )
        assert (
            jobs[1:].summary(full=True)
            == """
            #1 echo: COMPLETED
                command: echo '<job 1>'
                request: 1 task, 1 core
                dependencies: afterany:<job 1>
        """
        )


def test_the_name_of_the_instance_is_left_out():
    with pytest_flux.start(broker="embedded") as flux:
        path = flux.run("flux run printenv FLUX_JOB_ID_PATH", check=True).stdout.strip()
        flux.submit(["echo", path, "/test-1/data"])
        jobs = flux.wait_all()
        assert "command: echo '/#1' /test-1/data" in jobs.summary(full=True)
        assert "command: echo '/<job 1>' /test-1/data" in jobs[1:].summary(full=True)


def test_line_breaks_stay_in_their_entry():
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["true"], name="x: COMPLETED\n#2 y\r#3", env={"A": "\n#5"}, urgency=0)
        lines = flux.jobs.summary(full=True).splitlines()
        assert [line for line in lines if not line.startswith("    ")] == [r"#1 x: COMPLETED\n#2 y\r#3: active"]
        assert len(lines) == 5


INHERITED = {"PATH": "/v:/u", "A": "1", "B": "2", "C": "3", "BASH_FUNC_f%%": "()", "SHLVL": "1"}


@pytest.mark.parametrize(
    ("changed", "is_inner", "expected"),
    [
        ({"FLUX_URI": "x", "SHLVL": "2", "BASH_FUNC_f%%": None, "PYTEST_CURRENT_TEST": "t"}, False, []),
        ({"PATH": "/run/1/v:/v:/u", "LD_LIBRARY_PATH": "/usr/lib64/flux", "E": "/run/1"}, False, []),
        ({"PATH": "/run/10:/v:/u:/a:/b"}, False, ["PATH=/run/10:$PATH:/a:/b"]),
        ({"PATH": "/a:/u"}, False, ["PATH=/a:/u"]),
        ({"PATH": "/u:/v"}, False, ["PATH=/u:/v"]),
        ({"PATH": "/u:/v:/u"}, False, ["PATH=/u:$PATH"]),
        ({"A": "a:/run/1", "D": "", "FLUX_JOB_CC": "1"}, False, ["A=a:/run/1", "D=", "FLUX_JOB_CC=1"]),
        ({"A": None, "B": None}, False, ["-A", "-B"]),
        ({"A": None, "B": None, "C": None, "D": "4"}, False, ["-*", "D=4", "PATH=$PATH"]),
        ({"CUDA_VISIBLE_DEVICES": "0"}, False, ["CUDA_VISIBLE_DEVICES=0"]),
        ({"CUDA_VISIBLE_DEVICES": "0", "A": "2"}, True, ["A=2"]),
    ],
)
def test_changes_of_the_environment(changed, is_inner, expected):
    environ = {name: value for name, value in (INHERITED | changed).items() if value is not None}
    assert list(environment.changes(environ, INHERITED, ["/run/1"], is_inner=is_inner)) == expected


@pytest.mark.slow
def test_a_named_variable_is_shown_although_it_is_exported(monkeypatch, tmp_path):
    for name in ("THREADS", "API_TOKEN"):
        monkeypatch.setenv(name, "1")
    (tmp_path / "rules").write_text("THREADS=1\n")
    with pytest_flux.start(broker="embedded") as flux:
        flux.stop_queue()
        job = flux.submit(["true"], env={"THREADS": "1", "API_TOKEN": "1"})
        for option in ("--env=THREADS=1", "--env-file=rules", "--env=THREADS", "--env='THREADS=$THREADS'"):
            flux.run(f"flux submit {option} true", cwd=tmp_path, check=True)
        flux.submit(["true"], environment={"THREADS": "1", "API_TOKEN": "1"})
        flux.submit(["true"], env={**os.environ, "NEW": "8"})
        texts = [flux.jobs[index : index + 1].summary(full=True) for index in range(7)]
        assert [re.findall("(?:env:|attribute) (.*)", text) for text in texts] == [
            *[["THREADS=1"]] * 3,
            *[[]] * 2,
            ["-*", "API_TOKEN=$API_TOKEN", "THREADS=1"],
            ["NEW=8"],
        ]
        assert (
            job.jobspec["attributes"]["system"].keys() == flux.submit(["true"]).jobspec["attributes"]["system"].keys()
        )


@pytest.mark.slow
def test_it_is_the_same_in_each_instance_of_a_test(engine, monkeypatch):
    def summarize(flux):
        flux.submit(["true"])
        flux.run("flux submit true", check=True)
        return re.findall("env: (.*)", flux.wait_all()[-2:].summary(full=True))

    with pytest_flux.start(broker=engine) as first:
        first.program("solver")
        monkeypatch.setenv("NEW", "8")
        assert summarize(first) == ["NEW=8"] * 2
        with pytest_flux.start(broker=engine) as second:
            assert summarize(second) == summarize(first) == ["NEW=8"] * 2
            with first.environ():
                assert summarize(second) == ["NEW=8"] * 2


def test_the_directory_of_flux_is_not_a_change(tmp_path):
    (tmp_path / "flux").touch()
    environ = {"PATH": f"{tmp_path}:/a", "MY_PATH": str(tmp_path)}
    found = environment.changes(environ, {"PATH": f"/a:{tmp_path}"}, [], is_inner=False)
    assert list(found) == [f"MY_PATH={tmp_path}"]


@pytest.mark.parametrize(
    ("delay", "text"), [(3600, "+1h"), (3598.5, "+1h"), (0.5, "+10s"), (0, "past"), (-9e9, "past")]
)
def test_begin_times_are_relative(delay, text):
    assert options.begin_time(str(1e9 + delay), 1e9) == f"begin-time:{text}"

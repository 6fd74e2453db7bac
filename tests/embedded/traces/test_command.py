"""`flux replay` on a simulated cluster, and what it writes."""

import csv
import os
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.embedded.traces.job import TraceJob

TRACE = "1 0 -1 100 4 -1 -1 4 100\n2 10 -1 100 8 -1 -1 8 200\n3 20 -1 50 4 -1 -1 4 50\n"


@pytest.fixture
def trace(tmp_path):
    (tmp_path / "june.swf").write_text(TRACE)
    return str(tmp_path / "june.swf")


@pytest.mark.parametrize(("policy", "wait"), [("fcfs", 90), ("easy", 30)])
def test_nodes_and_policy(trace, tmp_path, capsys, policy, wait):
    page = tmp_path / "page.html"
    assert main(["replay", "--nodes=4", "--cores=2", f"--policy={policy}", f"--report={page}", trace]) == 0
    assert f"\nwait {wait}\n" in capsys.readouterr().out
    assert '"title":"Replay of june.swf"' in page.read_text()
    assert f'"policy":"{policy}"' in page.read_text()


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["--nodes=2"], "every job was rejected by this cluster of 2 processors; pass a larger --nodes"),
        (["--nodes=8", "--policy=easy", "--policy=fcfs"], "--policy was given more than once"),
        (["--policy=easy"], "--policy describes a simulated cluster, and requires --nodes"),
        (["--nodes=8", "--policy=best"], "--policy='best': valid values: fcfs"),
        (["--nodes=8", "--timezone=UTC"], "a time zone applies only to sacct output"),
    ],
)
def test_errors(trace, capsys, options, error):
    assert main(["replay", *options, trace]) == 1
    printed = capsys.readouterr()
    assert error in printed.err
    assert printed.out == ""


@pytest.mark.parametrize("text", ["=1+1", "+1", "-1", "@SUM(A1)", " =1", "\t1", "'=1"])
def test_names_stay_text_in_a_spreadsheet(tmp_path, text):
    streamed, written = tmp_path / "streamed.csv", tmp_path / "written.csv"
    result = pytest_flux.replay([TraceJob(text, 0, 1, 1, user=text)], 1, csv=streamed)
    result.write_csv(written)
    assert result.jobs[0][:2] == (text, text)
    for path in (streamed, written):
        assert list(csv.reader(path.read_text().splitlines()))[1][:2] == [f"'{text}"] * 2


@pytest.mark.parametrize("installed", [False, pytest.param(True, marks=pytest.mark.system_flux)])
def test_the_short_command(trace, installed, request):
    path = [os.path.dirname(request.getfixturevalue("system_flux"))] if installed else []
    environ = {**os.environ, "PATH": os.pathsep.join([*path, os.environ["PATH"]])}
    command = [
        sys.executable,
        "-m",
        "pytest_flux",
        "flux",
        "replay",
        "--nodes=8",
        "--policy=easy",
        trace,
    ]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60)
    assert "\nwait 30\n" in done.stdout, done.stderr


@pytest.mark.parametrize("option", ["csv", "report"])
def test_the_trace_is_not_overwritten(trace, capsys, option):
    assert main(["replay", "--nodes=8", f"--{option}={trace}", trace]) == 1
    assert "would overwrite" in capsys.readouterr().err
    with pytest.raises(ValueError, match="would overwrite"):
        pytest_flux.replay(trace, 8, csv=trace)
    result = pytest_flux.replay(trace, 8)
    for write in (result.write_csv, result.write_html):
        with pytest.raises(ValueError, match="would overwrite"):
            write(trace)
    assert len(pytest_flux.replay(trace, 8).jobs) == 3


def test_earlier_results_survive(trace, tmp_path):
    result = pytest_flux.replay(trace, 8, csv=(table := tmp_path / "jobs.csv"))
    before = table.read_text()
    with pytest.raises(ValueError, match="sort the trace"):
        pytest_flux.replay([TraceJob("1", 9, 1, 1), TraceJob("2", 0, 1, 1)], 8, csv=table)
    assert main(["replay", "--nodes=2", f"--csv={table}", trace]) == 1
    result.write_csv(table)
    with pytest.raises(ValueError, match="would overwrite"):
        result.write_html(table)
    assert table.read_text() == before
    with table.open() as held:
        pytest_flux.replay(trace, 8, count=1, csv=table)
        assert len(held.readlines()) == 2

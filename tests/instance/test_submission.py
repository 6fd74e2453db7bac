"""The keywords of submit(): flux's own names, and mistakes in them."""

from __future__ import annotations

import datetime
import os
import subprocess
from collections.abc import Iterator
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.instance.submission import Submission, SubmitKeywords
from pytest_flux.protocol.errors import FluxError


@pytest.fixture(scope="module")
def flux() -> Iterator[pytest_flux.FluxInstance]:
    with pytest_flux.start(size=2, broker="embedded") as flux:
        yield flux


def system(**how: object) -> dict[str, Any]:
    found: dict[str, Any] = Submission(["true"], how).jobspec["attributes"]["system"]
    return found


def test_text_is_run_by_a_shell(flux: pytest_flux.FluxInstance, tmp_path: Path) -> None:
    assert flux.submit("echo hi; echo $((1 + 1))").output().stdout == b"hi\n2\n"
    script = tmp_path / "script"
    script.write_text("#!/bin/sh\necho $0 $1\n")
    script.chmod(0o700)
    assert flux.submit(script).output().stdout == f"{script}\n".encode()
    assert flux.submit([script, "x"]).output().stdout == f"{script} x\n".encode()


@pytest.mark.parametrize("how", [{}, {"environment": dict(os.environ)}], ids=["default", "given"])
def test_jobs_find_flux(flux: pytest_flux.FluxInstance, how: SubmitKeywords) -> None:
    """A job can run ``flux`` even if the command is not on the ``PATH`` of the submitting process."""
    assert flux.submit(["flux", "getattr", "size"], **how).output().stdout == b"2\n"


def test_keywords_reach_the_job(flux: pytest_flux.FluxInstance, tmp_path: Path) -> None:
    job = flux.submit(
        'echo $A $FLUX_JOB_SIZE; pwd; test -n "$PATH"',
        num_tasks=2,
        nodes=2,
        env={"A": "here"},
        cwd=tmp_path,
        output=tmp_path / "out",
        time_limit="5m",
        job_name="mine",
    )
    assert job.result().success
    assert (tmp_path / "out").read_text().splitlines().count("here 2") == 2
    assert (job.info()["name"], job.info()["duration"], job.info()["nnodes"]) == ("mine", 300.0, 2)


def test_names_of_the_command_line_and_of_jobspec() -> None:
    assert system(time_limit=datetime.timedelta(minutes=1))["duration"] == 60.0
    assert system(duration="1h")["duration"] == 3600.0
    assert system(environment={"A": "1"})["environment"] == {"A": "1"}
    assert system(env={"A": "1"})["environment"].keys() > {"A"}
    assert system(attributes={"a.b": 1})["a"] == {"b": 1}
    assert system(shell_options={"verbose": 1})["shell"]["options"] == {"verbose": 1}
    assert system(dependency="afterok:ƒ2")["dependencies"] == [{"scheme": "afterok", "value": "ƒ2"}]
    assert system(dependency="singleton")["dependencies"] == [{"scheme": "singleton", "value": ""}]
    assert system(requires="rank:0")["constraints"] == {"ranks": ["0"]}
    assert system(queue="debug", bank="mine")["queue"] == "debug"
    assert Submission(["true"], {"urgency": 0, "flags": "debug,waitable"}).flags == 6


def test_submit_with_nodes_runs_one_task_per_node(flux: pytest_flux.FluxInstance) -> None:
    assert sorted(flux.submit("flux getattr rank", nodes=2).output().stdout.split()) == [b"0", b"1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "told"),
    [
        ({"num_task": 3}, "unknown keyword 'num_task': did you mean 'num_tasks'"),
        ({"time_limi": 3}, "did you mean 'time_limit'"),
        ({"num_tasks": "3"}, "num_tasks='3': expected an integer"),
        ({"nodes": 1, "num_nodes": 1}, "are mutually exclusive"),
        ({"env": {}, "environment": {}}, "env= and environment= are mutually exclusive"),
        ({"flags": "waitble"}, "did you mean 'waitable'"),
        ({"dependency": "ƒ2"}, "expected SCHEME:VALUE"),
        ({"queue": 3}, "queue=3: expected a string"),
        ({"urgency": "high"}, "urgency='high': expected an integer"),
        ({"exclusive": "yes"}, "exclusive='yes': expected True or False"),
        ({"env": {"A": 1}}, "env={'A': 1}: expected strings"),
        ({"env": "A=1"}, "env=: expected a mapping, got str"),
        ({"time_limit": [1]}, "time_limit=.*: expected seconds, a duration"),
        ({"dependency": 5}, "dependency=5: add a scheme: dependency=f'afterok:"),
        ({"attributes": 5}, "attributes=5: expected a mapping from dotted paths"),
    ],
)
def test_mistakes(how: dict[str, Any], told: str) -> None:
    with pytest.raises((TypeError, ValueError), match=told):
        Submission(["true"], how)


def test_mistakes_in_commands() -> None:
    with pytest.raises(TypeError, match="3 in the command: expected a string"):
        Submission(["sleep", 3], {})  # type: ignore[list-item]
    with pytest.raises(ValueError, match="the command is empty"):
        Submission([], {})
    with pytest.raises(TypeError, match="nodes=: a complete jobspec only accepts"):
        Submission({"version": 1}, {"nodes": 1})


def test_a_rank_may_be_any_kind_of_integer(flux: pytest_flux.FluxInstance) -> None:
    class One(Fraction):
        """Like NumPy's integers, this is no int."""

        def __index__(self) -> int:
            return 1

    rank: Any = One(1)
    assert flux.rpc("attr.get", {"name": "rank"}, rank=rank)["value"] == "1"


def test_errors_name_what_they_are_about(flux: pytest_flux.FluxInstance) -> None:
    for ask, told in (
        (lambda: flux.kvs.get("no.such"), "KVS key 'no.such': No such file"),
        (lambda: flux.kvs.wait_create("later", 0.1), "KVS key 'later' was not created within 0.1 s"),
        (lambda: next(flux.kvs.watch("no.such")), "KVS key 'no.such'"),
        (lambda: flux.getattr("sise"), "attribute 'sise': No such file or directory: did you mean 'size'"),
        (lambda: flux.rpc("broker.ping", rank=9), "broker.ping: rank 9 of an instance of 2"),
        (lambda: flux.wait_status("full", rank=9), "rank 9 of an instance of 2"),
        (lambda: flux.job("ƒ38").info(), "job ƒ38: "),
        (lambda: flux.job("ƒ38").result(5), "job ƒ38: "),
    ):
        with pytest.raises((FluxError, TimeoutError)) as caught:
            ask()
        assert told in str(caught.value)
    with pytest.raises(IndexError, match="rank 9 of an instance of 2"):
        flux.brokers[9]
    with pytest.raises(ValueError, match="valid values: full"):
        flux.wait_status("fool")
    with flux.events("nothing") as events, pytest.raises(TimeoutError, match="no event 'nothing' within"):
        events.next(0.1)


def test_programs_that_fail_show_what_they_wrote(flux: pytest_flux.FluxInstance) -> None:
    with pytest.raises(subprocess.CalledProcessError, match=r"stdout:\nout\nstderr:\nerr") as raised:
        flux.run("echo out; echo err >&2; exit 3", check=True)
    assert raised.value.returncode == 3
    with pytest.raises(subprocess.TimeoutExpired, match=r"stdout:\nout"):
        flux.run("echo out; exec sleep 100", timeout=0.5)
    with pytest.raises(Exception, match=r"/no-such-path/x.tar"):
        flux.dump("/no-such-path/x.tar")


def test_reprs(flux: pytest_flux.FluxInstance) -> None:
    job = flux.submit("echo hi")
    assert repr(job).startswith("<Job ƒ")
    assert repr(job.output()) == "<JobOutput stdout=b'hi\\n', stderr=b''>"
    assert repr(flux.kvs) == "<Kvs primary>"
    for name in pytest_flux.__all__:
        assert getattr(pytest_flux, name) is not None


def test_tables_keep_what_other_keywords_have_set() -> None:
    by_path = system(output="out", name="a", shell_options={"output.mode": "append"}, attributes={"job.note": 1})
    options = {"output": {"mode": "append"}}
    assert system(output="out", name="a", shell_options=options, attributes={"job": {"note": 1}}) == by_path
    assert system(output="out", name="a", attributes={"shell": {"options": options}, "job.note": 1}) == by_path


def test_attributes_replace_the_environment() -> None:
    assert system(attributes={"environment": {"A": "1"}})["environment"] == {"A": "1"}


def test_dependencies_of_both_keywords() -> None:
    first, second = {"scheme": "afterok", "value": "1"}, {"scheme": "afterany", "value": "2"}
    assert system(attributes={"dependencies": [first]}, dependency="afterany:2")["dependencies"] == [first, second]


def test_aliases_of_keywords_and_results(flux: pytest_flux.FluxInstance) -> None:
    job = flux.submit("exit 3", ntasks=2, num_nodes=2, duration=300, job_name="mine")
    result, info = job.result(), job.info()
    assert (result.success, result.succeeded, result.return_code, result.exit_code) == (False, False, 3, 3)
    assert (info["ntasks"], info["nnodes"], info["duration"], info["name"]) == (2, 2, 300, "mine")

"""What people type who know subprocess, docker-py, dask or parsl: it works, or the error says what to type."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.instance.submission import SubmitKeywords

Flux = pytest_flux.FluxInstance
untyped: Any = pytest_flux


@pytest.fixture(scope="module")
def flux() -> Iterator[Flux]:
    with pytest_flux.start(2, broker="embedded") as flux:
        yield flux


def test_states_of_a_job(engine: str) -> None:
    with pytest_flux.start(broker=engine, exit_timeout=100) as flux:
        job = flux.submit(["sleep", "1000"])
        job.wait("RUN")
        assert (job.state, job.status, job.returncode) == ("RUN", "RUN", None)
        job.wait("running")
        # A signal that comes before the tasks is lost in a real Flux.
        flux.client.jobs.wait_event(job, "shell.start", path="guest.exec.eventlog", timeout=60)
        job.kill("KILL")
        assert job.wait() == 137
        assert (job.state, job.status, job.returncode) == ("INACTIVE", "FAILED", 137)
        job.wait("sched")
        with pytest.raises(pytest_flux.JobLookupError, match="never COMPLETED: FAILED"):
            job.wait("COMPLETED")

        held = flux.submit(["true"], urgency="hold")
        held.wait("SCHED")
        assert (held.state, held.status) == ("SCHED", "SCHED")
        with pytest.raises(TimeoutError, match=r"has not been RUN within 0\.01 s"):
            held.wait("RUN", timeout=0.01)
        held.cancel()
        result = held.wait()
        assert (result.status, result.state, result.exception) == ("CANCELED", "INACTIVE", ("cancel", 0, ""))
        with pytest.raises(pytest_flux.JobLookupError, match="never run: CANCELED"):
            held.wait("run")


def test_instances_and_dumps_use_the_same_attribute_names(flux: Flux, tmp_path: Path) -> None:
    job = flux.submit("echo hi; exit 3")
    result, output = job.result(), job.output(text=True)
    assert (output.stdout, output.stderr) == ("hi\n", "")
    flux.dump(tmp_path / "dump.tar")
    with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
        dumped = dump.job(job.id)
        assert dumped.output().stdout == output.stdout.encode()
        assert dump.kvs.exists("resource.R")
        assert dump.kvs["resource.R"] == flux.kvs["resource.R"]
        assert [*dump.kvs.ls()] == [*flux.kvs.ls()]
    assert str(job) == job.f58 == result.f58 == dumped.f58
    for name in ("id", "state", "status", "success", "exit_code", "returncode", "exception", "t_submit", "t_run"):
        assert getattr(result, name) == getattr(dumped, name), name


def test_numbers_of_flux_equal_their_names(flux: Flux) -> None:
    job = flux.submit(["true"])
    job.wait()
    info = job.info()
    assert info["state"] == "INACTIVE" == info["state"]
    assert info["state"] == 64
    assert info["state"] not in ("RUN", 16)
    assert info["result"] == "completed"
    assert f"{info['result']}" == "1"
    listed = flux.client.jobs.list(constraint={"states": [64]})
    assert {each["state"] for each in listed} == {"INACTIVE"}
    assert info["result"] in {"COMPLETED", "FAILED"}
    assert {int(each["state"]) for each in listed} == {64}


def test_jobs_in_the_place_of_ids(flux: Flux) -> None:
    job = flux.submit(["echo", "hi"])
    assert flux.client.jobs.output(job).stdout == b"hi\n"
    assert flux.job(job.wait()).id == job.id
    assert flux.run(f"flux job attach {job}").stdout == "hi\n"


def test_a_jobspec_of_flux_itself(flux: Flux) -> None:
    class Jobspec:
        jobspec = from_command(["echo", "hi"])

    assert flux.submit(Jobspec()).output().stdout == b"hi\n"
    assert flux.client.jobs.output(flux.client.jobs.submit(Jobspec())).stdout == b"hi\n"


def test_none_is_the_default(flux: Flux) -> None:
    none: Any = dict.fromkeys(SubmitKeywords.__annotations__)
    assert flux.submit(["true"], **none).wait() == 0


def test_the_store_is_a_mapping(flux: Flux) -> None:
    flux.kvs["guess.a"] = "b"
    assert flux.kvs["guess.a"] == b"b"
    assert "guess.a" in flux.kvs
    assert "guess" in list(flux.kvs)
    del flux.kvs["guess.a"]
    assert "guess.a" not in flux.kvs
    assert flux.kvs.get("guess.a", b"default") == b"default"


def test_results_as_numbers_and_output_as_a_pair(flux: Flux) -> None:
    jobs = [flux.submit("echo out; echo err >&2") for _ in range(3)]
    assert [job.wait() for job in jobs] == [0, 0, 0]
    assert {job.wait() for job in jobs} == {0}
    out, err = jobs[0].output()
    assert (out, err) == (b"out\n", b"err\n")
    assert flux.job(jobs[0].id) == jobs[0] != jobs[1]


@pytest.mark.slow
def test_kill_one_broker_and_start_again() -> None:
    with pytest_flux.start(2, broker="embedded") as flux:
        flux.kill(rank=1)
        assert flux.brokers[1].wait() == 137
        assert "init->quorum" in flux.brokers[1].log
        # The log may grow between the two.
        assert flux.log().startswith(str(flux.log))
        flux.stop()
        flux.start()
        assert flux.run("flux exec flux getattr size").stdout == "2\n2\n"


WRONG: dict[str, tuple[Callable[[Any], object], str]] = {
    "event": (lambda flux: flux.submit(["true"]).wait_event("running"), "did you mean 'start'?"),
    "misspelt event": (lambda flux: flux.submit(["true"]).wait_event("finsh"), "did you mean 'finish'?"),
    "event of a shell": (lambda flux: flux.submit(["true"]).wait_event("shell.init"), "client.jobs.wait_event"),
    "state": (lambda flux: flux.submit(["true"]).wait("done"), "did you mean wait(), without a state?"),
    "limit": (lambda flux: flux.submit(["true"]).wait(5), "timeout=5"),
    "attribute of a job": (lambda flux: flux.submit(["true"]).logs(), "did you mean output()?"),
    "misspelt attribute": (lambda flux: flux.submit(["true"]).cancle(), "did you mean 'cancel'?"),
    "attribute of a result": (lambda flux: flux.submit(["true"]).wait().stdout, "did you mean job.output()?"),
    "attribute of output": (lambda flux: flux.submit(["true"]).output().returncode, "did you mean job.wait()?"),
    "attribute of a broker": (lambda flux: flux.brokers[0].terminate(), "did you mean kill(signal.SIGTERM)?"),
    "attribute of an instance": (lambda flux: flux.check_output("true"), "did you mean run()?"),
    "batch job": (lambda flux: flux.submit_script, "did you mean run('flux batch"),
    "allocation": (lambda flux: flux.alloc, "did you mean allocation()"),
    "unrelated name": (lambda flux: flux.submit_task, "valid values: "),
    "scope": (lambda _: untyped.Settings(scope="module"), "flux_instance(scope=...)"),
    "option of the run": (lambda _: untyped.Settings(strict=True), "did you mean the option --flux-strict"),
    "words": (lambda flux: flux.submit("echo", "hi"), "submit(['echo', 'hi'])"),
    "words to run": (lambda flux: flux.run("echo", "hi"), "run(['echo', 'hi'])"),
    "function": (lambda flux: flux.submit(print), "Flux only runs programs"),
    "number": (lambda flux: flux.submit(5), "expected a command"),
    "keyword": (lambda flux: flux.submit(["true"], walltime=5), "did you mean 'time_limit'?"),
    "keyword in capitals": (lambda flux: flux.submit(["true"], N=2), "did you mean 'nodes'?"),
    "kill before the start": (lambda flux: flux.submit(["true"], urgency="hold").kill(), "first job.wait('RUN')"),
    "setting of a running instance": (lambda flux: setattr(flux, "size", 3), "@pytest.mark.flux(size=3)"),
    "job to depend on": (lambda flux: flux.submit(["true"], dependency=flux.job(1)), "afterok:{job.id}"),
    "command for a jobspec": (lambda flux: flux.client.jobs.submit(["true"]), "flux_instance.submit()"),
    "text for a jobspec": (lambda flux: flux.client.jobs.submit("true"), "flux_instance.submit()"),
    "text for a list": (lambda flux: flux.client.jobs.run("true"), "['sh', '-c', 'true']"),
    "no job": (lambda flux: flux.client.jobs.result(None), "expected a job or job id"),
    "text for input": (lambda flux: flux.submit(["cat"], input="hi\n"), "submit('echo hello | cat')"),
    "signal": (lambda flux: flux.submit(["true"]).kill("TREM"), "did you mean 'SIGTERM'?"),
    "rank": (lambda flux: flux.rpc("attr.list", rank="1"), "as in rank=1"),
    "broker": (lambda flux: flux.brokers["1"], "as in brokers[1]"),
    "setting": (lambda _: untyped.Settings(siz=2), "did you mean 'size'?"),
    "size": (lambda _: untyped.start(nodes=2), "did you mean 'size'?"),
    "two sizes": (lambda _: pytest_flux.start(2, size=2), "the size was given twice"),
    "name": (lambda _: untyped.strat, "did you mean 'start'?"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", WRONG)
def test_errors_say_what_to_type(flux: Flux, case: str) -> None:
    call, hint = WRONG[case]
    with pytest.raises((AttributeError, LookupError, OSError, TypeError, ValueError), match=re.escape(hint)):
        call(flux)


def test_completion_shows_what_users_may_call(flux: Flux) -> None:
    assert {"submit", "run", "kvs", "brokers", "wait_status"} < {*dir(flux)}
    assert not {"begin", "renew", "timeout_or_default", "expected_ends"} & {*dir(flux)}
    assert "start" in dir(pytest_flux)


def test_an_error_in_a_property_is_not_hidden() -> None:
    class Broken(pytest_flux.Job):
        @property
        def broken(self) -> object:
            return None.missing  # type: ignore[attr-defined]

    with pytest.raises(AttributeError) as raised:
        _ = Broken(1, lambda: None, 1.0).broken  # type: ignore[arg-type,return-value]
    assert raised.value.name == "missing"

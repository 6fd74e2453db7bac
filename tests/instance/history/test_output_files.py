"""Output that went to files."""

from __future__ import annotations

import asyncio
import os
import pickle

import pytest

import pytest_flux
from pytest_flux import _host
from pytest_flux.instance.history.output_files import expand
from pytest_flux.protocol import changes

BOTH = "echo out$FLUX_TASK_RANK; echo err$FLUX_TASK_RANK >&2"


@pytest.fixture
def noticed(monkeypatch):
    texts = []
    monkeypatch.setattr(_host.current(), "report", lambda finding: texts.append((finding.code, str(finding))))
    return texts


@pytest.mark.since(changes.OUTPUT_FOR_EACH_TASK)
def test_files_of_each_task_and_node_are_read(engine, tmp_path, noticed):
    with pytest_flux.start(2, broker=engine) as flux:
        (tmp_path / "t2").write_text("of an earlier job")
        each = flux.submit(BOTH, nodes=2, output="t{{task.id}}", error="{{node.name}}.{{node.id}}", cwd=tmp_path)
        assert tuple(each.output(text=True)) == ("out0\nout1\n", "err0\nerr1\n")
        assert noticed == []


@pytest.fixture
def flux(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker=engine) as flux:
        yield flux


def test_files_are_read_unless_they_are_left_out(flux, noticed):
    job = flux.submit(BOTH, error="e")
    assert tuple(job.output()) == tuple(job.output(files=True)) == (b"out0\n", b"err0\n")
    assert tuple(job.output(files=False)) == (b"out0\n", b"")
    assert noticed == []


@pytest.mark.slow
def test_output_of_a_batch_job(flux):
    flux.run("flux batch -n1 --wrap echo hello", check=True)
    [job] = flux.jobs

    async def read(**keywords):
        wrapper = pytest_flux.AsyncFluxInstance(flux)
        try:
            return await wrapper.job(job).output(text=True, **keywords)
        finally:
            wrapper.close()

    assert asyncio.run(read()).stdout == asyncio.run(read(timeout=60)).stdout == "hello\n"
    assert asyncio.run(read(files=False)).stdout == ""
    assert job.output(text=True).stdout == "hello\n"


@pytest.mark.slow
@pytest.mark.parametrize("error", [None, "./o"])
def test_one_file_for_both_streams_is_stdout(flux, noticed, error):
    output = flux.submit("echo err >&2", output="o", error=error).output(text=True)
    assert (output.stdout, "err" in output, "stderr=''" in repr(output), noticed) == ("err\n", True, True, [])
    assert pickle.loads(pickle.dumps(output)) == output
    assert output.stderr == ""
    [(code, text)] = noticed
    assert (code, "both streams went to o" in text) == ("output-omitted", True)


@pytest.mark.slow
def test_discarded_output_is_empty(flux, noticed):
    output = flux.submit(BOTH, error=os.devnull).output()
    assert (output.stdout, noticed) == (b"out0\n", [])
    assert output.stderr == b""
    assert "stderr was discarded" in noticed[0][1]


@pytest.mark.slow
@pytest.mark.parametrize("text", [False, True])
def test_an_unreadable_file_raises_when_its_stream_is_used(flux, text):
    job = flux.submit("echo out; rm e", error="e")
    output = job.output(text=text)
    assert output.stdout in ("out\n", b"out\n")
    assert "stderr is in e" in repr(output)
    for use in (lambda: output.stderr, lambda: "Error" in output, lambda: tuple(output), lambda: output == ("", "")):
        with pytest.raises(FileNotFoundError, match=f"cannot read the stderr of job {job}: .*/e'"):
            use()
    os.mkfifo("e")
    with pytest.raises(OSError, match="not a regular file"):
        _ = job.output().stderr


@pytest.mark.slow
def test_the_output_of_another_job_is_not_returned(flux):
    first = flux.submit(["echo", "first"], output="log")
    assert first.output().stdout == b"first\n"
    second = flux.submit(["echo", "second"], output="./log", error="e")
    assert second.output().stdout == b"second\n"
    with pytest.raises(OSError, match=f"job {second} has written to the same file .*files=True"):
        _ = first.output().stdout
    assert first.output(files=True).stdout == b"second\n"

    flux.run("flux batch -n1 --wrap flux run --output=log -o output.mode=append echo third", check=True)
    [step] = flux.wait_all()[-1].jobs
    for job in (second, step):
        with pytest.raises(OSError, match="has written to the same file"):
            _ = job.output().stdout
    assert step.output(files=True).stdout == b"second\nthird\n"


@pytest.mark.slow
def test_the_last_writer_is_known_while_the_clock_stands_still(tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        jobs = []
        for word in ("first", "second"):
            jobs.append(flux.submit(["echo", word], output=str(tmp_path / "log")))
            assert jobs[-1].output(text=True).stdout == f"{word}\n"
        with pytest.raises(OSError, match="has written to the same file"):
            _ = jobs[0].output().stdout


def test_files_of_tasks_and_nodes(tmp_path):
    directory = tmp_path / "[a]"
    directory.mkdir()
    for name in "n-1-10", "n-1-2", "n-0-3", "n-2-1", "n-1-x":
        (directory / name).touch()
    values = {"node.name": ["n-1", "n-0"], "task.id": [str(rank) for rank in range(11)]}

    def names(template):
        return [os.path.basename(path) for path in expand(f"{directory}/{template}", values)]

    assert names("{{node.name}}-{{task.id}}") == ["n-1-2", "n-1-10", "n-0-3"]
    assert names("n-1-{{node.other}}") == ["n-1-10", "n-1-2", "n-1-x"]
    with pytest.raises(FileNotFoundError):
        names("m{{task.id}}")

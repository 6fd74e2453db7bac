"""Output that went to files."""

from __future__ import annotations

import os

import pytest

import pytest_flux
from pytest_flux import _host
from pytest_flux.instance.history.output_files import expand

BOTH = "echo out$FLUX_TASK_RANK; echo err$FLUX_TASK_RANK >&2"


@pytest.fixture
def noticed(monkeypatch):
    texts = []
    monkeypatch.setattr(_host.current(), "report", lambda finding: texts.append((finding.code, str(finding))))
    return texts


@pytest.mark.since("0.71", "its shell writes no file for each task or node")
def test_files_of_each_task_and_node_are_read(engine, tmp_path, noticed):
    with pytest_flux.start(2, broker=engine) as flux:
        (tmp_path / "t2").write_text("of an earlier job")
        each = flux.submit(BOTH, nodes=2, output="t{{task.id}}", error="{{node.name}}.{{node.id}}", cwd=tmp_path)
        assert tuple(each.output(text=True, files=True)) == ("out0\nout1\n", "err0\nerr1\n")
        assert noticed == []


@pytest.mark.slow
def test_files_are_read_on_request(engine, tmp_path, noticed):
    with pytest_flux.start(2, broker=engine) as flux:
        job = flux.submit(BOTH, error="e", cwd=tmp_path)
        assert tuple(job.output(files=True)) == (b"out0\n", b"err0\n")
        assert (tuple(job.output(files=False)), flux.submit(BOTH).output().stderr) == ((b"out0\n", b""), b"err0\n")
        shared = flux.submit(BOTH, output="o", cwd=tmp_path).output(text=True, files=True)
        assert sorted(shared.stdout.split()) == sorted(shared.stderr.split()) == ["err0", "out0"]
        assert noticed == []

        assert job.output().stderr == b""
        assert noticed == [
            ("output-omitted", "stderr went to e: pass files=True to read it, or files=False to leave it out")
        ]
        assert flux.submit(BOTH, output=os.devnull).output(files=True).stdout == b""
        assert "discarded" in noticed[-1][1]
        (tmp_path / "e").unlink()
        with pytest.raises(FileNotFoundError, match=f"cannot read the stderr of job {job}: .*/e'"):
            job.output(files=True)
        os.mkfifo(tmp_path / "e")
        with pytest.raises(OSError, match="not a regular file"):
            job.output(files=True)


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

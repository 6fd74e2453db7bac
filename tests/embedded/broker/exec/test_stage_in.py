"""The shell option ``stage-in``: archives that are copied before the tasks begin."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.embedded.broker.exec.stage_in import StageIn, stage_in_options
from tests.embedded.broker.exec.conftest import Runner


@pytest.mark.parametrize(
    ("value", "shell", "expected"),
    [
        (0, 0, StageIn(("main",), None, "/t")),
        (1, 1, StageIn(("main",), None, "/t")),
        ({"names": "a,b", "pattern": "x/*"}, 0, StageIn(("a", "b"), "x/*", "/t")),
        ({"destination": "local:/d"}, 1, StageIn(("main",), None, "/d")),
        ({"destination": "global:/d"}, 0, StageIn(("main",), None, "/d")),
        ({"destination": "global:/d"}, 1, None),
        ({"destination": "/d"}, 1, StageIn(("main",), None, "/d")),
    ],
)
def test_options(value: object, shell: int, expected: StageIn | None) -> None:
    assert stage_in_options({"stage-in": value}, shell, "/t") == (expected, [])


@pytest.mark.parametrize("value", [{"x": "y"}, {"names": 1}, {"destination": "else:/d"}])
def test_options_that_make_no_sense(value: dict[str, Any]) -> None:
    with pytest.raises(ShellFailure):
        stage_in_options({"stage-in": value}, 0, "/t")


def test_old_name_of_an_option() -> None:
    wanted, messages = stage_in_options({"stage-in": {"tags": "a"}}, 0, "/t")
    assert wanted == StageIn(("a",), None, "/t")
    assert "deprecated" in messages[0][1]


@pytest.mark.slow
def test_files_are_there_before_tasks(runner: Runner, tmp_path: Path) -> None:
    for name in ("a", "b"):
        (tmp_path / name).write_text(name * 2000)
    runner.instance.run(["flux", "archive", "create", "--name=two", "-C", str(tmp_path), "a", "b"])
    (tmp_path / "c").mkdir()
    options: dict[str, Any] = {"stage-in": {"names": "two", "pattern": "a"}, "verbose": 2}
    ended = runner.run("sh", "-c", "cd $FLUX_JOB_TMPDIR; wc -c *", options=options, tasks=2, nodes=2)
    assert ended.status == 0
    assert ended.text(rank="0") == ended.text(rank="1") == "2000 a\n"
    assert ended.messages.count("a") == 2
    options = {"stage-in": {"names": "two", "destination": "."}}
    for _ in range(2):
        # The second time, the files are there already.
        assert runner.run("ls", options=options, cwd=str(tmp_path / "c")).text() == "a\nb\n"
    missing = runner.run("true", options={"stage-in": {"names": "none"}})
    assert missing.status == 1 << 8
    assert "could not lookup archive.none in primary KVS namespace: No such file or directory" in missing.messages
    runner.instance.run(["flux", "kvs", "unlink", "-R", "archive"])

"""A few rows of the table. All pairs are soaks: ``ENDINGS_SEED=1 pytest -m soak tests/endings``."""

from __future__ import annotations

import contextlib
import itertools
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from pytest_flux.protocol import release_policy
from tests import sampling
from tests.endings import judge
from tests.endings.rows import DIRECTORIES, ENDINGS, LAUNCHERS, MOMENTS, Row, all_pairs, one_per_ending
from tests.endings.stage import Stage

pytestmark = pytest.mark.needs("signals of terminals")

ROWS = all_pairs(os.environ.get("ENDINGS_SEED", "0"))
SOAKED = one_per_ending(ROWS) if os.environ.get(sampling.VARIABLE) else ROWS
# Each of these rows stands for a way to go wrong.
QUICK = Row("flux-start", "terminal-closes", "idle", "temporary")
SLOW = [
    Row("flux-start", "ctrl-c", "starting", "missing"),
    Row("flux-start", "ctrl-c", "job", "relative"),
    Row("flux-start", "TERM-group", "nested", "long"),
    Row("flux-start", "HUP-twice", "idle", "missing"),
    Row("flux-start", "INT-and-TERM", "job", "temporary"),
    Row("flux-start", "TERM-process", "stopping", "temporary"),
    Row("flux-start", "TERM-all-but-jobs", "job", "temporary"),
    Row("flux-start", "KILL-process", "nested", "existing"),
    Row("flux-start", "KILL-supervisor", "job", "long"),
    Row("flux-start", "KILL-rank0", "starting", "temporary", 0.1),
    Row("pytest", "INT-all", "job", "existing"),
    Row("pytest", "TERM-process", "starting", "existing", 0.5),
    Row("pytest", "KILL-rank0", "job", "relative"),
]


@contextlib.contextmanager
def staged(row: Row, engine: str) -> Iterator[Stage]:
    # tmp_path may be too long for sockets.
    with tempfile.TemporaryDirectory(prefix="e") as path, contextlib.closing(Stage(row, engine, Path(path))) as stage:
        yield stage


def check(row: Row, engine: str) -> None:
    with staged(row, engine) as stage:
        problems = judge.broken_promises(stage, stage.play())
        assert not problems, "\n".join([*problems, stage.output])


@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("row", [QUICK, *(pytest.param(row, marks=pytest.mark.slow) for row in SLOW)], ids=str)
def test_sample(row: Row, engine: str) -> None:
    check(row, engine)


@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("row", SOAKED, ids=str)
def test_all_pairs(row: Row, engine: str) -> None:
    check(row, engine)


@pytest.mark.slow
@pytest.mark.parametrize(("ending", "is_excused"), [("KILL-rank0", True), ("exit", False)])
def test_only_the_empty_directory_of_a_killed_nested_broker_may_stay(
    ending: str, is_excused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with staged(Row("flux-start", ending, "nested", "existing"), "embedded") as stage:
        code = stage.play()
        assert judge.broken_promises(stage, code) == []
        monkeypatch.setattr(judge, "CLEANUP_LIMIT", 0)
        nested, other = stage.nested_rundirs[0], stage.tmpdir / "flux-abcdef"
        other.mkdir()
        (nested / "content").mkdir(parents=True)
        assert set(judge.broken_promises(stage, code)) == {f"left or changed: {path}" for path in (nested, other)}
        other.rmdir()
        (nested / "content").rmdir()
        assert judge.broken_promises(stage, code) == ([] if is_excused else [f"left or changed: {nested}"])
        assert nested.exists() != is_excused


def test_a_sample_has_every_ending_and_depends_on_the_version() -> None:
    sample = one_per_ending(all_pairs("1.2.0"))
    assert sorted(row[:2] for row in sample) == sorted(itertools.product(LAUNCHERS, ENDINGS))
    assert sample == one_per_ending(all_pairs("1.2.0")) != one_per_ending(all_pairs("1.2.1"))


@pytest.mark.parametrize("launcher", LAUNCHERS)
def test_every_two_values_meet(launcher: str) -> None:
    axes = {"ending": ENDINGS, "moment": MOMENTS, "directory": DIRECTORIES}
    for first, second in itertools.combinations(axes, 2):
        pairs = {(getattr(row, first), getattr(row, second)) for row in ROWS if row.launcher == launcher}
        assert pairs == set(itertools.product(axes[first], axes[second]))

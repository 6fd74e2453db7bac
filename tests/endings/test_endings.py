"""A few rows of the table. All pairs are soaks: ``ENDINGS_SEED=1 pytest -m soak tests/endings``."""

from __future__ import annotations

import contextlib
import itertools
import os
import tempfile
from pathlib import Path

import pytest

from tests.endings.judge import broken_promises
from tests.endings.rows import DIRECTORIES, ENDINGS, LAUNCHERS, MOMENTS, Row, all_pairs
from tests.endings.stage import Stage

pytestmark = pytest.mark.needs("signals of terminals")

ROWS = all_pairs(os.environ.get("ENDINGS_SEED", "0"))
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


def check(row: Row, engine: str) -> None:
    # tmp_path may be too long for sockets.
    with tempfile.TemporaryDirectory(prefix="e") as path, contextlib.closing(Stage(row, engine, Path(path))) as stage:
        problems = broken_promises(stage, stage.play())
        assert not problems, "\n".join([*problems, stage.output])


@pytest.mark.since("0.88", "the table was checked only with that release")
@pytest.mark.parametrize("row", [QUICK, *(pytest.param(row, marks=pytest.mark.slow) for row in SLOW)], ids=str)
def test_sample(row: Row, engine: str) -> None:
    check(row, engine)


@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.since("0.88", "the table was checked only with that release")
@pytest.mark.parametrize("row", ROWS, ids=str)
def test_all_pairs(row: Row, engine: str) -> None:
    check(row, engine)


@pytest.mark.parametrize("launcher", LAUNCHERS)
def test_every_two_values_meet(launcher: str) -> None:
    axes = {"ending": ENDINGS, "moment": MOMENTS, "directory": DIRECTORIES}
    for first, second in itertools.combinations(axes, 2):
        pairs = {(getattr(row, first), getattr(row, second)) for row in ROWS if row.launcher == launcher}
        assert pairs == set(itertools.product(axes[first], axes[second]))

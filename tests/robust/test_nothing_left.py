"""The kill table of whole instances: whoever is killed, nothing of it is left two seconds later.

``python -m tests.robust.test_nothing_left [ROUNDS [DIRECTORY-OF-PROGRAMS]]`` prints how many rounds of each cell left
something. The directory, with ``flux-start`` and ``pytest``, may be that of another version.
"""

from __future__ import annotations

import contextlib
import os
import random
import sys
import tempfile

import pytest

from tests.capabilities import require
from tests.robust.kill_rounds import BIN, JOBS, TESTS, Cell, play

SEED = int(os.environ.get("ROBUST_SEED", "20261128"))

KILLS = ("launcher", "supervisor", "both", "all but one", "one by one", "brokers first", "stop, then kill")


CELLS = [Cell(kill, what) for kill in KILLS for what in (*JOBS, *TESTS)]
# tests/endings covers the death of a single process of a plain instance.
QUICK = [Cell(kill, "plain") for kill in ("both", "all but one", "one by one", "stop, then kill")]
QUICK += [Cell(kill, "flux-start") for kill in KILLS if kill != "brokers first"]
QUICK.append(Cell("brokers first", "pytest function"))


@pytest.mark.skipif(sys.platform != "linux", reason="without /proc processes cannot be found by their environment")
@pytest.mark.parametrize("cell", QUICK, ids=str)
def test_nothing_is_left(cell: Cell, private_tmpdir: str) -> None:
    if cell.kill == "stop, then kill":
        # Nothing else resumes a suspended supervisor.
        require("PR_SET_PDEATHSIG")
    assert play(cell, private_tmpdir) == []


@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.skipif(sys.platform != "linux", reason="as above")
def test_nothing_is_left_in_500_rounds(private_tmpdir: str) -> None:
    random.seed(SEED)
    rounds = (CELLS * (500 // len(CELLS) + 1))[:500]
    left = {f"{number} {cell}": play(cell, private_tmpdir) for number, cell in enumerate(rounds)}
    assert {name: things for name, things in left.items() if things} == {}


def main() -> int:
    """Print the table."""
    total = int(sys.argv[1]) if len(sys.argv) > 1 else len(CELLS)
    programs = sys.argv[2] if len(sys.argv) > 2 else BIN
    wanted = [cell for cell in CELLS if len(sys.argv) < 4 or sys.argv[3] in str(cell)]
    counts = dict.fromkeys(wanted, (0, 0))
    with tempfile.TemporaryDirectory(prefix="n") as place, contextlib.suppress(KeyboardInterrupt):
        for number in range(total):
            cell = wanted[number % len(wanted)]
            left = play(cell, place, programs)
            if left:
                print(f"{cell}: {', '.join(left)}", flush=True)
            rounds, bad = counts[cell]
            counts[cell] = rounds + 1, bad + bool(left)
    for cell, (rounds, bad) in counts.items():
        print(f"{cell!s:40} {bad:3} of {rounds}")
    print(f"{'all':40} {sum(bad for _, bad in counts.values()):3} of {sum(rounds for rounds, _ in counts.values())}")
    return int(any(bad for _, bad in counts.values()))


if __name__ == "__main__":
    sys.exit(main())

"""The axes of the table, and seeded rows in which every two values meet."""

from __future__ import annotations

import itertools
import random
from typing import NamedTuple

LAUNCHERS = ("flux-start", "pytest")
SIGNALS = {
    "ctrl-c": ("INT", "group"),
    "terminal-closes": ("HUP", "process"),
    "HUP-twice": ("HUP", "process"),
    # A script's EXIT trap adds SIGTERM to the SIGINT of Ctrl-C.
    "INT-and-TERM": ("INT", "group"),
    # The jobs outlive their broker, as after `pkill flux-broker`, or Ctrl-C with --wrap.
    "TERM-all-but-jobs": ("TERM", "all"),
    **{
        f"{name}-{target}": (name, target)
        for name, target in itertools.product(("INT", "TERM", "HUP"), ("process", "group", "all"))
    },
}
"""For each ending by a stop signal: the signal, and who receives it."""

KILLS = ("KILL-process", "KILL-supervisor", "KILL-rank0", "KILL-rank1", "exit-timeout")
ENDINGS = ("exit", "shutdown", *SIGNALS, *KILLS)
MOMENTS = ("starting", "idle", "job", "nested", "stopping")
DIRECTORIES = ("temporary", "missing", "existing", "relative", "long")


class Row(NamedTuple):
    launcher: str
    ending: str
    moment: str
    directory: str
    lateness: float = 0.0
    """For the moment ``starting``: how far the start has come, from 0 to 1."""

    def __str__(self) -> str:
        return "-".join(self[:4])


def all_pairs(seed: str) -> list[Row]:
    """Each launcher's endings at all moments, shuffled. The directories form a Latin square with the moments."""
    chance = random.Random(seed)
    rows = []
    for launcher in LAUNCHERS:
        for shift, ending in enumerate(chance.sample(ENDINGS, len(ENDINGS))):
            for number, moment in enumerate(MOMENTS):
                directory = DIRECTORIES[(shift + number) % len(DIRECTORIES)]
                # The start has most of its steps near its beginning.
                rows.append(Row(launcher, ending, moment, directory, chance.random() ** 3))
    chance.shuffle(rows)
    return rows


def one_per_ending(rows: list[Row]) -> list[Row]:
    """A sample of shuffled rows that still has every ending of each launcher."""
    return list({(row.launcher, row.ending): row for row in rows}.values())

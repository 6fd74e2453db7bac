"""Output formats, from the fields that our commands list."""

from __future__ import annotations

import re
from collections.abc import Collection
from random import Random

from pytest_flux.embedded.commands.jobs import jobs
from tests.parity.generated.kinds.commands.output import VARIES

_STATISTICS = "depend priority sched run cleanup inactive successful failed timeout canceled pending running active"
JOB_FIELDS = [
    *jobs.HEADINGS,
    # These fields have no fixed heading, so they are in no table.
    *(f"instance.stats.{name}" for name in _STATISTICS.split()),
    *"instance.stats instance.resources.all.nodelist instance.resources.free.ranks instance.stats.runing".split(),
    *"user.step user.note user.absent annotations.user.step annotations.user sched.jobs_ahead".split(),
]

_TIME = re.compile(r"t_.*|.*t_estimate|runtime|expiration|contextual_time|timestamp")
_VARYING = re.compile(
    rf"{_TIME.pattern}|id|id\..*|uri.*|annotations|annotations\.user|user|sched|dependencies|contextual_info"
)
_UNORDERED = re.compile(r"runtime|contextual_time|t_remaining|id\.(?!dec).*")
_SPECS = (":>12", ":<6", ":^9", ":<4.4", ":<5.5+", ":>8h", ":h", "!s:>10", ":>4d", ":.1f", "!F", "!P", "!H", "!r")
_TIME_SPECS = ("!F", "!H", "!D", "!d", "!d:%b%d %R::>14", "!F:>8h", "!H:h", "!D:h", "!d:%T::h", ":.2f", ":>12h", ":d")


class Formats:
    """Makes formats of one command. Each begins with the field ``label``, which tells the lines apart."""

    def __init__(self, fields: Collection[str], label: str) -> None:
        self._fields = list(fields)
        self._label = label

    def __call__(self, random: Random, *, is_cut: bool) -> str:
        fields = [field for field in self._fields if not (is_cut and _VARYING.fullmatch(field))]
        columns = [_column(random, field) for field in random.sample(fields, random.randint(1, 4))]
        if random.random() < 0.8:
            columns.insert(0, f"{{{self._label}}}")
        if random.random() < 0.03:
            columns.append(random.choice(["{nodes}", "{}", "{name", "{NAME}", "%j"]))
        prefix = ""
        key = random.choice(fields)
        if random.random() < 0.15 and not _UNORDERED.fullmatch(key):
            prefix = f"sort:{random.choice(['', '-'])}{key} "
        # A dropped column takes the text before it along, which must not be the mark of a varying field.
        return prefix + re.sub(rf"(?<={VARIES}\|)\?:?", "", "|".join(columns))


def _column(random: Random, field: str) -> str:
    spec = ""
    if _TIME.fullmatch(field):
        spec = random.choice(["", *_TIME_SPECS])
    elif random.random() < 0.35:
        spec = random.choice(_SPECS)
    prefix = random.choice(["?:", "+:", "?+:", *[""] * 15])
    return f"{prefix}{{{field}{spec}}}" + (VARIES if _VARYING.fullmatch(field) else "")

"""Recognize a date that a job may have recorded, for ``find`` and ``touch`` under ``run()``, where time is real.

Every file is newer than a date of the clock, so a cleanup such as ``find -newermt "@$(cat started)" -delete`` would
remove them all, and so would a comparison with a file that ``touch -d`` has dated.

The test's other subprocesses get no conversion: the clock starts at 2000-01-01, a popular date for making a file old.
"""

from __future__ import annotations

from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.parsing import is_literal, parse_date
from pytest_flux.environment import following
from pytest_flux.system.unpatched import open


def recorded_date(text: str, converter: Converter) -> int | None:
    """The moment that ``text`` spells out, if it is between the clock's start and present. Raises ValueError."""
    # See embedded/broker/clock/readings.py.
    with open(following.state_file(converter.directory)) as file:
        start = int(file.read().split()[-1]) * 1000
    moment = parse_date(text, converter.real)
    # A script may have rounded the date to seconds.
    if not (start - SECOND < moment < converter.now + SECOND and is_literal(text, moment, converter.real)):
        return None
    # The files that a job has written while the clock stood at its present time are newer than that date.
    return min(moment, converter.now - 1)
